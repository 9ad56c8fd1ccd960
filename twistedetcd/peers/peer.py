"""The state of one peer in a transport: its connections, whether it is connected, and its statistics."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from itertools import accumulate
from math import inf

from twistedetcd.interfaces import PeerStatistics
from twistedetcd.peers.connection import PeerConnection
from twistedetcd.peers.dialing import Line
from twistedetcd.peers.frames import Lane

ROUND_TRIPS = (*(0.0001 * 2**number for number in range(16)), inf)
"""Upper bounds, in seconds, of the round-trip time histogram's buckets; the same as etcd's."""
REPORT_SECONDS = 1.0
"""Minimum interval between reports that a peer is unreachable."""
TWIN_TIMES, TWIN_SECONDS = 10, 20.0
"""
A peer that replaces its open connection this often within this period is taken to be two processes with the
same member ID, as happens when a copy of a data directory is started.
"""


class Peer:
    """
    The connections and statistics of one remote member.

    Args:
        member: The member ID.
        urls: The member's peer URLs.
        lines: The outbound connections, indexed by `Lane`.

    Attributes:
        connected_since: When the peer became active (connected on every `Lane`); ``None`` while inactive.
    """

    def __init__(self, member: int, urls: tuple[str, ...], lines: Sequence[Line]) -> None:
        self.member = member
        self.urls = urls
        self.lines = list(lines)
        self._replacements: dict[int, Line] = {}
        """Connections to updated URLs; each replaces the old one on connecting, or when that is lost."""
        self.connected_since: float | None = None
        self._reported_at = -inf
        self._sent_bytes = self._received_bytes = self._sent_failures = 0
        self._disconnections = self._received_failures = 0
        self._duplicate_times: deque[float] = deque(maxlen=TWIN_TIMES)
        self._round_trip_seconds = 0.0
        self._round_trips = [0] * len(ROUND_TRIPS)

    @property
    def all_lines(self) -> list[Line]:
        """All outbound connections, including both old and new ones during a URL change."""
        return [*self.lines, *self._replacements.values()]

    def stop(self) -> None:
        """Close all outbound connections and stop reconnecting."""
        for line in self.all_lines:
            line.stop()

    def move(self, urls: tuple[str, ...], lines: Sequence[Line]) -> None:
        """Update the peer's URLs, keeping the old connections until the new ones are open."""
        for line in self._replacements.values():
            line.stop()
        self.urls = urls
        self._replacements = dict(enumerate(lines))

    def look(self, now: float, accepted: Sequence[bool]) -> bool:
        """
        Update `connected_since` after a connection was opened or lost.

        Args:
            now: The current time.
            accepted: Whether an inbound connection from the peer is open, indexed by `Lane`.

        Returns:
            Whether the peer changed between active and inactive.
        """
        was = self.connected_since is not None
        here = all(line.connected or way for line, way in zip(self.lines, accepted, strict=True))
        if was is here:
            return False
        self.connected_since = now if here else None
        self._disconnections += was
        return True

    def connected(self, line: Line) -> None:
        """Switch to a newly opened connection if it was dialed for a URL change."""
        for lane in [lane for lane, one in self._replacements.items() if one is line]:
            self._replace(lane)

    def disconnected(self, line: Line) -> None:
        """Replace a lost connection with the one to the peer's new URLs, if a URL change is pending."""
        for lane in [
            lane for lane, one in enumerate(self.lines) if one is line and lane in self._replacements
        ]:
            self._replace(lane)

    def _replace(self, lane: int) -> None:
        self.lines[lane].stop()
        self.lines[lane] = self._replacements.pop(lane)

    def send(self, lane: Lane, frames: Sequence[bytes], accepted: PeerConnection | None) -> bool:
        """
        Send frames to the peer; return false if any were dropped.

        Args:
            lane: The traffic class of the frames.
            frames: The encoded frames, in order.
            accepted: The inbound connection, used while the outbound one is not open.
        """
        self._sent_bytes += sum(map(len, frames))
        line = self.lines[lane]
        sent = (line if accepted is None or line.connected else accepted).send(frames)
        self._sent_failures += not sent
        return sent

    def to_be_reported(self, now: float) -> bool:
        """Return whether the rate limit allows reporting the peer as unreachable; if so, count the report."""
        if now - self._reported_at < REPORT_SECONDS:
            return False
        self._reported_at = now
        return True

    def has_twin(self, now: float) -> bool:
        """Record a duplicate connection; return whether two processes appear to share the member ID."""
        self._duplicate_times.append(now)
        return len(self._duplicate_times) == TWIN_TIMES and now - self._duplicate_times[0] < TWIN_SECONDS

    def heard(self, received_bytes: int) -> None:
        """Count received bytes."""
        self._received_bytes += received_bytes

    def broke_off(self) -> None:
        """Count a receive failure: a truncated or invalid frame."""
        self._received_failures += 1

    def measured(self, seconds: float) -> None:
        """Add a round-trip time to the peer's histogram."""
        self._round_trip_seconds += seconds
        self._round_trips[bisect_left(ROUND_TRIPS, seconds)] += 1

    def statistics(self) -> PeerStatistics:
        """Return this peer's traffic counters and round-trip times."""
        return PeerStatistics(
            self.connected_since is not None,
            self._sent_bytes,
            self._received_bytes,
            self._sent_failures,
            list(zip(ROUND_TRIPS, accumulate(self._round_trips), strict=True)),
            self._round_trip_seconds,
            self._disconnections,
            self._received_failures,
        )
