"""Logs that a peer's connections open and close, with etcd's messages but without repeating them."""

from twistedetcd.peers.native.connection import PEER_READ_TIMEOUT_SECONDS
from twistedetcd.util.log_events import log_event, routine
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger

RECOVERED_AFTER_SECONDS = PEER_READ_TIMEOUT_SECONDS
"""A peer that was active for longer has shown that its connections work, so losing it is a new outage."""


class ConnectionLog:
    """
    The log lines about one peer's connections.

    Its four connections usually close together, which is one event. If they keep closing right after they
    have opened, that is one condition, which is logged rarely. Each logged loss is followed by its recovery.
    """

    def __init__(self, log: Logger, limiter: LogLimiter, member: int) -> None:
        self._log = log
        self._limiter = limiter
        self._peer_id = f"{member:x}"
        self._connections_source = f"connections of {member:x}"
        self._activity_source = f"activity of {member:x}"
        self._is_logged_as_connected = False
        self._is_logged_as_active = False

    def on_connected(self) -> None:
        """Report that a connection has opened."""
        if not self._is_logged_as_connected:
            self._is_logged_as_connected = True
            message = "established TCP streaming connection with remote peer"
            log_event(self._log.info, message, remote_peer_id=self._peer_id)

    def on_disconnected(self, error: str) -> None:
        """Report that a connection has closed."""
        if self._limiter.should_log(self._connections_source, "lost"):
            self._is_logged_as_connected = False
            message = "lost TCP streaming connection with remote peer"
            log_event(routine(self._log.warn), message, remote_peer_id=self._peer_id, error=error)

    def on_active(self) -> None:
        """Report that the peer has become active."""
        if not self._is_logged_as_active:
            self._is_logged_as_active = True
            self._limiter.forget(self._connections_source)
            log_event(self._log.info, "peer became active", peer_id=self._peer_id)

    def on_inactive(self, error: str, active_seconds: float) -> None:
        """Report that the peer has become inactive, after it was active for that long."""
        if active_seconds > RECOVERED_AFTER_SECONDS:
            self._limiter.forget(self._activity_source)
        elif not self._limiter.should_log(self._activity_source, "inactive"):
            return
        self._is_logged_as_connected = self._is_logged_as_active = False
        message = "peer became inactive (message send to peer failed)"
        log_event(routine(self._log.warn), message, peer_id=self._peer_id, error=error)
