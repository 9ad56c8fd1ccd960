"""The Backup service, with which an operator takes a snapshot outside the schedule."""

from typing import TYPE_CHECKING, Any

from twistedetcd.api.calls import build_coroutine_method
from twistedetcd.errors import BackupFailedError, BackupsDisabledError, MemberError
from twistedetcd.pb.backup_pb2 import BackupNowRequest, BackupNowResponse
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer

if TYPE_CHECKING:
    from twistedetcd.backup.service import BackupService


class BackupAPI:
    """Handles the Backup service.  ``backups`` is ``None`` on a member without ``--backup-to``."""

    def __init__(self, member: EtcdServer, backups: BackupService | None) -> None:
        self._member, self._backup_service = member, backups

    def methods(self) -> dict[str, Method]:
        return {"Now": build_coroutine_method(self._member, BackupNowRequest, self._take_snapshot)}

    async def _take_snapshot(self, call: ServerCall, request: Any) -> bytes:
        if self._backup_service is None:
            raise BackupsDisabledError
        try:
            path, revision = await self._backup_service.take_snapshot()
        except (OSError, MemberError) as error:
            raise BackupFailedError(str(error)) from error
        response = BackupNowResponse(revision=revision, file=path)
        return self._member.encode_header() + response.SerializeToString()
