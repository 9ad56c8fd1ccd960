"""The CORRUPT alarm with which a live import blocks the writes of its source."""

from collections.abc import Callable
from enum import Enum

from twistedetcd.cli.utl.import_source import SourceCluster
from twistedetcd.errors import Code, EtcdError, MemberError, UnsentError
from twistedetcd.pb.rpc_pb2 import CORRUPT, AlarmRequest, AlarmResponse
from twistedetcd.protocols.tls import TLSFileError

UNBLOCK_ADVICE = "run `etcdctl alarm disarm` against the source to unblock its writes"
CLEAR_SECONDS = 8.0
"""How long clearing is retried: enough for an election, and less than the 10 s that ``docker stop`` waits."""
CLEAR_RPC_SECONDS = 4.0
"""Leaves time for a second attempt if the connection has gone silent."""
RETRY_SECONDS = 0.5
"""Keeps the retries from flooding a source that is recovering."""
_REFUSAL_CODES = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.INVALID_ARGUMENT)


class StillBlockedError(Exception):
    """The source is not known to accept writes again.  The message is a clause that says why."""


class _State(Enum):
    NOT_RAISED = "there is nothing to clear"
    FOREIGN = "the alarm comes from real corruption or from another import"
    REQUESTED = "the source may have applied the request, or may apply it later"
    RAISED = "the source has applied the request"


class CutoverAlarm:
    """
    Raises the alarm, and clears it again if the import fails.

    etcd stores an alarm under a member ID, and reports success if asked to clear it under another ID.  A new
    connection may reach another member, so the ID is read only once.
    """

    def __init__(
        self, source: SourceCluster, monotonic: Callable[[], float], sleep: Callable[[float], object]
    ) -> None:
        self._source = source
        self._monotonic = monotonic
        self._sleep = sleep
        self._state = _State.NOT_RAISED
        self._member_id = 0

    def activate(self) -> int:
        """Block the source's writes, and return its last revision.  Call `clear` even if this fails."""
        self._member_id = self._source.status().header.member_id
        listed = self._request(AlarmRequest.GET)
        if self._member_id in _corrupt_member_ids(listed):
            self._state = _State.FOREIGN
            return listed.header.revision
        self._state = _State.REQUESTED
        try:
            response = self._request(AlarmRequest.ACTIVATE)
        except EtcdError as error:
            if isinstance(error, UnsentError) or error.code in _REFUSAL_CODES:
                self._state = _State.NOT_RAISED
            raise
        self._state = _State.RAISED
        return response.header.revision

    def check_still_blocked(self, revision: int) -> None:
        """
        Check that the source has had the alarm ever since it reached ``revision``.

        Raises:
            MemberError: An operator or another import has cleared the alarm, so the copy may lack writes.
        """
        listed = self._request(AlarmRequest.GET)
        is_blocked = bool(_corrupt_member_ids(listed))
        if is_blocked and listed.header.revision <= revision:
            return
        self._state = _State.FOREIGN if is_blocked else _State.NOT_RAISED
        raise MemberError("the source etcd's alarm was cleared during the cutover; run the import again")

    def clear(self) -> None:
        """
        Clear the alarm if `activate` may have raised it, and retry for `CLEAR_SECONDS`.

        Raises:
            StillBlockedError: Clearing has failed, or another CORRUPT alarm remains.
        """
        if self._state is _State.NOT_RAISED:
            return
        if self._state is _State.FOREIGN or self._clear_with_retries():
            raise StillBlockedError(
                "the source etcd is still blocked by a CORRUPT alarm that this import did not raise, "
                "so first rule out real corruption and an earlier import that succeeded"
            )

    def _clear_with_retries(self) -> set[int]:
        """Return the IDs of the other members that have the alarm."""
        self._source.timeout_seconds = CLEAR_RPC_SECONDS
        deadline = self._monotonic() + CLEAR_SECONDS
        while True:
            try:
                return self._clear_once()
            except StillBlockedError:
                if self._monotonic() >= deadline:
                    raise
            self._source.disconnect()
            self._sleep(RETRY_SECONDS)

    def _clear_once(self) -> set[int]:
        try:
            if self._request(AlarmRequest.DEACTIVATE).alarms:  # The response lists what was cleared.
                self._state = _State.RAISED
            remaining_ids = _corrupt_member_ids(self._request(AlarmRequest.GET))
        except (EtcdError, TLSFileError) as error:
            raise StillBlockedError(
                f"the source etcd is probably still blocked, because clearing its alarm failed ({error})"
            ) from error
        if self._member_id in remaining_ids:
            raise StillBlockedError("the source etcd is still blocked by the import's alarm")
        if self._state is _State.REQUESTED:
            raise StillBlockedError("the source etcd may yet be blocked by a request that got no response")
        return remaining_ids

    def _request(self, action: AlarmRequest.AlarmAction) -> AlarmResponse:
        request = AlarmRequest(action=action, memberID=self._member_id, alarm=CORRUPT)
        response: AlarmResponse = self._source.call("Maintenance/Alarm", request)
        return response


def _corrupt_member_ids(response: AlarmResponse) -> set[int]:
    return {alarm.memberID for alarm in response.alarms if alarm.alarm == CORRUPT}
