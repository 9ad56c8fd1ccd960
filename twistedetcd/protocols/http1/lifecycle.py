"""
The life of an HTTP/1.1 connection: when it is read, timed, evicted and closed.

A connection is in one of these states, and only `Lifecycle` moves it to another::

    IDLE, RECEIVING --+--> SERVING_API ----+--> IDLE, RECEIVING
    or BLOCKED        +--> SERVING_HTTP ---+    or BLOCKED
                      |        |
                      |        +--> HALF_CLOSED
                      +--> STREAMING

    any state --> LINGERING or CLOSING --> CLOSED

- ``IDLE``: It waits for a request. The port treats a connection that has sent nothing yet in the same way.
- ``RECEIVING``: Part of a request has arrived, or a pipelined one waits for the next reactor turn.
- ``BLOCKED``: It would be in one of those two states, but its send buffer is full.
- ``SERVING_API``: A whole API call has arrived, and its response has not ended.
- ``SERVING_HTTP``: The same for any other request, such as a health check.
- ``HALF_CLOSED``: Such a request is still being served, but its client has closed its side.
- ``STREAMING``: A chunked stream or a WebSocket is served while it arrives. It is the last request.
- ``LINGERING``: A request was rejected for its size, and the client may still be sending it.
- ``CLOSING``: The transport sends what it has buffered, and then closes.

Besides the progress of its requests, these events move it, for the reason with that number. A half-close is
the end of the client's input. A drain begins a graceful stop. A port is full at its limit of connections, and
also when the process is short of file descriptors, but only the last few of those refuse a connection.

============ ============= =========== =========== ============ ================ =============
State        input         stall timer full port   memory limit half-close       drain
============ ============= =========== =========== ============ ================ =============
IDLE         parsed (1)    stays (5)   closed (7)  stays (10)   closed (11)      closed (14)
RECEIVING    parsed (1)    closed (6)  stays (8)   stays (10)   reset (12)       finishes (15)
BLOCKED      unread (2)    stays (5)   reset (9)   reset (10)   unread (2)       CLOSING (14)
SERVING_API  queued (3)    stays (5)   stays (8)   waits (16)   reset (12)       finishes (15)
SERVING_HTTP queued (3)    stays (5)   stays (8)   reset (10)   HALF_CLOSED (13) finishes (15)
HALF_CLOSED  unread (13)   stays (5)   closed (13) reset (10)   finishes (13)    finishes (15)
STREAMING    parsed (1)    stays (5)   stays (8)   reset (10)   reset (12)       finishes (15)
LINGERING    discarded (4) closed (4)  stays (4)   stays (10)   closed (4)       closed (14)
CLOSING      unread (2)    stays (5)   reset (9)   reset (10)   unread (2)       stays (14)
============ ============= =========== =========== ============ ================ =============

Input that is *unread* remains in the socket, and *queued* input waits in memory. A connection that *stays*
keeps its state, and one that *finishes* closes after its current response. It is *closed* after its buffered
output, or *reset* without it.

1. Requests are parsed one at a time, and one per reactor turn, so that other connections get their share.
   A stream is not read while its send buffer is full, or while its application is behind.
2. Reading pauses, so a client that sends requests but reads nothing costs one response.
3. Reading continues, to notice a disconnection, until `PIPELINED_BYTES_MAX` are queued.
4. See `twistedetcd.protocols.linger`, which limits the time and the input. A TLS transport lingers by itself
   whenever it closes, and HTTP/2 ends only the stream, so those go to ``CLOSING`` instead.
5. A call, a download or a stream may take any time. Nor does a timer close an idle connection: HTTP/1.1
   cannot announce that, so a request that is on its way fails, and its client cannot tell that it was not
   applied. That would happen regularly to a client that calls at the timer's interval. The exception is
   the peer port, whose `PortConnections` close when idle.
6. After `REQUEST_STALL_SECONDS` without input, because its slot cannot be evicted.
7. The one that has been idle longest goes first; see `twistedetcd.protocols.http1.connections`.
8. A new connection is refused instead, so that no call in progress fails for another.
9. Only if none is idle, and its last response is still unsent after a minute. Otherwise clients that never
   read would keep their slots forever. An idle connection with a little unsent output counts too.
10. Only a connection whose send buffer is full holds memory worth freeing, and it is ended only if its client
    has stalled; see `twistedetcd.protocols.port_memory`. After an orderly close instead of a reset,
    a truncated response without a length would look complete.
11. Its last response is sent first. Under TLS and on the peer port, a half-close ends the connection at once
    in every state.
12. As in etcd, an API call is cancelled, so that a lock that it was waiting for goes to another client. The
    client may never read the buffered output. Until a request's first line is complete, rule 11 applies.
13. Probes such as ``nc`` close their side after the request, so it gets its response. But a probe that has
    timed out looks the same. Without a quorum, those would fill the port and shut out the liveness probe, so
    a full port evicts them like idle connections.
14. Buffered output is sent first. The port's owner resets what is still open after a request timeout.
15. A request whose first line has arrived gets its response, with ``Connection: close``, also if the
    connection is blocked meanwhile. Pipelined requests are not started.
16. A read with a large response waits for space; see `twistedetcd.protocols.port_memory`. So does
    one over a WebSocket. Once a response has begun, such as that of a watch, rule 10 applies.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Protocol

from twisted.internet.interfaces import IReactorTime
from twisted.internet.tcp import Connection
from twisted.protocols.policies import ProtocolWrapper

from twistedetcd.protocols.grpc.web import HTTPBridge
from twistedetcd.protocols.http1.connections import IdleConnections
from twistedetcd.protocols.linger import LingeringClose
from twistedetcd.protocols.port_memory import BlockedConnections, Reservation, Reservations
from twistedetcd.util.timer import Timer

PIPELINED_BYTES_MAX = 64 * 1024
"""
Pipelined input that may wait behind a request in flight before the connection stops reading.

The parser may hold as much again, so about 128 KiB can wait.
"""
REQUEST_STALL_SECONDS = 60.0
"""How long a client may pause within a request that is not a stream; nginx's ``client_body_timeout``."""


class State(Enum):
    """What a connection is doing; the table in this module's docstring describes each state."""

    IDLE = auto()
    RECEIVING = auto()
    BLOCKED = auto()
    SERVING_API = auto()
    SERVING_HTTP = auto()
    HALF_CLOSED = auto()
    STREAMING = auto()
    LINGERING = auto()
    CLOSING = auto()
    CLOSED = auto()


_AWAITING_REQUEST = State.IDLE, State.RECEIVING, State.BLOCKED
_SERVING = State.SERVING_API, State.SERVING_HTTP, State.HALF_CLOSED
_ENDING = State.LINGERING, State.CLOSING, State.CLOSED
_PRODUCING = State.SERVING_API, State.STREAMING
"""The states of rule 16."""
_EVICTABLE = State.IDLE, State.HALF_CLOSED
"""The states of rules 7 and 13."""
_ONLY_SENDING = State.IDLE, State.BLOCKED, State.LINGERING, State.CLOSING
"""The states of rule 9, in which nothing remains to be done but to send what is buffered."""


@dataclass(frozen=True, slots=True)
class PortConnections:
    """
    The sets in which a port tracks its HTTP/1.1 connections.

    Attributes:
        idle: Those that it may evict.
        blocked: Those with unread responses, if it limits their memory.
        reservations: Those whose large response is being produced, if it limits their memory.
        closes_when_idle: Whether the timeout for a stalled request also applies between requests.
    """

    idle: IdleConnections
    blocked: BlockedConnections | None = None
    reservations: Reservations | None = None
    closes_when_idle: bool = False


class Parser(Protocol):
    """
    Turns a connection's input into requests, and reports their progress to its `Lifecycle`.

    Attributes:
        has_request_begun: True from the first byte of a request to the end of its response.
    """

    has_request_begun: bool

    @property
    def request(self) -> Any:
        """The current request, once its first line is complete; otherwise ``None``."""

    def parse(self, data: bytes) -> None:
        """Parse input, up to the end of one request."""


class Lifecycle:
    """
    Owns the state of one connection, and with it the timer, the pausing and the port's sets.

    Args:
        parser: Gets the input.
        transport: The connection's transport.
        clock: Schedules the timer.
        port: Where the port tracks its connections, if it does.

    Attributes:
        state: The current state.
        is_send_buffer_full: Whether the transport has paused its producer.
        is_last_request: Whether the connection closes after the current response.
        unwrapped_transport: The transport without wrappers that forward writes unchanged, which TLS does not.
    """

    def __init__(
        self, parser: Parser, transport: Any, clock: IReactorTime, port: PortConnections | None
    ) -> None:
        self._parser = parser
        self.transport = transport
        self._clock = clock
        self._port = port
        self.state = State.IDLE
        self.is_send_buffer_full = False
        self.is_last_request = False
        self.unwrapped_transport = _unwrap(transport)
        self._is_reading = True
        self._queued_input = b""
        self._timer = Timer(clock)
        self._lingering_close: LingeringClose | None = None
        self._enter(State.IDLE)

    @property
    def is_ending(self) -> bool:
        """Whether the connection serves nothing more."""
        return self.state in _ENDING

    # The only place where the state changes.

    def _enter(self, state: State) -> None:
        """Change the state, or enter the same one again because a buffer has changed."""
        if self.state is State.CLOSED:
            return
        if state in _AWAITING_REQUEST:
            state = self._choose_awaiting_state()
        self.state = state
        self._set_timer()
        if self._port is not None:
            self._update_sets(self._port)
        if state not in _ENDING:
            self._pause_or_resume_reading()
        elif state is State.CLOSED:
            self._release()

    def _choose_awaiting_state(self) -> State:
        if self.is_send_buffer_full:
            return State.BLOCKED
        return State.RECEIVING if self._parser.has_request_begun or self._queued_input else State.IDLE

    def _set_timer(self) -> None:
        state = self.state
        if self._queued_input and self._may_parse():
            self._timer.start(0, self._parse_queued_input)
        elif state is State.RECEIVING or (state is State.IDLE and self._port and self._port.closes_when_idle):
            self._timer.start(REQUEST_STALL_SECONDS, self.loseConnection)
        else:
            self._timer.stop()

    def _update_sets(self, port: PortConnections) -> None:
        state = self.state
        if state is State.CLOSED:
            port.idle.remove(self)
        else:
            (port.idle.add if state in _EVICTABLE else port.idle.discard)(self)
            (port.idle.add_response if state in _ONLY_SENDING else port.idle.discard_response)(self)
        if port.blocked is not None:
            holds_output = self.is_send_buffer_full and state is not State.CLOSED
            (port.blocked.add if holds_output else port.blocked.discard)(self)
        if port.reservations is not None and state not in _PRODUCING:
            port.reservations.discard(self)

    def _may_parse(self) -> bool:
        return self.state is State.IDLE or self.state is State.RECEIVING or self.state is State.STREAMING

    def _pause_or_resume_reading(self) -> None:
        if self.state in _SERVING:
            should_read = len(self._queued_input) <= PIPELINED_BYTES_MAX
        else:
            is_stream_behind = self.state is State.STREAMING and self._parser.request.paused
            should_read = not (self.is_send_buffer_full or self._queued_input or is_stream_behind)
        if not should_read:
            self.transport.pauseProducing()  # even if it was paused: `twisted.web` resumes after a response
        elif not self._is_reading:
            self.transport.resumeProducing()
        self._is_reading = should_read

    def _release(self) -> None:
        self._queued_input = b""
        if self._lingering_close is not None:
            self._lingering_close.stop()
        del self._parser  # it refers to this object

    # Input.

    def on_input(self, data: bytes) -> None:
        """Parse, queue or discard what the client has sent."""
        # TLS continues reading until the client closes its side, too.
        if self.transport.disconnecting or self.state is State.CLOSED:
            return
        if self._lingering_close is not None:
            self._lingering_close.discard(data)
        elif self._queued_input or not self._may_parse():
            self._queued_input += data
            self._enter(self.state)
        else:
            self._parser.parse(data)
            # A whole request has already left these states, without ever starting the timer.
            if self.state in _AWAITING_REQUEST and self._parser.has_request_begun:
                self._enter(State.RECEIVING)

    def _parse_queued_input(self) -> None:
        if self.transport.disconnecting:
            return
        # Input that the parser holds is not counted, so it gets a bounded part.
        data = self._queued_input[:PIPELINED_BYTES_MAX]
        self._queued_input = self._queued_input[PIPELINED_BYTES_MAX:]
        try:
            self._parser.parse(data)
        except BaseException:
            self.abortConnection()  # as the reactor does when dataReceived raises
            raise
        self._enter(self.state)

    def on_half_close(self) -> None:
        """Handle the end of the client's input."""
        if self.is_ending or self._parser.request is None:
            self.loseConnection()
        elif self.state in (State.SERVING_HTTP, State.HALF_CLOSED):
            self.is_last_request = True
            self._enter(State.HALF_CLOSED)
        else:
            self.abortConnection()

    # The progress of a request.

    def on_dispatch(self, state: State) -> None:
        """Enter the state in which a request is served, unless it is a stream that already is."""
        if self.state in _AWAITING_REQUEST:
            self._enter(state)

    def refresh(self) -> None:
        """Apply the state's rules again, as after a stream's application has fallen behind or caught up."""
        self._enter(self.state)

    def reserve(self, length: int, again: Callable[[], object] | None) -> Reservation:
        """
        Count a response that may take several turns to encode against the limits on memory.

        Args:
            length: The size of the response before it is encoded.
            again: Produces the response again, if that is possible.
        """
        if isinstance(self.unwrapped_transport, HTTPBridge):
            return self.unwrapped_transport.reserve(length, again)
        if self._port is None or self._port.reservations is None or self.state not in _PRODUCING:
            return Reservation.MADE
        is_reserved = self._port.reservations.reserve(self, length, again)
        return Reservation.MADE if is_reserved else Reservation.POSTPONED

    def on_send_buffer(self, is_full: bool) -> None:
        """Record that the transport has paused or resumed its producer."""
        self.is_send_buffer_full = is_full
        self._enter(self.state)

    def on_response_end(self, rest: bytes) -> None:
        """Wait for the next request, or close.  ``rest`` is what the parser got after this one."""
        if self.is_last_request:
            self.loseConnection()
        elif not self.is_ending:
            self._queued_input = rest + self._queued_input
            self._enter(State.IDLE)

    def on_rejection(self) -> None:
        """Close the connection so that a client that first sends its whole request can read the response."""
        if self.is_ending or not isinstance(self.unwrapped_transport, Connection):
            self.loseConnection()
            return
        self._enter(State.LINGERING)
        self.transport.unregisterProducer()
        self._lingering_close = LingeringClose(self.unwrapped_transport, self._clock)
        self._lingering_close.start()

    # The end.

    def drain(self) -> None:
        """Close the connection after the response to the request that has begun, or now if there is none."""
        self.is_last_request = True
        if self.is_ending or self._parser.request is None:
            self.loseConnection()
        else:
            self._parser.request.setHeader(b"Connection", b"close")

    def loseConnection(self) -> None:
        """Close the connection after its buffered output."""
        if self.state is not State.CLOSING and self.state is not State.CLOSED:
            self._enter(State.CLOSING)
            self.transport.unregisterProducer()  # the transport would wait for it
            self.transport.loseConnection()

    def abortConnection(self) -> None:
        """Reset the connection, and discard its buffered output."""
        self._enter(State.CLOSED)
        self.transport.abortConnection()

    def on_connection_lost(self) -> None:
        """Record that the transport has closed."""
        self._enter(State.CLOSED)


def _unwrap(transport: Any) -> Any:
    while isinstance(transport, ProtocolWrapper) and type(transport).write is ProtocolWrapper.write:
        transport = transport.transport
    return transport
