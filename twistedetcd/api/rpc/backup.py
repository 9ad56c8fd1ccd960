"""The Backup service, with which an operator takes a snapshot outside the schedule."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from twistedetcd.api.calls import build_unary_method, respond_from_deferred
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
        def handle(call: ServerCall, raw: bytes, request: Any) -> None:
            respond_from_deferred(call, Deferred.fromCoroutine(self._take_snapshot()))

        return {"Now": build_unary_method(self._member, BackupNowRequest, handle)}

    async def _take_snapshot(self) -> bytes:
        if self._backup_service is None:
            raise BackupsDisabledError
        try:
            path, revision = await self._backup_service.take_snapshot()
        except (OSError, MemberError) as error:
            raise BackupFailedError(str(error)) from error
        response = BackupNowResponse(revision=revision, file=path)
        return self._member.encode_header() + response.SerializeToString()
