"""RangeStream: streams a range at one revision, in chunks of bounded size."""

from functools import partial
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from twistedetcd.api.long_running import LongRunningCall, long_running
from twistedetcd.api.rpc.checks import check_range
from twistedetcd.api.security.access import Access
from twistedetcd.api.security.stream_permit import StreamPermit
from twistedetcd.apply import responses
from twistedetcd.apply.ranges import range_end_to_store_end
from twistedetcd.errors import Code, EtcdError
from twistedetcd.interfaces import Work
from twistedetcd.mvcc.revision import user_key_of
from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.protocols.grpc import Method
from twistedetcd.server.member import EtcdServer
from twistedetcd.util.work import SliceBudget

FIRST_CHUNK_KEY_COUNT = 10
"""Keys in the first chunk. The count doubles until chunks reach the size limit."""
_RANGE_RESPONSE_TAG = b"\x0a"  # the one field of a RangeStreamResponse


class RangeStreamAPI:
    """The handler of the RangeStream RPC. ``chunk_bytes`` is the approximate chunk size limit."""

    def __init__(self, member: EtcdServer, access: Access, chunk_bytes: int) -> None:
        self._member = member
        self._access = access
        self._chunk_bytes_target = chunk_bytes

    def build_grpc_method(self) -> Method:
        return long_running(self._member, RangeRequest, self.stream, keep_status_code=True)

    async def stream(self, call: LongRunningCall, request: Any) -> bytes:
        """
        Send the keys of a range.

        Returns:
            The last chunk, the only one with a header, ``more`` and ``count``.

        Raises:
            EtcdError: The range is refused, or its revision was compacted meanwhile.
            CancelledError: The client has gone.
        """
        check_range(request)
        _reject_sorting_and_filters(request)
        member, store = self._member, self._member.store
        admit = self._access.when_authorized if request.serializable else self._access.authorize_linearizable
        caller = await admit(call.call, lambda caller: self._access.permissions.check_range(caller, request))
        permit = self._access.create_stream_permit(call.call)
        permit.record_admission(caller)
        read = partial(self._run_authorized_read, call, permit, request)
        start, end = request.key, range_end_to_store_end(request.range_end)
        revision = request.revision if request.revision > 0 else store.revision
        header = member.encode_header()
        sent, keys = 0, 0 if request.count_only else FIRST_CHUNK_KEY_COUNT
        while keys:
            limit_keys = min(keys, request.limit - sent) if request.limit > 0 else keys
            records, next_key = await read(
                self._read_chunk_records(start, end, revision, limit_keys, request.keys_only)
            )
            sent += len(records)
            kvs = responses.encode_range_kvs(records)
            if next_key is None or sent == request.limit:
                remaining = 0
                if next_key is not None:
                    remaining = await read(self._count_keys_in_range(next_key, end, revision))
                return _encode_chunk(
                    b"".join(responses.range_response_chunks(header, [kvs], remaining > 0, sent + remaining))
                )
            await self._send_chunk(call, _encode_chunk(kvs))
            start = next_key
            if len(kvs) < self._chunk_bytes_target // 2:
                keys *= 2
            elif len(kvs) > self._chunk_bytes_target:
                keys = max(1, keys // 2)
        count = await read(self._count_keys_in_range(start, end, revision))
        return _encode_chunk(b"".join(responses.range_response_chunks(header, [], False, count)))

    async def _run_authorized_read(
        self, call: LongRunningCall, permit: StreamPermit, request: Any, work: Work[Any]
    ) -> Any:
        """Run a range read incrementally, then check that the caller still has permission for the range."""
        reading = self._member.continue_long_read(work, [request], call.call)
        call.cancel_if_abandoned(reading)
        result = await reading
        if self._access.auth.enabled:
            self._access.permissions.check_range(permit.current_caller(), request)
        return result

    async def _send_chunk(self, call: LongRunningCall, chunk: bytes) -> None:
        if call.call.send(chunk):
            await call.when_send_queue_drained()
        await deferLater(self._member.clock, 0)
        if call.call.done:
            raise CancelledError

    def _read_chunk_records(
        self, start: bytes, end: bytes | None, revision: int, limit_keys: int, keys_only: bool
    ) -> Work[tuple[list[bytes], bytes | None]]:
        """Read up to ``limit_keys`` records of a range; return them and the key to continue from, if any."""
        records: list[bytes] = []
        pace, view = SliceBudget(), self._member.store.read()
        try:
            for part, _, scanned in view.scan(start, end, revision, limit_keys + 1, keys_only):
                records += part
                if len(records) > limit_keys:
                    break
                if pace.exhausted():
                    yield
                pace.spend(scanned)
        finally:
            view.end()
        return records[:limit_keys], user_key_of(records[limit_keys]) if len(records) > limit_keys else None

    def _count_keys_in_range(self, start: bytes, end: bytes | None, revision: int) -> Work[int]:
        count = 0
        pace, view = SliceBudget(), self._member.store.read()
        try:
            for _, keys, scanned in view.scan(start, end, revision, 0):
                count += keys
                if pace.exhausted():
                    yield
                pace.spend(scanned)
        finally:
            view.end()
        return count


def _reject_sorting_and_filters(request: RangeRequest) -> None:
    """Reject sorting and revision filters, which need all keys at once."""
    filters = (
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    )
    if request.sort_target != RangeRequest.KEY or request.sort_order == RangeRequest.DESCEND:
        raise EtcdError.told(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if any(filters):
        raise EtcdError.told(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")


def _encode_chunk(response: bytes) -> bytes:
    return responses.encode_length_delimited(_RANGE_RESPONSE_TAG, response)
