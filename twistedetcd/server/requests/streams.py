"""Registry of open streaming RPCs, so that the member can close them."""

from collections.abc import Callable
from typing import Any, NamedTuple

from twisted.internet.interfaces import IReactorTime

from twistedetcd.errors import EtcdError, NoLeaderError
from twistedetcd.util.timer import Timer

LEADERLESS_CHECKS_MAX = 3  # consecutive checks without a leader before require-leader streams are closed

StreamCloser = Callable[[EtcdError], Any]
"""Closes a stream, sending the error to its client."""


class _Stream(NamedTuple):
    kind: str
    blocks_drain: Callable[[], bool]


class StreamRegistry:
    """Tracks open streams, and closes them at shutdown or when a required leader is missing."""

    def __init__(
        self, clock: IReactorTime, has_leader: Callable[[], bool], leader_check_interval_seconds: float
    ) -> None:
        self.has_leader = has_leader
        self._leader_check_interval_seconds = leader_check_interval_seconds
        self._streams: dict[StreamCloser, _Stream] = {}
        self._streams_requiring_leader: dict[StreamCloser, None] = {}
        self._leaderless_check_count = 0
        self._leader_check_timer = Timer(clock)

    def add(
        self,
        end: StreamCloser,
        kind: str,
        needs_leader: bool,
        blocks_drain: Callable[[], bool] = lambda: False,
    ) -> None:
        """
        Register a stream.

        Args:
            end: Closes the stream, and identifies it.
            kind: What `count` counts it as.
            needs_leader: Whether a lost leader closes it.
            blocks_drain: Returns whether it could now keep a client's connection open indefinitely.
        """
        self._streams[end] = _Stream(kind, blocks_drain)
        if needs_leader:
            self._streams_requiring_leader[end] = None
            if not self._leader_check_timer.is_pending:
                self._leaderless_check_count = 0
                self._schedule_leader_check()

    def remove(self, end: StreamCloser) -> None:
        """Unregister a stream, if it is registered."""
        self._streams.pop(end, None)
        self._streams_requiring_leader.pop(end, None)
        if not self._streams_requiring_leader:
            self._leader_check_timer.stop()

    def count(self, kind: str) -> int:
        """Return the number of open streams of a kind."""
        return sum(stream.kind == kind for stream in self._streams.values())

    def _schedule_leader_check(self) -> None:
        # Not aligned with other jobs: the checks are counted, and an early one would cut an election short.
        self._leader_check_timer.start(self._leader_check_interval_seconds, self._close_streams_if_leaderless)

    def _close_streams_if_leaderless(self) -> None:
        self._schedule_leader_check()
        self._leaderless_check_count = 0 if self.has_leader() else self._leaderless_check_count + 1
        if self._leaderless_check_count >= LEADERLESS_CHECKS_MAX:
            for end in list(self._streams_requiring_leader):
                self._close_stream(end, NoLeaderError())

    def drain(self, error: EtcdError) -> None:
        """Close the streams that a graceful stop cannot wait for, with ``error``."""
        for end, stream in list(self._streams.items()):
            if stream.blocks_drain():
                self._close_stream(end, error)

    def close_all(self, error: EtcdError) -> None:
        """Close every stream with ``error``."""
        for end in list(self._streams):
            self._close_stream(end, error)

    def _close_stream(self, end: StreamCloser, error: EtcdError) -> None:
        self.remove(end)
        end(error)
