"""
Which part of the log each of the other members still needs, and how much may be kept for it.

The leader knows each member's position. A follower holds the log from the moment that a member disconnects,
because it may be the leader when that member returns.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from twistedetcd.raft.status import Status

PROGRESS_TIMEOUT_SECONDS = 30.0
"""A member that has taken neither entries nor a part of its snapshot for so long counts as absent."""
INSTALL_BYTES_PER_SECOND_MIN = 10 * 1024 * 1024
"""A member shows no progress while it verifies and installs a snapshot, so it gets time at this rate."""


class Hold(NamedTuple):
    """A member's claim on the entries after ``index``, as long as they do not exceed ``bytes_max``."""

    index: int  # type: ignore[assignment]  # hides tuple.index, as in Entry
    bytes_max: int
    member: int


@dataclass(slots=True)
class _Position:
    index: int
    """The member needs the entries after this one."""
    is_after_snapshot: bool = False
    """Whether ``index`` stands for a snapshot that the member has not confirmed yet."""
    makes_progress_until: float = -inf
    abandoned_index: int = -1


class LogHolds:
    """
    Tracks the positions of the other members.

    Args:
        now: Reads a monotonic clock.
        is_connected: Returns whether a member is connected.
        absent_bytes_max: The limit for a member that makes no progress. With 0, the log is held only for
            the receivers of snapshots.
        get_progressing_bytes_max: Returns the limit for a member that makes progress.
    """

    def __init__(
        self,
        now: Callable[[], float],
        is_connected: Callable[[int], bool],
        absent_bytes_max: int,
        get_progressing_bytes_max: Callable[[], int],
    ) -> None:
        self._now = now
        self._is_connected = is_connected
        self._absent_bytes_max = absent_bytes_max
        self._get_progressing_bytes_max = get_progressing_bytes_max
        self._positions: dict[int, _Position] = {}

    def begin_snapshot(self, member: int, index: int) -> None:
        """Hold the entries after the snapshot at ``index``, which is about to be sent to a member."""
        self._positions[member] = _Position(index, is_after_snapshot=True)
        self.record_snapshot_progress(member, 0)

    def record_snapshot_progress(self, member: int, unprocessed_bytes: int) -> None:
        """Record that a member's snapshot advances, and may next be busy with ``unprocessed_bytes``."""
        if (position := self._positions.get(member)) is not None:
            seconds = PROGRESS_TIMEOUT_SECONDS + unprocessed_bytes / INSTALL_BYTES_PER_SECOND_MIN
            position.makes_progress_until = self._now() + seconds

    def cancel_snapshot(self, member: int) -> None:
        """Release the entries after a snapshot that was not delivered; the next one will be newer."""
        if (position := self._positions.get(member)) is not None and position.is_after_snapshot:
            del self._positions[member]

    def abandon(self, hold: Hold) -> None:
        """Release a hold that has exceeded its limit."""
        self._positions[hold.member].abandoned_index = hold.index

    def update(self, status: Status, compacted_index: int) -> list[Hold]:
        """
        Return the holds that the log can still satisfy, oldest first.

        Args:
            status: Raft's status.
            compacted_index: The last entry that is gone.
        """
        now, holds = self._now(), []
        members = {member for group in status.configuration[:4] for member in group} - {status.id}
        self._positions = {member: self._positions[member] for member in members & self._positions.keys()}
        for member in members:
            position = self._update_position(member, status, compacted_index)
            if (
                position is None
                or position.index < compacted_index
                or position.index == position.abandoned_index
            ):
                continue
            if not self._is_connected(member):
                limit = now + PROGRESS_TIMEOUT_SECONDS
                position.makes_progress_until = min(position.makes_progress_until, limit)
            bytes_max = self._absent_bytes_max
            if now < position.makes_progress_until:
                bytes_max = max(bytes_max, self._get_progressing_bytes_max())
            holds.append(Hold(position.index, bytes_max, member))
        return sorted(holds)

    def _update_position(self, member: int, status: Status, compacted_index: int) -> _Position | None:
        position = self._positions.get(member)
        if not status.progress and self._is_connected(member):
            self._positions.pop(member, None)
            return None
        if position is None:
            if not self._absent_bytes_max:
                return None
            position = self._positions[member] = _Position(compacted_index)
        # A match of 0 means that this leader has not heard from the member yet.
        match = status.progress[member].match if status.progress else 0
        if match > position.index:
            deadline = self._now() + PROGRESS_TIMEOUT_SECONDS
            position.makes_progress_until = max(position.makes_progress_until, deadline)
            position.is_after_snapshot = False
        if match and not position.is_after_snapshot:
            position.index = match
            # Reaching the log's tail is not enough: its limit in bytes, or a burst, may cut the tail short.
            if not self._absent_bytes_max and match >= status.applied:
                del self._positions[member]
                return None
        return position
