"""
Handlers for the ``etcdserverpb.Watch`` gRPC service.

One stream carries many watches.  All responses go out through the one call, so they arrive in the order in
which they were sent: a watch's events after its creation, a revision of progress after the events up to it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError
from twisted.internet.interfaces import IDelayedCall
from zope.interface import implementer

from twistedetcd.api.calls import NULL_RECEIVER, check_metadata, refuse
from twistedetcd.api.rpc import watchbytes
from twistedetcd.api.rpc.watchbytes import CANCELED, CREATED, Told, id_field
from twistedetcd.api.security.access import Access
from twistedetcd.apply.permissions import READ
from twistedetcd.apply.ranges import interval_end
from twistedetcd.errors import (
    Code,
    CompactedError,
    DuplicateWatchIDError,
    EmptyWatchRangeError,
    EtcdError,
    UnreadResponsesError,
)
from twistedetcd.interfaces import IWatchReceiver
from twistedetcd.mvcc.events import Batch, Options
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest, WatchRequest
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.protocols.grpc.counting import UNATTRIBUTED, TrafficOf, unattributed
from twistedetcd.server.member import EtcdServer

QUEUE_BYTES_MAX = 256 * 1024
"""Unread bytes per stream above which event delivery pauses."""
CONTROL_BYTES_MAX = 1024 * 1024
"""Unread bytes of non-event responses above which a stream is closed."""
HEAD_BYTES_MAX = 128
"""Upper bound on the size of a response without its events."""
STREAMS = "watch"
"""The kind under which `Streams` counts watch streams."""
_ALL = -1  # watch ID that addresses all watches of a stream


class WatchOptions(NamedTuple):
    """
    Settings of the Watch service.

    Attributes:
        fragment_bytes: The size at which responses are fragmented, if the client allows it.
        progress_seconds: ``--watch-progress-notify-interval``.
        draw: Returns a random number from 0 to 1, to jitter progress notifications.
    """

    fragment_bytes: int = 2 * 1024 * 1024
    progress_seconds: float = 600.0
    draw: Callable[[], float] = lambda: 0.0


class WatchAPI:
    """The Watch service."""

    def __init__(
        self, member: EtcdServer, access: Access, options: WatchOptions, traffic_of: TrafficOf = unattributed
    ) -> None:
        self.traffic_of = traffic_of
        self.member = member
        self.access = access
        self.options = options
        self._told: Told | None = None

    def methods(self) -> dict[str, Method]:
        return {"Watch": Method(stream=self.watch)}

    def watch(self, call: ServerCall) -> Receiver:
        needs_leader = False
        if call.request.terms is not None:
            try:
                check_metadata(self.member, call.request.terms)
            except EtcdError as error:
                refuse(call, error)
                return NULL_RECEIVER
            needs_leader = call.request.terms.require_leader
        return WatchStream(self, call, needs_leader)

    def header(self, revision: int) -> bytes:
        return self.member.header.field(revision, self.member.applied_term)

    def told(self, batch: Batch) -> Told:
        """Encode a batch of watch events, caching a small batch for reuse by other Watch streams."""
        told = self._told
        if told is None or told.batch is not batch:
            told = Told(self.header(batch.revision), batch)
            self._told = told if batch.bytes <= QUEUE_BYTES_MAX else None
        return told


class _Watched:
    """
    The state of one watch on a Watch stream.

    Attributes:
        id: Its id, as a field of a response.
        fragment: Whether large responses are to be cut.
        start: The first revision that was asked for; 0 for the next one.
        quiet: Whether it got no events since progress was reported last.
        watch: The `IWatch`.
    """

    __slots__ = ("fragment", "id", "quiet", "start", "watch")

    def __init__(self, id: bytes, request: WatchCreateRequest) -> None:
        self.id = id
        self.fragment: bool = request.fragment
        self.start: int = request.start_revision
        self.quiet = True
        self.watch: Any = None


@implementer(IWatchReceiver)
class WatchStream:
    """A Watch stream: handles the client's requests and sends the events of its watches."""

    def __init__(self, api: WatchAPI, call: ServerCall, needs_leader: bool) -> None:
        self._api = api
        self._member = api.member
        self._store = api.member.store
        self._watches = api.member.watches
        self._call = call
        self._traffic = UNATTRIBUTED
        self._by_id: dict[int, _Watched] = {}
        self._notified: dict[int, _Watched] = {}
        """The watches that asked for progress reports."""
        self._next_id = 0
        self._current_at = 0
        """The revision at which all watches were last synced; 0 after a watch is added."""
        self._behind: _Watched | None = None
        """The unsynced watch found by the last progress check."""
        self._held: list[bytes] | None = None
        """Requests queued behind one that awaits authorization."""
        self._control_bytes = 0
        self._small_bytes = min(QUEUE_BYTES_MAX, api.options.fragment_bytes - HEAD_BYTES_MAX)
        """Up to this size, one batch's events for several watches are sent without a check of each."""
        seconds = api.options.progress_seconds
        self._progress_seconds = seconds + seconds / 10 * api.options.draw()
        self._began = self._member.clock.seconds()
        self._timer: IDelayedCall | None = None
        self._member.streams.add(self.end, STREAMS, needs_leader)

    # Requests of the client.

    def message_received(self, message: bytes) -> None:
        if self._held is not None:
            self._held.append(message)
            return
        try:
            request = WatchRequest.FromString(message)
        except DecodeError as error:
            self._fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
            return
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            self._cancel(request.cancel_request.watch_id)
        elif kind == "progress_request":
            self._progress()

    def half_closed(self) -> None:
        """Ignore the client's half-close: events are delivered until the call ends."""

    def cancelled(self) -> None:
        self._forget()

    def writable(self) -> None:
        self._control_bytes = 0
        self._watches.resume(self)

    def _create(self, request: WatchCreateRequest) -> None:
        access = self._api.access
        if request.start_revision < 0:
            self._send(watchbytes.refused(self._header(), CompactedError.message))
        elif not access.auth.enabled:
            self._begin(request)
        else:
            key = request.key or b"\0"
            self._held = []
            access.admit(
                self._call,
                lambda caller: access.auth.check(caller, READ, key, request.range_end),
                lambda caller: self._judged(request),
                lambda error: self._judged(request, error),
            )
            if self._held is not None:
                self._call.pause()

    def _judged(self, request: WatchCreateRequest, refusal: EtcdError | None = None) -> None:
        """Create or reject a watch after authorization, then process the queued requests."""
        if refusal is None:
            self._begin(request)
        else:
            # As in etcd, the reason is the status in grpc-go's format.
            code = refusal.code.name.title().replace("_", "")
            reason = f"rpc error: code = {code} desc = {refusal.message}"
            self._send(watchbytes.refused(self._header(), reason))
        held, self._held = self._held, None
        self._call.resume()
        for message in held or ():
            self.message_received(message)

    def _begin(self, request: WatchCreateRequest) -> None:
        try:
            self._check(request)
        except EtcdError as error:
            self._send(watchbytes.refused(self._header(), error.message))
            return
        watch_id = request.watch_id or self._unused_id()
        watched = _Watched(id_field(watch_id), request)
        self._send(self._header() + watched.id + CREATED)
        if self._call.done:
            return
        if not self._by_id:
            self._traffic = self._api.traffic_of(self._call)
        self._traffic.watches += 1
        self._by_id[watch_id] = watched
        self._current_at = 0
        if request.progress_notify:
            self._notified[watch_id] = watched
            self._set_timer()
        filters = request.filters
        options = Options(
            puts=WatchCreateRequest.NOPUT not in filters,
            deletes=WatchCreateRequest.NODELETE not in filters,
            previous=request.prev_kv,
        )
        key, end = request.key or b"\0", interval_end(request.range_end)
        watched.watch = self._watches.watch(key, end, self, request.start_revision, watched, options)

    def _check(self, request: WatchCreateRequest) -> None:
        """Reject an empty key range or a duplicate watch ID."""
        if interval_end(request.range_end) and (request.key or b"\0") >= request.range_end:
            raise EmptyWatchRangeError
        if request.watch_id in self._by_id and request.watch_id:
            raise DuplicateWatchIDError

    def _unused_id(self) -> int:
        while self._next_id in self._by_id:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _cancel(self, watch_id: int) -> None:
        watched = self._by_id.pop(watch_id, None)
        if watched is not None:
            self._traffic.watches -= 1
            if watched is self._behind:
                self._behind = None
            self._notified.pop(watch_id, None)
            self._watches.cancel(watched.watch)
            self._send(self._header() + watched.id + CANCELED)

    # Progress.

    def _progress(self) -> None:
        """Send a progress notification if all watches are synced; otherwise the client must retry."""
        revision = self._watches.revision
        if not self._by_id or not self.ready:
            return
        # All watches are looked at once for each revision, and not for each request.
        if revision != self._current_at:
            if self._behind is not None and not self._is_current(self._behind):
                return
            self._behind = next((one for one in self._by_id.values() if not self._is_current(one)), None)
            if self._behind is not None:
                return
            self._current_at = revision
        self._send(self._api.header(revision) + id_field(_ALL))

    def _is_current(self, watched: _Watched) -> bool:
        """Return whether a watch is synced and has reached its start revision."""
        synced: bool = watched.watch.synced
        return synced and self._watches.revision >= watched.start

    def _set_timer(self) -> None:
        """Schedule the next progress notification, at a multiple of the interval from the stream's start."""
        if self._timer is None:
            clock = self._member.clock
            passed = (clock.seconds() - self._began) % self._progress_seconds
            self._timer = clock.callLater(self._progress_seconds - passed, self._report_progress)

    def _report_progress(self) -> None:
        self._timer = None
        for watched in list(self._notified.values()):
            if watched.quiet and self.ready and self._is_current(watched):
                self._send(self._api.header(self._watches.revision) + watched.id)
            watched.quiet = True
        if self._notified and not self._call.done:
            self._set_timer()

    # Events of the store.

    @property
    def ready(self) -> bool:
        queue = self._call.queue
        return queue is None or queue.bytes <= QUEUE_BYTES_MAX

    def changed(self, watches: Sequence[Any], batch: Batch) -> Sequence[Any]:
        queue = self._call.queue
        if queue is not None and not self.ready:
            return watches
        told = self._api.told(batch)
        if len(told.events) * len(watches) <= self._small_bytes:
            self._call.send_prefixed(told.messages([watch.name.id for watch in watches]), len(watches))
        else:
            for position, watch in enumerate(watches):
                if not self.ready:
                    watches, rest = watches[:position], watches[position:]
                    self._heard(watches)
                    return rest
                self._send_large(told, watch.name)
        self._heard(watches)
        return ()

    def _send_large(self, told: Told, watched: _Watched) -> None:
        if watched.fragment:
            for fragment in told.fragments(watched.id, self._api.options.fragment_bytes):
                self._call.send(fragment)
        else:
            self._call.send_prefixed(told.messages([watched.id]))

    def _heard(self, watches: Sequence[Any]) -> None:
        if self._notified:
            for watch in watches:
                watch.name.quiet = False

    def compacted(self, watch: Any, compact_revision: int) -> None:
        # The id stays in use until the client cancels it, and there is no progress until then.
        watched: _Watched = watch.name
        self._send(watchbytes.compacted(self._api.header(0), watched.id, compact_revision))

    # Lifecycle.

    def _header(self) -> bytes:
        return self._api.header(self._store.revision)

    def _send(self, message: bytes) -> None:
        """Send a control response, closing the stream if too many are unread."""
        if self._call.send(message):
            self._control_bytes += len(message)
            if self._control_bytes > CONTROL_BYTES_MAX:
                self.end(UnreadResponsesError())

    def end(self, error: EtcdError) -> None:
        """End the stream with an error."""
        self._fail(error.code, error.message)

    def _fail(self, code: Code, message: str) -> None:
        self._call.fail(code, message)
        self._forget()

    def _forget(self) -> None:
        self._member.streams.remove(self.end)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        by_id, self._by_id = self._by_id, {}
        self._traffic.watches -= len(by_id)
        self._notified = {}
        for watched in by_id.values():
            self._watches.cancel(watched.watch)
