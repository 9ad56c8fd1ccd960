"""
Decides which responses of a port wait for memory, and which are ended, for gRPC and HTTP/1.1 alike.

A large read whose response does not fit is executed again later, so that it holds no memory meanwhile.  The
response to a write cannot be produced again, so it never waits.  Each HTTP/2 connection also has limits of
its own; see `twistedetcd.protocols.grpc.response_buffers`.

Between two checks the port's count only grows, unless an HTTP/2 connection closes.  A check has these steps:

1. Count what the clients have not read.  The largest response is exempt, because it may exceed the limit.
2. Above the limit, lower each HTTP/2 connection's budget, and end stalled streams and connections.
3. Execute the waiting HTTP/1.1 reads that fit.
4. In a later reactor turn, each HTTP/2 connection executes its waiting reads that fit.

An HTTP/1.1 response that is being encoded delays only other HTTP/1.1 reads.  Encoding takes many seconds, for
which gRPC reads should not wait, and it needs nothing from the client, so it is no reason to end a stalled
one.  Steps 3 and 4 therefore hand out the same free space: neither protocol can starve the other, but bursts
on both may take twice the limit.
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import Any, NamedTuple, Protocol

from twistedetcd.protocols.grpc.calls import Call
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.response_buffers import (
    STALL_CHECK_SECONDS,
    STALLED_CHECKS_MIN,
    PortResponseBuffers,
    ResponseBuffers,
    UnreadOutput,
    choose_streams_to_end,
    end_and_count_stalled_call,
    is_ordinary,
)
from twistedetcd.protocols.kernel import count_undelivered_bytes
from twistedetcd.protocols.writing import measure_send_buffer
from twistedetcd.util.logger import Logger

ENCODING_FACTOR = 3
"""While it is encoded, a response takes about so many times its size: as parsed protobuf, and as JSON."""
UNSENT_RESPONSE_SECONDS = 60.0
"""
After this long, a port at its limits may end an HTTP/1.1 response even if its client is still reading.

A transport frees a response only as a whole, so slow readers could otherwise hold any amount of memory.
"""


class Reservation(Enum):
    """The result of reserving memory for a response."""

    MADE = "send the response"
    POSTPONED = "discard the response; it will be produced again"
    REFUSED = "discard the response, and fail the call"


class ServedConnection(Protocol):
    """A connection that is known to use HTTP/1.1."""

    transport: Any

    def abortConnection(self) -> None:
        """Reset the connection."""


class ConnectionBacklog:
    """
    The unread output of an HTTP/1.1 connection.  It competes for a port's memory like a stream and its queue.

    Attributes:
        end: Closes the connection and frees the memory.
        bytes: The memory that the output holds.
        stalled_checks: The number of consecutive stall checks before which nothing was sent.
    """

    done = False  # It may be a keep-alive stream; see `response_buffers.PROTECTED_BACKLOG_BYTES_MAX`.

    def __init__(self, end: Callable[[], None]) -> None:
        self.end = end
        self.bytes = self.stalled_checks = self._sent_bytes = self._checks = 0

    @property
    def may_be_ended(self) -> bool:
        """Whether its client has stalled, or has been reading for too long."""
        return (
            self.stalled_checks >= STALLED_CHECKS_MIN
            or self._checks * STALL_CHECK_SECONDS > UNSENT_RESPONSE_SECONDS
        )

    def update(self, held_bytes: int, sent_bytes: int, is_stall_check: bool) -> None:
        """Record the size of the send buffer, and a count that changes whenever its client reads."""
        if is_stall_check:
            self._checks += 1
        if sent_bytes != self._sent_bytes:
            self.stalled_checks = 0
        elif is_stall_check:
            self.stalled_checks += 1
        self.bytes, self._sent_bytes = held_bytes, sent_bytes


class BlockedConnections:
    """
    The connections of a port whose send buffer is full.

    Args:
        on_blocked: Called when one is added.  The owner must then call `measure` regularly.
        counters: Counts the connections that are ended for their memory.
    """

    def __init__(self, on_blocked: Callable[[], None], counters: CallCounters) -> None:
        self._on_blocked = on_blocked
        self._counters = counters
        self._backlogs: dict[ServedConnection, ConnectionBacklog] = {}
        self._next_stall_check_at = 0.0

    def __len__(self) -> int:
        return len(self._backlogs)

    def add(self, connection: ServedConnection) -> None:
        """Record that a connection's send buffer is full."""
        if connection not in self._backlogs:
            self._backlogs[connection] = ConnectionBacklog(partial(self._end, connection))
            self._on_blocked()

    def _end(self, connection: ServedConnection) -> None:
        self._counters.record_refusal("stalled_streams")
        connection.abortConnection()

    def discard(self, connection: ServedConnection) -> None:
        """Record that a connection has sent its buffer, or is closed."""
        self._backlogs.pop(connection, None)

    def measure(self, now: float) -> list[ConnectionBacklog]:
        """Return what each connection holds, and for how long its client has not read."""
        is_stall_check = now >= self._next_stall_check_at
        if is_stall_check:
            self._next_stall_check_at = now + STALL_CHECK_SECONDS
        for connection, backlog in self._backlogs.items():
            held_bytes, sent_bytes = measure_send_buffer(connection.transport)
            # Linux asks for more only when a third of its own buffer is free, which may be megabytes.
            delivered_bytes = sent_bytes - count_undelivered_bytes(connection.transport)
            backlog.update(held_bytes, delivered_bytes, is_stall_check)
        return list(self._backlogs.values())


class _WaitingRead(NamedTuple):
    length: int
    again: Callable[[], object]


class Reservations:
    """
    The large responses of a port that are being produced, and the reads that wait for space.

    Args:
        buffers: The port's limit.
        on_use: Called for each response.  The owner must then check the limit regularly, and call `on_check`.
    """

    _log = Logger()

    def __init__(self, buffers: PortResponseBuffers, on_use: Callable[[], None]) -> None:
        self._buffers = buffers
        self._on_use = on_use
        self._reserved: dict[ServedConnection, int] = {}
        self._waiting: OrderedDict[ServedConnection, _WaitingRead] = OrderedDict()
        self._counted_bytes = 0
        """Only a check lowers it, because a finished response is not in the port's budget until then."""

    def __len__(self) -> int:
        return len(self._reserved) + len(self._waiting)

    @property
    def waiting_bytes(self) -> int:
        """The size of the responses that wait."""
        return sum(read.length for read in self._waiting.values())

    def reserve(self, connection: ServedConnection, length: int, again: Callable[[], object] | None) -> bool:
        """Return whether a response may be encoded now.  If not, ``again`` is called once there is space."""
        if is_ordinary(length):
            # It never waits, so it reserves nothing: a steady supply would starve the reads that do.
            return True
        self._on_use()
        is_resumed = connection in self._reserved
        fits = not self._waiting and self._has_space()
        if again is not None and not is_resumed and not fits:
            self._waiting[connection] = _WaitingRead(length, again)
            return False
        self._hold(connection, length)
        return True

    def _has_space(self) -> bool:
        budget = self._buffers.budget
        return budget.used_bytes + self._counted_bytes < budget.limit_bytes

    def _hold(self, connection: ServedConnection, length: int) -> None:
        held_bytes = ENCODING_FACTOR * length
        self._counted_bytes += held_bytes - self._reserved.get(connection, 0)
        self._reserved[connection] = held_bytes

    def discard(self, connection: ServedConnection) -> None:
        """Record that a connection's response is in its transport, or will never be."""
        self._reserved.pop(connection, None)
        self._waiting.pop(connection, None)

    def on_check(self) -> None:
        """Execute the oldest waiting reads that fit beside the port's new count."""
        self._counted_bytes = sum(self._reserved.values())
        while self._waiting and self._has_space():
            connection, read = self._waiting.popitem(last=False)
            self._hold(connection, read.length)
            try:
                read.again()
            except Exception:  # the other reads must not suffer for one handler's bug
                self._log.failure("request handler failed unexpectedly; closing the connection")
                connection.abortConnection()


class PortMemory:
    """
    Keeps the responses of a port within its limit.

    Args:
        buffers: What the port's HTTP/2 connections share.
        on_use: Called when an HTTP/1.1 response begins to count.  The owner must then check regularly.
        counters: Counts the HTTP/1.1 connections that are ended.

    Attributes:
        blocked: The HTTP/1.1 connections with unread responses.
        reservations: The HTTP/1.1 connections whose large response is being produced, or waits for space.
    """

    _log = Logger()

    def __init__(
        self, buffers: PortResponseBuffers, on_use: Callable[[], None], counters: CallCounters
    ) -> None:
        self._buffers = buffers
        self.blocked = BlockedConnections(on_use, counters)
        self.reservations = Reservations(buffers, on_use)

    @property
    def has_http1_responses(self) -> bool:
        """Whether the checks must continue even without HTTP/2 connections."""
        return bool(self.blocked or self.reservations)

    def check(self, now: float, connections: Sequence[ResponseBuffers]) -> None:
        """Perform steps 1 to 3, given the HTTP/2 connections that may have unread responses."""
        backlogs = self.blocked.measure(now)
        excess_bytes = self._count_unread(connections, backlogs)
        self._buffers.on_counted(is_overloaded=excess_bytes > 0)
        if excess_bytes > 0:
            # Each waiting read takes long to encode, so making space for one at a time would take minutes.
            needed_bytes = excess_bytes + self.reservations.waiting_bytes
            try:
                _end_stalled_readers(connections, backlogs, needed_bytes)
            except Exception:  # the stream has ended nevertheless
                self._log.failure("handler failed when its stalled stream was ended")
        for connection in connections:
            connection.unread_bytes_max = self._buffers.connection_bytes_max
        self.reservations.on_check()

    def _count_unread(
        self, connections: Sequence[ResponseBuffers], backlogs: Sequence[ConnectionBacklog]
    ) -> int:
        """Replace the port's budget with a new count, and return by how much that exceeds the limit."""
        budget = self._buffers.begin_count()
        for connection in connections:
            budget.hold(connection, connection.unread_response_bytes())
        for backlog in backlogs:
            budget.hold(backlog, backlog.bytes)
        if budget.is_full:
            budget.limit_bytes += max(
                [connection.largest_backlog_bytes() for connection in connections]
                + [backlog.bytes for backlog in backlogs]
            )
        excess_bytes = budget.used_bytes - budget.limit_bytes
        # A read that is being executed again keeps its place in the budget, but adds nothing to the excess.
        for connection in connections:
            self._buffers.admit(connection, connection.resumed_read_bytes)
        return excess_bytes


def _end_stalled_readers(
    connections: Sequence[ResponseBuffers], backlogs: Sequence[ConnectionBacklog], needed_bytes: int
) -> None:
    """Free memory of a whole port, for which gRPC streams and HTTP/1.1 connections compete alike."""
    stalled: list[tuple[Call | ConnectionBacklog, UnreadOutput]]
    stalled = [stream for connection in connections for stream in connection.stalled_streams()]
    # A backlog is both stream and queue.
    stalled += [(backlog, backlog) for backlog in backlogs if backlog.may_be_ended]
    for stream in choose_streams_to_end(stalled, needed_bytes):
        if isinstance(stream, ConnectionBacklog):
            stream.end()
        else:
            end_and_count_stalled_call(stream)
