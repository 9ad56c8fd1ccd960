"""
Shortens a starting member's first election timeout to two ticks, like etcd's ``adjustTicks``.

This requires two connected peers: with fewer, the member cannot distinguish a missing leader
from its own isolation.
"""

from collections.abc import Callable

from twisted.internet.interfaces import IReactorTime

from twistedetcd.util.timer import Timer

PEER_POLL_INTERVAL_SECONDS = 0.05
"""Interval between checks for connected peers."""
PEER_WAIT_TIMEOUT_SECONDS = 5.0
"""Time after which the checks for connected peers stop."""


class ElectionTickAdvancer:
    """Shortens the first election timeout once two peers are connected, unless a leader is already known."""

    def __init__(
        self,
        clock: IReactorTime,
        count_connected_peers: Callable[[], int],
        has_leader: Callable[[], bool],
        advance_election_ticks: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._count_connected_peers = count_connected_peers
        self._has_leader = has_leader
        self._advance_election_ticks = advance_election_ticks
        self._peer_wait_deadline = 0.0
        self._peer_poll_timer = Timer(clock)

    def start(self) -> None:
        """Start polling for connected peers."""
        self._peer_wait_deadline = self._clock.seconds() + PEER_WAIT_TIMEOUT_SECONDS
        self._peer_poll_timer.start(PEER_POLL_INTERVAL_SECONDS, self._poll_connected_peers)

    def stop(self) -> None:
        """Stop polling for connected peers."""
        self._peer_poll_timer.stop()

    def _poll_connected_peers(self) -> None:
        if self._has_leader() or self._clock.seconds() > self._peer_wait_deadline:
            return
        if self._count_connected_peers() > 1:
            self._advance_election_ticks()
        else:
            self._peer_poll_timer.start(PEER_POLL_INTERVAL_SECONDS, self._poll_connected_peers)
