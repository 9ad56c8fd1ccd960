"""
The states of a client's connection, without I/O.

========= =========================== =====================================================================
State     New calls                   How the state ends
========= =========================== =====================================================================
Healthy   All                         A timeout, or a cancellation during silence, sends a ping: suspect
Suspect   If no connection is healthy After 6 s: closed if a timeout sent the ping, and otherwise suspended
Suspended None; a spare is dialed     After 10 s: closed
Draining  None                        With its last call: closed
========= =========================== =====================================================================

Any input makes a suspect or suspended connection healthy.  The two times are the default timeout and interval
of the keepalive.  Silence closes a draining connection as soon as it would close any other.  A suspended
connection without calls is closed at once if a write has taken another connection during its silence.

A frozen server keeps its connections open, and a firewall drops them without notice, so only a ping can tell
a slow call from a dead connection.  A cancellation is weaker evidence than a timeout: a lease gives up a
renewal within seconds, and the ping may wait behind another call's upload.  So silence after a cancellation
first only suspends the connection.  If the connection is dead, the next renewal takes the spare in time.  If
the connection has only stalled, its calls and watches survive, and the spare is closed once it has no calls.
"""

from enum import Enum, auto
from math import inf

from twistedetcd.protocols.http2.keepalive import PING_STRIKES_MAX, KeepalivePolicy

PING_INTERVAL_SECONDS_MIN = 10.0
"""Minimum keepalive ping interval, as in grpc-go.  etcd disconnects clients that ping too often."""
EARLY_PING_SECONDS = PING_INTERVAL_SECONDS_MIN
"""A ping this soon after another is early.  A server may allow only `PING_STRIKES_MAX` per response."""
PROBE_INTERVAL_SECONDS_MIN = 5.0
"""
Minimum time between two liveness pings, unless a response arrives between them.

The connection may be dropped just after a ping was answered.  With a longer interval, a lease of 20 s would
then expire before the client noticed.  With a shorter interval, the client would use up the early pings that
a server allows between two renewals of that lease.
"""
SILENCE_SECONDS_MIN = 0.25
"""
A server that has sent nothing this long after a request is pinged if the application cancels an RPC.

This is less than any lease waits for a renewal, and more than a round trip within a continent.
"""


class ConnectionState(Enum):
    """A row of the table in this module's docstring, or the final state ``CLOSED``."""

    HEALTHY = auto()
    SUSPECT = auto()
    SUSPENDED = auto()
    DRAINING = auto()
    CLOSED = auto()


class ConnectionHealth:
    """
    The state of one connection.  Its owner reports each event, with the time in seconds.

    Args:
        keepalive: Sets the two times in this module's table.  A connection with an unanswered ping is suspect
            for the policy's timeout.  It may then be suspended, without new calls, for the policy's interval.

    Attributes:
        state: The current state.
        deadline: When `on_deadline` is due; ``None`` unless a liveness ping is unanswered.
    """

    def __init__(self, keepalive: KeepalivePolicy) -> None:
        self.state = ConnectionState.HEALTHY
        self.deadline: float | None = None
        self._keepalive = keepalive
        self._state_at_deadline = ConnectionState.CLOSED
        self._silent_since = inf
        """When the first request after the server's last input was sent."""
        self._next_probe_at = -inf
        self._last_ping_at = -inf
        self._early_ping_count = 0
        """The early pings since the last response.  After too many, the server closes the connection."""

    @property
    def accepts_calls(self) -> bool:
        """Whether a new call may start."""
        return self.state is ConnectionState.HEALTHY or self.state is ConnectionState.SUSPECT

    def on_request(self, now: float) -> None:
        """Record that a request was sent."""
        self._silent_since = min(self._silent_since, now)

    def on_input(self, has_response: bool) -> None:
        """
        Record that the server has sent something.

        Args:
            has_response: Whether it sent headers or data.  Only those make a gRPC server forget our pings.
                The reset with which etcd ends a call at its deadline does not.
        """
        self._silent_since = inf
        if self.deadline is not None:
            self.deadline = None
            self._enter_unless_draining(ConnectionState.HEALTHY)
        if has_response:
            self._next_probe_at = self._last_ping_at = -inf
            self._early_ping_count = 0

    def on_timeout(self, now: float) -> bool:
        """Record that a call has timed out, and return whether to send a ping."""
        return self._probe(now, ConnectionState.CLOSED)

    def on_cancellation(self, now: float) -> bool:
        """Record that a call was cancelled, and return whether to send a ping."""
        return now - self._silent_since >= SILENCE_SECONDS_MIN and self._probe(now, ConnectionState.SUSPENDED)

    def on_ping(self, now: float) -> None:
        """Record that a ping was sent, for any reason."""
        if now - self._last_ping_at < EARLY_PING_SECONDS:
            self._early_ping_count += 1
        self._last_ping_at = now

    def on_deadline(self, now: float) -> None:
        """Record that `deadline` has passed without input."""
        if self._state_at_deadline is ConnectionState.CLOSED:
            self.on_closed()
            return
        self._enter_unless_draining(ConnectionState.SUSPENDED)
        self.deadline = now + self._keepalive.interval_seconds
        self._state_at_deadline = ConnectionState.CLOSED

    def on_retired(self) -> None:
        """Record that either side wants no more calls on this connection."""
        if self.state is not ConnectionState.CLOSED:
            self.state = ConnectionState.DRAINING

    def on_closed(self) -> None:
        self.state = ConnectionState.CLOSED
        self.deadline = None

    def _probe(self, now: float, state_at_deadline: ConnectionState) -> bool:
        if self.state is ConnectionState.CLOSED or now < self._next_probe_at:
            return False
        if self._early_ping_count >= PING_STRIKES_MAX and now - self._last_ping_at < EARLY_PING_SECONDS:
            return False
        self._next_probe_at = now + PROBE_INTERVAL_SECONDS_MIN
        if self.deadline is None:  # A further ping must not extend the deadline.
            self._enter_unless_draining(ConnectionState.SUSPECT)
            self.deadline = now + self._keepalive.timeout_seconds
            self._state_at_deadline = state_at_deadline
        return True

    def _enter_unless_draining(self, state: ConnectionState) -> None:
        if self.state is not ConnectionState.DRAINING:
            self.state = state
