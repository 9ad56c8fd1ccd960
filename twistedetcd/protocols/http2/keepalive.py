"""
Connection keepalive: ping rate enforcement, outgoing pings, and limits on age and idle time.

The rules match grpc-go's (gRFCs A8 and A9), which clients expect, except that a client without calls may ping
as often as one with calls.  Many clients ping an idle connection.  Callers pass the time in seconds.

As in etcd, a client port that uses TLS and also serves HTTP (without ``--listen-client-http-urls``) has no
minimum interval.  Only `PING_FLOOD_LIMIT` applies there.  The server's own pings detect a hung client,
whereas TCP keepalive detects only a dead machine.
"""

from dataclasses import dataclass
from enum import Enum
from math import inf

from twistedetcd.protocols.http2.floods import FloodRateLimit, TokenBuckets
from twistedetcd.protocols.http2.framing import ConnectionFaultError, ErrorCode

__all__ = ["PING_STRIKES_MAX", "ConnectionLifetime", "KeepaliveAction", "KeepalivePolicy", "PingStrikes"]

PING_STRIKES_MAX = 2  # early pings tolerated before the connection is closed
IDLE_PING_INTERVAL_SECONDS_MIN = 7200.0
"""Without calls, a client may always ping this often, as grpc-go allows, whatever the policy says."""
PING_INTERVAL_SECONDS_MIN = 1.0  # lower bound on the policy's ping interval
TOO_MANY_PINGS_REASON = "too_many_pings"  # gRPC clients reduce their ping rate on this GOAWAY reason
PING_FLOOD_LIMIT = FloodRateLimit("pings", 1000, 100)  # as for other frames that do no work; CVE-2019-9512
MAX_AGE_JITTER_FRACTION = 0.1  # jitter on the maximum age, so that clients do not all reconnect at once
_GOLDEN_RATIO = 0.618033988749895  # the fractional parts of its multiples are evenly distributed


@dataclass(frozen=True, slots=True)
class KeepalivePolicy:
    """
    The keepalive settings of a connection.

    Attributes:
        ping_min_seconds: Minimum ping interval allowed for a client; without calls, at most two hours.
        interval_seconds: Time without incoming data before a ping is sent.
        timeout_seconds: Time to wait for data after that ping before closing the connection.
        idle_seconds: Time without calls before the connection is drained.
        age_seconds: Age at which the connection is drained, with 10% jitter.
        age_grace_seconds: Time that calls may continue past that age before the connection is aborted.
    """

    ping_min_seconds: float = 300.0
    interval_seconds: float = 7200.0
    timeout_seconds: float = 20.0
    idle_seconds: float | None = None
    age_seconds: float | None = None
    age_grace_seconds: float | None = None


class PingStrikes:
    """
    Enforces a client's minimum ping interval.

    Sending a response resets the count, because Go clients ping after responses to estimate bandwidth.
    """

    def __init__(self, ping_min_seconds: float) -> None:
        self._min_ping_interval_seconds = ping_min_seconds
        self._last_ping_at: float | None = None
        self._early_ping_count = 0
        self._flood_buckets: TokenBuckets | None = None

    def limit_only_floods(self) -> None:
        """
        Replace the minimum interval with a rate limit that no keepalive reaches.

        This is for a TLS port that also serves HTTP.  etcd serves such a port with Go's HTTP server, which
        has no minimum interval, so its clients may have been configured to ping more often.
        """
        self._flood_buckets = TokenBuckets()

    def record_ping(self, now: float, has_calls: bool, sent_since_ping: bool) -> None:
        """
        Record a ping from the client.

        Args:
            now: The current time.
            has_calls: Whether any call is open.
            sent_since_ping: Whether HEADERS or DATA were sent since the last ping.

        Raises:
            ConnectionFaultError: More than `PING_STRIKES_MAX` pings arrived too early, or a flood.
        """
        last, self._last_ping_at = self._last_ping_at, now
        if sent_since_ping:
            self._early_ping_count = 0
            return
        if self._flood_buckets is not None:
            self._flood_buckets.spend_tokens(PING_FLOOD_LIMIT, now)
            return
        interval_min = self._min_ping_interval_seconds
        if not has_calls:
            interval_min = min(interval_min, IDLE_PING_INTERVAL_SECONDS_MIN)
        if last is not None and now - last < interval_min:
            self._early_ping_count += 1
            if self._early_ping_count > PING_STRIKES_MAX:
                raise ConnectionFaultError(ErrorCode.ENHANCE_YOUR_CALM, TOO_MANY_PINGS_REASON)


class KeepaliveAction(Enum):
    """The action that the keepalive policy requires."""

    KEEP_OPEN = "do nothing"
    PING = "send a keepalive ping"
    DRAIN = "refuse new calls and close after the last one"
    ABORT = "close immediately"


class ConnectionLifetime:
    """
    Decides when to ping, drain or abort one connection.

    Args:
        policy: The keepalive settings.
        now: The time at which the connection opened.
        number: The connection's sequence number, which determines its age jitter.

    Attributes:
        last_activity_at: The time of the peer's last activity, updated by the caller.
    """

    def __init__(self, policy: KeepalivePolicy, now: float, number: int = 0) -> None:
        self.last_activity_at = now
        self._keepalive_policy = policy
        self._ping_sent_at: float | None = None
        self._idle_since: float | None = now
        spread = 1 + MAX_AGE_JITTER_FRACTION * (2 * (number * _GOLDEN_RATIO % 1) - 1)
        self._max_age_deadline = inf if policy.age_seconds is None else now + policy.age_seconds * spread
        self._is_draining = False

    def check(self, now: float, has_calls: bool) -> KeepaliveAction:
        """Return the action that the caller must take now.  Call this periodically, or at `next_deadline`."""
        policy = self._keepalive_policy
        if self._ping_sent_at is not None:
            if self.last_activity_at >= self._ping_sent_at:
                self._ping_sent_at = None
            elif now - self._ping_sent_at >= policy.timeout_seconds:
                return KeepaliveAction.ABORT
        elif now - self.last_activity_at >= max(policy.interval_seconds, PING_INTERVAL_SECONDS_MIN):
            self._ping_sent_at = now
            return KeepaliveAction.PING
        if has_calls:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = now
        return self._check_age_and_idle_limits(now)

    @property
    def next_deadline(self) -> float:
        """The time at which `check` is next needed, if no data arrives and no call starts or ends."""
        policy = self._keepalive_policy
        if self._ping_sent_at is None:
            due = [self.last_activity_at + max(policy.interval_seconds, PING_INTERVAL_SECONDS_MIN)]
        else:
            due = [self._ping_sent_at + policy.timeout_seconds]
        if not self._is_draining:
            due.append(self._max_age_deadline)
        elif policy.age_grace_seconds is not None:
            due.append(self._max_age_deadline + policy.age_grace_seconds)
        if not self._is_draining and self._idle_since is not None and policy.idle_seconds is not None:
            due.append(self._idle_since + policy.idle_seconds)
        return min(due)

    def _check_age_and_idle_limits(self, now: float) -> KeepaliveAction:
        policy = self._keepalive_policy
        old = now >= self._max_age_deadline
        if self._is_draining:
            grace = policy.age_grace_seconds
            if old and grace is not None and now >= self._max_age_deadline + grace:
                return KeepaliveAction.ABORT
            return KeepaliveAction.KEEP_OPEN
        idle = (
            policy.idle_seconds is not None
            and self._idle_since is not None
            and now - self._idle_since >= policy.idle_seconds
        )
        if old or idle:
            self._is_draining = True
            return KeepaliveAction.DRAIN
        return KeepaliveAction.KEEP_OPEN
