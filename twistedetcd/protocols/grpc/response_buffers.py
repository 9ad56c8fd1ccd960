"""
Bounds the memory of responses that clients have not read, without I/O.

A proxy sends many clients over one connection, so a stream that is not read must harm only itself:

1. While a connection's buffer is full, whatever can be produced later waits: reads are executed again, and
   watches fall behind. A response that is small beside those in the buffer does not wait.
2. The response to a write cannot be produced again. It is kept, up to a much higher ceiling.
3. Stalled streams are ended only when their memory is needed: because others wait for it, or because the
   connection or the port is at its ceiling.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from math import inf

from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import SENT_MESSAGE_BYTES_MAX, Call
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.http2.framing import (
    FRAME_BYTES_MAX,
    QUEUED_RESPONSE_BYTES_MAX,
    SEND_QUEUE_OVERHEAD_BYTES,
    SendQueue,
)
from twistedetcd.protocols.http2.server import ServerConnection

UNREAD_RESPONSE_BYTES_MAX = 512 << 20
"""The limit for all connections of a port, not counting the largest response, which may have any size."""
OVERLOAD_CONNECTION_UNREAD_MAX = 1 << 20
"""The size of each connection's buffer while that limit is exceeded."""
POSTPONED_READS_MAX = 10_000
"""Reads that may wait on one connection."""
POSTPONED_LARGE_REQUESTS_MAX = 1000
"""The limit for a read whose request exceeds a frame, because a waiting read holds its request."""
CEILING_FACTOR = 8
"""Responses that cannot wait may fill so many buffers: 256 deletions that return 1.5 MiB each."""
STREAM_BUFFERS = 2
"""Postponed reads keep one buffer full, so streams would starve without a second one."""
SMALL_SHARE_DIVISOR = 8
"""
Beside n blocked streams, a response of up to 1/(8n) of the buffer is small.

These shares form a harmonic series, so all small responses together add about one more buffer at most.
"""
STALLED_SHARE_DIVISOR = 4
"""Stalled streams may keep a quarter of the buffer while others wait: then they are not the cause."""
STALL_CHECK_SECONDS = 0.5
STALLED_CHECKS_MIN = 6
"""
A stream has stalled after three seconds, which lets a waiting read meet etcdctl's timeout of five.

Checks are counted instead of seconds, so that a pause of the server is not blamed on its clients.
"""
LARGE_BACKLOG_BYTES = 1 << 20
"""Streams that hold more are ended first. A paused watch or snapshot download usually holds less."""
PROTECTED_BACKLOG_BYTES_MAX = 32 * 1024
"""An open stream that holds no more is never ended. Lease renewals rely on this."""
STALLED_ERROR_MESSAGE = "grpc: the client stopped reading this stream, and the server needed its memory"


def choose_streams_to_end(streams: Iterable[tuple[Call, SendQueue]], excess_bytes: int) -> list[Call]:
    """Return which stalled streams to end to free ``excess_bytes``: large ones first, the longest stalled."""
    chosen = []
    for call, queue in sorted(
        streams, key=lambda stream: (stream[1].bytes <= LARGE_BACKLOG_BYTES, -stream[1].stalled_checks)
    ):
        if excess_bytes > 0 and (call.done or queue.bytes > PROTECTED_BACKLOG_BYTES_MAX):
            chosen.append(call)
            excess_bytes -= queue.bytes + SEND_QUEUE_OVERHEAD_BYTES
    return chosen


def _end_stalled_streams(streams: Iterable[tuple[Call, SendQueue]], excess_bytes: int) -> None:
    for call in choose_streams_to_end(streams, excess_bytes):
        call.connection.counters.record_refusal("stalled_streams")
        call.connection.end_stalled_call(call)


class PortResponseBuffers:
    """
    The limit that the `ResponseBuffers` of a port's connections share.

    Attributes:
        free_bytes: What was free at the last `check`, less the very large responses that were admitted since.
        connection_bytes_max: The current size of each connection's buffer.
    """

    def __init__(self) -> None:
        self.free_bytes: float = inf
        self.connection_bytes_max = QUEUED_RESPONSE_BYTES_MAX

    def check(self, connections: Sequence[ResponseBuffers]) -> None:
        """Add up the unread responses, and end stalled streams if there are too many."""
        used_bytes = sum([connection.unread_response_bytes() for connection in connections])
        if used_bytes > UNREAD_RESPONSE_BYTES_MAX:
            used_bytes -= max(connection.largest_backlog_bytes() for connection in connections)
        free_bytes = UNREAD_RESPONSE_BYTES_MAX - used_bytes
        self.free_bytes = free_bytes - sum([connection.resumed_read_bytes for connection in connections])
        if free_bytes >= 0:
            self.connection_bytes_max = QUEUED_RESPONSE_BYTES_MAX
        else:
            self.connection_bytes_max = OVERLOAD_CONNECTION_UNREAD_MAX
            _end_stalled_streams([each for one in connections for each in one.stalled_streams()], -free_bytes)

    def has_space(self, length: int) -> bool:
        """Return whether a response fits. Ordinary ones always do, or slow readers would stop all clients."""
        return self.free_bytes >= 0 or length <= CEILING_FACTOR * OVERLOAD_CONNECTION_UNREAD_MAX

    def admit(self, length: int) -> None:
        """Count a response before the next `check`, so that not all connections take the same free space."""
        if length > OVERLOAD_CONNECTION_UNREAD_MAX:
            self.free_bytes -= length


class ResponseBuffers:
    """
    The part of a gRPC connection that decides whether a response is sent now, later or not at all.

    Attributes:
        unread_bytes_max: The size of the connection's buffer.
        transport_buffered_bytes: Output that the transport has not sent yet; the owner counts it.
        reserved_response_bytes: The size of the responses that are being encoded.
        postponed_read_calls: Reads to execute again, in order, with the size that each response had.
        waiting_streams: The callbacks of `wait_for_space`, with the size that each waits for.
        pending_unary_call_count: The number of unary calls that await a handler's response.
        is_read_overtaken: Whether a stream has gone ahead of the postponed reads, so one of them is next.
        is_request_overtaken: Likewise for the large requests that wait for space.
    """

    def __init__(self, http2: ServerConnection, port: PortResponseBuffers, counters: CallCounters) -> None:
        self.http2 = http2
        self.counters = counters
        self._port = port
        self.unread_bytes_max = port.connection_bytes_max
        self.transport_buffered_bytes = self.reserved_response_bytes = self.pending_unary_call_count = 0
        self.postponed_read_calls: dict[Call, int] = {}
        self.waiting_streams: dict[Callable[[], None], int] = {}
        self._resumed_read: tuple[Call, int] | None = None
        self._next_stall_check_at = 0.0
        self.is_read_overtaken = self.is_request_overtaken = False

    def unread_response_bytes(self) -> int:
        """Return the unsent response bytes: being encoded, blocked by flow control, or in the transport."""
        return (
            self.reserved_response_bytes
            + self.http2.queued_response_bytes
            + self.http2.output_body_bytes
            + self.transport_buffered_bytes
        )

    def largest_backlog_bytes(self) -> int:
        """Return the most that one stream holds."""
        return max((queue.bytes for queue in self.http2.send_queues.values()), default=0)

    def has_space_for_response(self, length: int, buffers: int = 1) -> bool:
        """Return whether a response is small, or the unread ones fit so many ``buffers``."""
        return self.unread_response_bytes() <= buffers * self.unread_bytes_max or self._is_small(length)

    def _is_small(self, length: int) -> bool:
        # Reserved responses have no queue yet, so they would not reduce the share.
        return length * SMALL_SHARE_DIVISOR * (
            len(self.http2.send_queues) or 1
        ) <= self.unread_bytes_max and (
            self.reserved_response_bytes <= self.unread_bytes_max or length <= FRAME_BYTES_MAX
        )

    # Responses that cannot wait.

    def is_overloaded(self) -> bool:
        """Return whether the unread responses, without the largest, exceed the connection's ceiling."""
        return self._bytes_above_ceiling() > 0

    def _bytes_above_ceiling(self) -> int:
        excess_bytes = self.unread_response_bytes() - CEILING_FACTOR * self.unread_bytes_max
        return excess_bytes - self.largest_backlog_bytes() if excess_bytes > 0 else 0

    def make_space_for_response(self, length: int) -> bool:
        """Return whether a response that cannot wait may be buffered; if not, count its refusal."""
        if self.has_space_for_response(length, CEILING_FACTOR):
            return True
        # Something must fail now, and a stream that has stalled even briefly deserves it more than this one.
        _end_stalled_streams(self.stalled_streams(checks_min=2), self._bytes_above_ceiling())
        if self.is_overloaded():
            self.counters.record_refusal("unread_responses")
            return False
        return True

    # Responses that can wait.

    def can_send_large_response(self, call: Call, length: int = SENT_MESSAGE_BYTES_MAX) -> bool:
        """Return whether a read's response may be sent now, and count it if so."""
        if self._resumed_read is not None and call is self._resumed_read[0]:
            return True
        is_next = not self.postponed_read_calls and self.unread_response_bytes() <= self.unread_bytes_max
        if (is_next or self._may_overtake(call, length)) and self._port.has_space(length):
            self._port.admit(length)
            return True
        return False

    def _may_overtake(self, call: Call, length: int) -> bool:
        """Return whether a response is small, or would leave the buffer at once."""
        return self._is_small(length) or (
            length < min(call.send_window, self.http2.send_window)
            and self.unread_response_bytes() == self.http2.queued_response_bytes
            and not self.http2.ready
        )

    def postpone_read(self, call: Call, length: int = SENT_MESSAGE_BYTES_MAX) -> bool:
        """Queue a read until there is space for its response; return false if the queue is full."""
        limit = POSTPONED_LARGE_REQUESTS_MAX if call.request_bytes > FRAME_BYTES_MAX else POSTPONED_READS_MAX
        if len(self.postponed_read_calls) >= limit:
            self.counters.record_refusal("unread_responses")
            return False
        self.postponed_read_calls[call] = length
        if call.receiver is None:
            # Postponed calls must not stop WINDOW_UPDATE frames from being read.
            self.pending_unary_call_count -= 1
        self.mark_output_pending()  # the connection may be idle, if it is the port that is full
        return True

    def wait_for_space(self, length: int, on_space: Callable[[], None]) -> bool:
        """Return whether a stream should delay a message; if so, ``on_space`` is called later."""
        if self._has_space_for_message(length):
            self._port.admit(length)
            if self.unread_bytes_max < self.unread_response_bytes() <= STREAM_BUFFERS * self.unread_bytes_max:
                # Watches that are far behind never let the first buffer drain, so the others get turns.
                self.is_read_overtaken = bool(self.postponed_read_calls)
                self.is_request_overtaken = True
            return False
        self.waiting_streams[on_space] = length
        self.mark_output_pending()
        return True

    def _has_space_for_message(self, length: int) -> bool:
        return self.has_space_for_response(length, STREAM_BUFFERS) and self._port.has_space(length)

    @property
    def resumed_read_bytes(self) -> int:
        """The expected size of the response to the read that is being executed again, or 0."""
        return 0 if self._resumed_read is None or self._resumed_read[0].done else self._resumed_read[1]

    def resume(self) -> None:
        """Notify the waiting streams and execute the first postponed read, as far as there is space."""
        promised_bytes = 0
        while self.waiting_streams and promised_bytes < self.unread_bytes_max:
            on_space, length = next(iter(self.waiting_streams.items()))
            if not self._has_space_for_message(length):
                break
            del self.waiting_streams[on_space]
            promised_bytes += length
            on_space()
        if self.postponed_read_calls and not self.resumed_read_bytes:
            call, length = next(iter(self.postponed_read_calls.items()))
            if self._can_resume_read(call, length):
                self._resume_read(call, length)

    def _can_resume_read(self, call: Call, length: int) -> bool:
        has_space = self.unread_response_bytes() <= self.unread_bytes_max or self._may_overtake(call, length)
        return (has_space or self.is_read_overtaken) and self._port.has_space(length)

    def _resume_read(self, call: Call, length: int) -> None:
        self._resumed_read = call, length
        self.is_read_overtaken = False
        self._port.admit(length)
        del self.postponed_read_calls[call]
        if call.receiver is None:
            self.pending_unary_call_count += 1
        assert call.again is not None, "only reads that can be repeated are postponed"
        try:
            call.again()
        except Exception:
            self._end_call_after_handler_error(call)
        if call.done:
            call.again = None

    # Stalled streams.

    def stalled_streams(self, checks_min: int = STALLED_CHECKS_MIN) -> list[tuple[Call, SendQueue]]:
        """Return the streams that the client has not read for so many checks."""
        return [stream for stream in self.http2.send_queues.items() if stream[1].stalled_checks >= checks_min]

    def _check_stalled_streams(self, now: float, has_waiting_requests: bool) -> None:
        if now < self._next_stall_check_at:
            return
        self._next_stall_check_at = now + STALL_CHECK_SECONDS
        self.http2.count_stalls()
        stalled, excess_bytes = self.stalled_streams(), self._bytes_above_ceiling()
        is_space_needed = self.unread_response_bytes() > self.unread_bytes_max and (
            self.postponed_read_calls
            or self.waiting_streams
            or has_waiting_requests
            or self.http2.has_too_many_blocked_streams
        )
        # If the client reads nothing at all, ending one of its streams would not help the others.
        if is_space_needed and self.http2.send_window > 0 and not self.transport_buffered_bytes:
            stalled_bytes = sum(queue.bytes + SEND_QUEUE_OVERHEAD_BYTES for _, queue in stalled)
            excess_bytes = stalled_bytes - self.unread_bytes_max // STALLED_SHARE_DIVISOR
        _end_stalled_streams(stalled, excess_bytes)
        # What has become small must not wait behind what is still too large. The sort is stable.
        self.postponed_read_calls = dict(
            sorted(self.postponed_read_calls.items(), key=lambda read: not self._can_resume_read(*read))
        )
        self.waiting_streams = dict(
            sorted(
                self.waiting_streams.items(), key=lambda stream: not self._has_space_for_message(stream[1])
            )
        )

    def end_stalled_call(self, call: Call) -> None:
        """Discard a call's unread responses, and tell its client why."""
        # Clients resume a watch after UNAVAILABLE, but some would also repeat a write that was applied.
        code = Code.UNAVAILABLE if call.request.unary is None else Code.RESOURCE_EXHAUSTED
        call.discard_responses(code, STALLED_ERROR_MESSAGE)

    def mark_output_pending(self) -> None:
        """Have the connection's output written."""
        raise NotImplementedError

    def _end_call_after_handler_error(self, call: Call) -> None:
        raise NotImplementedError
