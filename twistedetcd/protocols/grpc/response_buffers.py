"""
Bounds the memory of responses that clients have not read, without I/O.

`twistedetcd.protocols.grpc.server` has the theory of operation.

A connection refuses new streams while about 16,000 streams have unread responses that total 48 MiB or more.
While a port's buffer is full, reads of more than 8 MiB wait, and watches and calls can delay each other.
"""

import sys
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Protocol

from twistedetcd.protocols.grpc.calls import Call
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.http2.framing import (
    FRAME_BYTES_MAX,
    QUEUED_RESPONSE_BYTES_MAX,
    SEND_QUEUE_OVERHEAD_BYTES,
    SendQueue,
)
from twistedetcd.protocols.http2.server import ServerConnection
from twistedetcd.util.budget import Budget

UNREAD_RESPONSE_BYTES_MAX = 512 << 20
"""The limit for all connections of a port, not counting the largest response, which may have any size."""
OVERLOAD_CONNECTION_UNREAD_MAX = 1 << 20
"""Each connection's budget for unary responses while that limit is exceeded."""
POSTPONED_READS_MAX = 10_000
"""Reads that may wait on one connection."""
POSTPONED_LARGE_REQUESTS_MAX = 1000
"""The limit for a read whose request exceeds a frame, because a waiting read holds its request."""
CEILING_FACTOR = 8
"""Responses that cannot wait may fill so many budgets: 256 deletions that return 1.5 MiB each."""
STREAM_BUDGET_FACTOR = 2
"""Streams have the larger budget: a program reads a response at once, but a watch only between other work."""
SMALL_SHARE_DIVISOR = 8
"""
Beside n unread responses in its budget, a response of up to 1/(8n) of `unread_bytes_max` is small.

These shares form a harmonic series, so all small responses together add about `unread_bytes_max` at most.
"""
STALLED_SHARE_DIVISOR = 4
"""Stalled streams may keep a quarter of a budget while others wait: then they are not the cause."""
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


class Stream(Protocol):
    """A call, or an HTTP/1.1 connection."""

    @property
    def done(self) -> bool:
        """Whether all of its responses are queued."""


class UnreadOutput(Protocol):
    """What a `Stream` holds, and for how many stall checks its client has not read."""

    bytes: int
    stalled_checks: int


def choose_streams_to_end[StreamT: Stream](
    streams: Iterable[tuple[StreamT, UnreadOutput]], excess_bytes: int
) -> list[StreamT]:
    """
    Return which stalled streams to end to free ``excess_bytes``.

    Large backlogs go before small ones, and within each group the longest stalled goes first.  An open stream
    within `PROTECTED_BACKLOG_BYTES_MAX` is spared, so the result may free less.
    """
    longest_stalled_first = sorted(streams, key=lambda stream: stream[1].stalled_checks, reverse=True)
    large = [(call, queue) for call, queue in longest_stalled_first if queue.bytes > LARGE_BACKLOG_BYTES]
    small = [(call, queue) for call, queue in longest_stalled_first if queue.bytes <= LARGE_BACKLOG_BYTES]
    chosen = []
    for call, queue in large + small:
        is_protected = not call.done and queue.bytes <= PROTECTED_BACKLOG_BYTES_MAX
        if excess_bytes > 0 and not is_protected:
            chosen.append(call)
            excess_bytes -= queue.bytes + SEND_QUEUE_OVERHEAD_BYTES
    return chosen


def _end_stalled_streams(streams: Iterable[tuple[Call, SendQueue]], excess_bytes: int) -> None:
    for call in choose_streams_to_end(streams, excess_bytes):
        end_and_count_stalled_call(call)


def end_and_count_stalled_call(call: Call) -> None:
    """End a call whose memory is needed, and count that as a refusal."""
    call.connection.counters.record_refusal("stalled_streams")
    call.connection.end_stalled_call(call)


def is_ordinary(length: int) -> bool:
    """Return whether a response is sent even at the port's limit, or slow readers would stop all clients."""
    return length <= CEILING_FACTOR * OVERLOAD_CONNECTION_UNREAD_MAX


class PortResponseBuffers:
    """
    What the `ResponseBuffers` of a port's connections share; `twistedetcd.protocols.port_memory` checks it.

    Attributes:
        budget: What each connection held at the last check, plus the very large responses admitted since.
        connection_bytes_max: The current `ResponseBuffers.unread_bytes_max` of each connection.
    """

    def __init__(self) -> None:
        # Only a check frees anything, so there is no limit for an owner that never makes one.
        self.budget: Budget[Hashable] = Budget(sys.maxsize)
        self.connection_bytes_max = QUEUED_RESPONSE_BYTES_MAX

    def begin_count(self) -> Budget[Hashable]:
        """Replace the budget with an empty one, and return it for a check to fill."""
        self.budget = Budget(UNREAD_RESPONSE_BYTES_MAX)
        return self.budget

    def on_counted(self, is_overloaded: bool) -> None:
        """Lower each connection's budget while the port exceeds its limit."""
        if is_overloaded:
            self.connection_bytes_max = OVERLOAD_CONNECTION_UNREAD_MAX
        else:
            self.connection_bytes_max = QUEUED_RESPONSE_BYTES_MAX

    def has_space(self, length: int) -> bool:
        """Return whether a response fits."""
        return is_ordinary(length) or not self.budget.is_full

    def admit(self, connection: Hashable, length: int) -> None:
        """Count a response before the next check, so that not all connections take the same free space."""
        if length > OVERLOAD_CONNECTION_UNREAD_MAX:
            self.budget.hold(connection, self.budget.held.get(connection, 0) + length)


class ResponseBuffers:
    """
    Decides whether a response on one connection is sent now, later or not at all.

    A response holds its bytes in a budget while it is encoded, and while it is in a `SendQueue`.

    Attributes:
        unary: The budget of unary responses. Its waiters are the calls of postponed reads.
        streams: The budget of response streams. Its waiters are the callbacks of `wait_for_space`.
        transport_buffered_bytes: Output that the transport has not sent yet; the owner counts it.
    """

    def __init__(self, http2: ServerConnection, port: PortResponseBuffers, counters: CallCounters) -> None:
        self._http2 = http2
        self._port = port
        self._counters = counters
        self.unary: Budget[Any] = Budget(0)
        self.streams: Budget[Any] = Budget(0)
        self.unread_bytes_max = port.connection_bytes_max
        self.transport_buffered_bytes = 0
        self._resumed_read: tuple[Call, int] | None = None
        self._next_stall_check_at = 0.0

    @property
    def unread_bytes_max(self) -> int:
        """The limit of the unary budget, from which the connection's other limits follow."""
        return self.unary.limit_bytes

    @unread_bytes_max.setter
    def unread_bytes_max(self, limit_bytes: int) -> None:
        self.unary.limit_bytes = limit_bytes
        self.streams.limit_bytes = STREAM_BUDGET_FACTOR * limit_bytes

    def unread_response_bytes(self) -> int:
        """Return the unsent response bytes: being encoded, blocked by flow control, or in the transport."""
        return self.unary.used_bytes + self.streams.used_bytes + self._output_bytes()

    def _output_bytes(self) -> int:
        return self._http2.output_body_bytes + self.transport_buffered_bytes

    def largest_backlog_bytes(self) -> int:
        """Return the most that one stream holds."""
        return max((queue.bytes for queue in self._http2.send_queues.values()), default=0)

    def has_space(self, budget: Budget[Any], length: int) -> bool:
        """Return whether a budget has space, or the response is too small to matter."""
        return not budget.is_full or self._is_small(budget, length)

    def _is_small(self, budget: Budget[Any], length: int) -> bool:
        """Return whether a response is negligible beside the unread ones; see `SMALL_SHARE_DIVISOR`."""
        return length * SMALL_SHARE_DIVISOR * (len(budget.held) or 1) <= self.unread_bytes_max

    def close(self) -> None:
        """Drop the references to calls, and the port's reference to this connection."""
        self._resumed_read = None
        self._port.budget.release(self)

    # Responses to writes, which cannot wait.

    def bytes_above_ceiling(self) -> int:
        """Return by how much the unread responses, without the largest, exceed the connection's ceiling."""
        excess_bytes = self.unread_response_bytes() - CEILING_FACTOR * self.unread_bytes_max
        return max(0, excess_bytes - self.largest_backlog_bytes()) if excess_bytes > 0 else 0

    def make_space_for_response(self, length: int) -> bool:
        """Return whether a response that cannot wait may be buffered; if not, count its refusal."""
        if self._is_small(self.unary, length) or not self.bytes_above_ceiling():
            return True
        # Something must fail now, so prefer a stream that has stalled even briefly.  Two checks are the
        # fewest that span a whole interval without progress.
        _end_stalled_streams(self.stalled_streams(checks_min=2), self.bytes_above_ceiling())
        if self.bytes_above_ceiling():
            self._counters.record_refusal("unread_responses")
            return False
        return True

    # Responses to reads, which can be produced again.

    def admit_read(self, call: Call, length: int) -> bool:
        """Return whether a read's response may be sent now, and count it if so."""
        if self._resumed_read is not None and call is self._resumed_read[0]:
            return True  # `next_read` has admitted and counted it.
        if not self._read_fits(call, length, is_next=not self.unary.waiting):
            return False
        self._port.admit(self, length)
        return True

    def _read_fits(self, call: Call, length: int, is_next: bool = True) -> bool:
        """
        Return whether a read's response may be sent now.

        ``is_next`` says that no other read waits ahead of this one.  Otherwise, or if the budget is full, the
        response must take next to no memory: it is small, or it would leave at once.
        """
        return self._port.has_space(length) and (
            (is_next and not self.unary.is_full)
            or self._is_small(self.unary, length)
            or self._would_leave_at_once(call, length)
        )

    def _would_leave_at_once(self, call: Call, length: int) -> bool:
        """Return whether the client's windows take the response, and nothing else is about to use them."""
        http2 = self._http2
        return (
            length < min(call.send_window, http2.send_window)
            # No response is being encoded, or is on its way to the socket.
            and self.unread_response_bytes() == http2.queued_response_bytes
            # No queued response can be sent now, so none competes for the connection's window.
            and not http2.ready
        )

    def queue_read(self, call: Call, length: int) -> bool:
        """Let a read wait for `next_read`; return false if too many wait."""
        limit = POSTPONED_LARGE_REQUESTS_MAX if call.request_bytes > FRAME_BYTES_MAX else POSTPONED_READS_MAX
        if len(self.unary.waiting) >= limit:
            self._counters.record_refusal("unread_responses")
            return False
        self.unary.wait(call, length)
        return True

    @property
    def resumed_read_bytes(self) -> int:
        """The expected size of the response to the read that is being executed again, or 0."""
        if self._resumed_read is None:
            return 0
        call, length = self._resumed_read
        return 0 if call.done else length

    def next_read(self) -> Call | None:
        """Return the postponed read to execute now, if any.  One runs at a time: its response may grow."""
        if not self.unary.waiting or self.resumed_read_bytes:
            return None
        oldest: tuple[Call, int] | None = self.unary.take_next(self._read_fits)
        if oldest is None:
            return None
        call, length = oldest
        self._port.admit(self, length)
        self._resumed_read = call, length
        return call

    # Messages of streams, which can be produced later.

    def wait_for_space(self, length: int, on_space: Callable[[], None]) -> bool:
        """Return whether a stream should delay a message; if so, `resume_streams` calls ``on_space``."""
        if self._message_fits(length):
            self._port.admit(self, length)
            return False
        self.streams.wait(on_space, length)
        return True

    def _message_fits(self, length: int) -> bool:
        return self.has_space(self.streams, length) and self._port.has_space(length)

    def resume_streams(self) -> None:
        """Notify the waiting streams, as far as there is space."""
        # A notified stream may send only in a later reactor turn, so the budget does not show its bytes yet.
        promised_bytes = 0
        while self.streams.waiting and promised_bytes < self.unread_bytes_max:
            oldest = self.streams.take_next(lambda _, length: self._message_fits(length))
            if oldest is None:
                break
            on_space, length = oldest
            promised_bytes += length
            on_space()

    @property
    def has_waiters(self) -> bool:
        """Whether a read or a stream waits for space."""
        return bool(self.unary.waiting or self.streams.waiting)

    # Stalled streams.

    def stalled_streams(self, checks_min: int = STALLED_CHECKS_MIN) -> list[tuple[Call, SendQueue]]:
        """Return the streams that the client has not read for so many checks."""
        queues = self._http2.send_queues
        return [(call, queue) for call, queue in queues.items() if queue.stalled_checks >= checks_min]

    def check_stalls(self, now: float, has_waiting_requests: bool) -> None:
        """End the stalled streams whose memory is needed."""
        if now < self._next_stall_check_at:
            return
        self._next_stall_check_at = now + STALL_CHECK_SECONDS
        http2 = self._http2
        http2.count_stalls()
        # If the client reads nothing at all, ending one of its streams would not help the others.
        if http2.send_window > 0 and not self.transport_buffered_bytes:
            # Large requests wait for the unary budget too; see `RequestBuffers._fits`.
            self._reclaim_if_needed(self.unary, has_waiters=bool(self.unary.waiting) or has_waiting_requests)
            self._reclaim_if_needed(self.streams, has_waiters=bool(self.streams.waiting))
        # Above the ceiling, stalled streams are ended even if nothing waits.
        _end_stalled_streams(self.stalled_streams(), self.bytes_above_ceiling())
        # What has become small must not wait behind what is still too large.
        self.unary.move_to_front(self._read_fits)
        self.streams.move_to_front(lambda _, length: self._message_fits(length))

    def _reclaim_if_needed(self, budget: Budget[Any], has_waiters: bool) -> None:
        """If others need a budget, end its stalled streams until they hold no more than their share."""
        # With too many blocked streams, the connection refuses new calls, which never appear as waiters.
        if (budget.is_full and has_waiters) or self._http2.has_too_many_blocked_streams:
            stalled = [(call, queue) for call, queue in self.stalled_streams() if call in budget.held]
            stalled_bytes = sum(budget.held[call] for call, _ in stalled)
            _end_stalled_streams(stalled, stalled_bytes - budget.limit_bytes // STALLED_SHARE_DIVISOR)
