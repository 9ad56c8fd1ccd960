"""The LeaseKeepAlive stream."""

from collections import deque

from google.protobuf.message import DecodeError

from twistedetcd.api.calls import is_remote
from twistedetcd.api.security.access import Access, check_authenticated
from twistedetcd.apply.permissions import WRITE
from twistedetcd.apply.responses import lease_response
from twistedetcd.auth.store import Caller
from twistedetcd.errors import Code, EtcdError
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer

RENEWALS_IN_FLIGHT_MAX = 250  # in flight per stream
UNREAD_RENEWAL_BYTES_MAX = 4096
"""
No renewal begins while a stream has more unread response bytes.

With the renewals in flight, this stays below the backlog for which a connection may end a stalled stream.
"""
STREAM_KIND = "lease-keepalive"
"""The stream kind under which the member counts open LeaseKeepAlive streams."""

_LEASE_ID_BYTES = 8
_parse_keepalive_request = LeaseKeepAliveRequest.FromString


class KeepAliveStream:
    """
    A LeaseKeepAlive stream.

    Renewals run concurrently, because clients send them in bursts and each may wait for the leader or a
    quorum. Responses are sent in request order, with the revision at which each renewal began.

    Load never ends the stream. While requests wait, the call is paused, so that the client can send no more
    than its flow-control window.
    """

    def __init__(self, call: ServerCall, member: EtcdServer, access: Access, needs_leader: bool) -> None:
        self._call = call
        self._member = member
        self._access = access
        self._renewals_in_flight: deque[_LeaseRenewal] = deque()
        self._queued_lease_ids = bytearray()
        """The lease IDs of the requests that have not begun, packed: a window holds over 10,000."""
        self._is_backlogged = False
        self._is_reading_paused = False
        self._is_processing_renewals = False
        self._is_half_closed = False
        member.streams.add(self.end, STREAM_KIND, needs_leader, lambda: is_remote(call))

    def message_received(self, message: bytes) -> None:
        """Begin or queue the renewal that a request asks for."""
        try:
            lease_id = _parse_keepalive_request(message).ID
        except DecodeError as error:
            self.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        if (
            not (self._queued_lease_ids or self._is_backlogged)
            and len(self._renewals_in_flight) < RENEWALS_IN_FLIGHT_MAX
        ):
            self._start_renewal(lease_id)
            return
        self._queued_lease_ids += lease_id.to_bytes(_LEASE_ID_BYTES, signed=True)
        if not self._is_reading_paused:
            self._is_reading_paused = True
            self._call.pause()

    def _start_renewal(self, lease_id: int) -> None:
        member = self._member
        header = member.header.encode_cached_read_header(member.store.revision, member.apply_loop.term)
        has_auth = self._access.auth.enabled
        if not (self._renewals_in_flight or has_auth):
            ttl = member.leases.try_fast_path_renewal(lease_id)
            if ttl is not None:
                self._is_backlogged = (
                    self._call.send(lease_response(header, lease_id, ttl)) > UNREAD_RENEWAL_BYTES_MAX
                )
                return
        renewal = _LeaseRenewal(self, lease_id, header)
        self._renewals_in_flight.append(renewal)
        if has_auth:
            self._access.admit(
                self._call,
                lambda caller: self._check_lease_write_permission(caller, lease_id),
                lambda caller: member.leases.renew(lease_id, renewal),
                self.end,
            )
            return
        try:
            member.leases.renew(lease_id, renewal)
        except EtcdError as error:
            self.end(error)

    def _check_lease_write_permission(self, caller: Caller, lease_id: int) -> None:
        """Require write permission on all keys of the lease, since renewal keeps them alive."""
        check_authenticated(caller)
        self._access.permissions.check_lease_key_access(caller, lease_id, WRITE)

    def process_renewals(self) -> None:
        """Send the completed responses in request order, and begin the waiting renewals that now fit."""
        if self._is_processing_renewals or self._call.done:
            return  # reentered by a renewal that completed synchronously
        self._is_processing_renewals = True
        in_flight, queued_ids = self._renewals_in_flight, self._queued_lease_ids
        while True:
            if in_flight and in_flight[0].response:
                self._is_backlogged = self._call.send(in_flight.popleft().response) > UNREAD_RENEWAL_BYTES_MAX
            elif queued_ids and not self._is_backlogged and len(in_flight) < RENEWALS_IN_FLIGHT_MAX:
                lease_id = int.from_bytes(queued_ids[:_LEASE_ID_BYTES], signed=True)
                del queued_ids[:_LEASE_ID_BYTES]
                self._start_renewal(lease_id)
            else:
                break
        self._is_processing_renewals = False
        if queued_ids or self._call.done:
            return
        if self._is_half_closed and not in_flight:
            self._call.finish()
            self._discard_renewals()
        elif self._is_reading_paused:
            self._is_reading_paused = False
            self._call.resume()

    def fail(self, code: Code, message: str) -> None:
        """End the stream with the error status of a rejected lease renewal."""
        self._call.fail(code, message)
        self._discard_renewals()

    def end(self, error: EtcdError) -> None:
        self.fail(error.code, error.message)

    def _discard_renewals(self) -> None:
        self._member.streams.remove(self.end)
        self._queued_lease_ids.clear()
        while self._renewals_in_flight:
            renewal = self._renewals_in_flight.pop()
            self._member.leases.abandon_renewal(renewal.lease_id, renewal)

    def half_closed(self) -> None:
        """End the stream once all of its requests have a response."""
        self._is_half_closed = True
        self.process_renewals()

    def cancelled(self) -> None:
        """Discard the stream's state; renewals in flight are harmless."""
        self._discard_renewals()

    def writable(self) -> None:
        """Resume renewing, because the client has read its responses."""
        self._is_backlogged = False
        self.process_renewals()


class _LeaseRenewal:
    """One lease renewal requested on a keepalive stream, and its eventual response."""

    __slots__ = ("_encoded_header", "_stream", "lease_id", "response")

    def __init__(self, stream: KeepAliveStream, lease_id: int, header: bytes) -> None:
        self._stream = stream
        self.lease_id = lease_id
        self._encoded_header = header
        self.response = b""

    def renewed(self, ttl_seconds: int) -> None:
        self.response = lease_response(self._encoded_header, self.lease_id, ttl_seconds)
        self._stream.process_renewals()

    def fail(self, code: Code, message: str) -> None:
        self._stream.fail(code, message)
