"""
The write window, which makes a burst wait before raft, where its senders can still be slowed down.

Behind raft, a queue can only drop. Suppose that clients send 150 MB through a follower whose link carries
6 MB/s. If it proposed everything at once, the writes of the first seven seconds would succeed, and the others
would time out, along with every small write behind them. So:

1. A member has a window of large writes proposed and unanswered: about what it applies in a second, between
   `WINDOW_BYTES_MIN` and `WINDOW_BYTES`. A larger write goes alone.
2. Small writes have a second window of that size, so that neither size can starve the other.
3. The other writes wait. Their calls stay unanswered, so flow control slows their connections.
4. The writes of one connection keep their order, whatever their size. Connections take turns.
5. A change of users or roles fails the writes that were proposed with the auth revision before it, and are
   applied after it. So no write has its turn while the member's own change is in flight. Such changes have a
   third lane, whose turn comes after the other windows are filled, so that they cannot starve the writes.
"""

from collections import deque
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, NamedTuple

from twistedetcd.apply.request import AUTH_CHANGE_KINDS
from twistedetcd.server.wait import ClientWaiter

if TYPE_CHECKING:
    from twistedetcd.server.consensus.writes import Write

WINDOW_BYTES = 12 * 1024 * 1024
"""A write through a follower takes two round trips, so at 50 ms this allows 125 MB/s."""
WINDOW_BYTES_MIN = 1024 * 1024
"""A leader's link of 1 MB/s carries three members' windows of this size in half the request timeout."""
SHRINK_FACTOR = 0.9
"""Applied ten times a second. The window grows by what is applied, so it settles at one second of writes."""
SMALL_WRITE_BYTES_MAX = 16 * 1024
"""Covers leases, locks and most Kubernetes objects. It takes 64 such writes to fill the smallest window."""
WAITING_BYTES_MAX = 256 * 1024 * 1024
"""Bounds the clients that flow control does not slow, such as in-process ones. It exceeds a port's budgets
for requests, so that gRPC clients are slowed down before any of them is refused."""
WAITING_WRITE_OVERHEAD_BYTES = 4096
"""What a waiting write counts beside its data, for its call and its parsed request."""


class _ByteCounts(NamedTuple):
    waiting_bytes: int
    applied_bytes: int


class WindowLane:
    """
    One class of writes, which has a window of its own.

    Attributes:
        proposed_bytes: The size of its proposed and unanswered writes.
    """

    def __init__(self) -> None:
        self.proposed_bytes = 0
        self._turns: deque[deque[Write]] = deque()
        """The waiting writes of each connection whose first one belongs to this lane."""

    def count(self, size: int) -> None:
        """Count a write that is proposed."""
        self.proposed_bytes += size

    def release(self, size: int) -> None:
        """Stop counting a write."""
        self.proposed_bytes -= size

    def next_write(self) -> Write | None:
        """Return the first write of the connection whose turn it is."""
        return self._turns[0][0] if self._turns else None

    def add_turn(self, writes: deque[Write]) -> None:
        """Give a connection's waiting writes the last turn."""
        self._turns.append(writes)

    def take_turn(self) -> deque[Write]:
        """Remove and return the waiting writes of the connection whose turn it is."""
        return self._turns.popleft()

    def take_all_turns(self) -> deque[deque[Write]]:
        """Remove and return the waiting writes of all connections, in the order of their turns."""
        turns, self._turns = self._turns, deque()
        return turns

    def fits(self, size: int, limit_bytes: int) -> bool:
        """Return whether a window of ``limit_bytes`` has space for a write."""
        return not self.proposed_bytes or self.proposed_bytes + size <= limit_bytes


class WriteWindow:
    """
    Counts a member's proposed writes, and holds those that wait for their turn.

    Attributes:
        small: The lane of the writes of up to `SMALL_WRITE_BYTES_MAX`.
        large: The lane of the larger ones.
        auth_changes: The lane of the changes of users or roles, whatever their size.
        limit_bytes: The present size of the window of each lane.
        applied_bytes: The total size of the member's own writes that were applied.
        waiting_count: How many writes wait.
    """

    def __init__(self) -> None:
        self.bytes_max = WINDOW_BYTES
        self.small = WindowLane()
        self.large = WindowLane()
        self.auth_changes = WindowLane()
        self._lanes = self.small, self.large, self.auth_changes
        self.applied_bytes = self._applied_bytes_at_resize = 0
        self.waiting_count = self._waiting_bytes = 0
        self._bytes_when_full: _ByteCounts | None = None
        """The waiting and the applied bytes when `check_waiting_limit` first saw that limit reached."""
        self._writes_by_connection: dict[Hashable, deque[Write]] = {}

    @property
    def proposed_bytes(self) -> int:
        """The size of the writes that any lane counts."""
        return sum(lane.proposed_bytes for lane in self._lanes)

    @property
    def bytes_max(self) -> int:
        """The largest size of each window. Setting it lets the window start small again."""
        return self._bytes_max

    @bytes_max.setter
    def bytes_max(self, bytes_max: int) -> None:
        self._bytes_max, self.limit_bytes = bytes_max, min(bytes_max, WINDOW_BYTES_MIN)

    def resize(self, factor: float = 1.0) -> None:
        """Scale the window, and add what was applied since the last call."""
        size = int(self.limit_bytes * factor) + self.applied_bytes - self._applied_bytes_at_resize
        self.limit_bytes = min(self._bytes_max, max(WINDOW_BYTES_MIN, size))
        self._applied_bytes_at_resize = self.applied_bytes

    def check_waiting_limit(self) -> None:
        """Update `is_full`. Call it between turns: a caller already has the memory of one turn's writes."""
        if self._waiting_bytes < WAITING_BYTES_MAX:
            self._bytes_when_full = None
        elif self._bytes_when_full is None:
            self._bytes_when_full = _ByteCounts(self._waiting_bytes, self.applied_bytes)

    @property
    def is_full(self) -> bool:
        """Whether a further write that would have to wait is refused."""
        if self._bytes_when_full is None:
            return False
        waiting_bytes = self._bytes_when_full.waiting_bytes
        if self.applied_bytes > self._bytes_when_full.applied_bytes:
            # A pool of workers that began above the limit only replaces its answered writes. They arrive
            # before the window is refilled, and a second window allows for their different sizes.
            waiting_bytes += 2 * self._bytes_max
        return self._waiting_bytes >= waiting_bytes

    def lane_for(self, kind: str, size: int) -> WindowLane:
        if kind in AUTH_CHANGE_KINDS:
            return self.auth_changes
        return self.large if size > SMALL_WRITE_BYTES_MAX else self.small

    def record_applied(self, lane: WindowLane | None, size: int) -> None:
        """Record that one of the member's own writes was applied, and release it from its lane, if any."""
        self.applied_bytes += size
        if lane is not None:
            lane.release(size)

    def must_wait(self, lane: WindowLane, size: int, waiter: ClientWaiter | None) -> bool:
        """Return whether a write that arrives now has to wait for its turn."""
        return lane.next_write() is not None or not self.may_skip_turns(lane, size, waiter)

    def may_skip_turns(self, lane: WindowLane, size: int, waiter: ClientWaiter | None) -> bool:
        """Return whether a write fits, and would overtake no earlier write of its own connection."""
        return lane.fits(size, self.limit_bytes) and _connection_of(waiter) not in self._writes_by_connection

    def add(self, write: Write) -> None:
        """Let a write wait behind the others of its connection."""
        connection = _connection_of(write.call)
        writes = self._writes_by_connection.setdefault(connection, deque())
        writes.append(write)
        self.waiting_count += 1
        self._waiting_bytes += len(write.data) + WAITING_WRITE_OVERHEAD_BYTES
        if len(writes) == 1:
            self._queue_for_turn(connection)

    def peek(self, *lanes: WindowLane) -> Write | None:
        """Return a write whose turn has come, from the first of ``lanes`` that has one."""
        for lane in lanes:
            write = lane.next_write()
            if write is not None and lane.fits(len(write.data), self.limit_bytes):
                return write
        return None

    def pop(self, write: Write) -> None:
        """Remove the write that `peek` has returned, and give the next connection its turn."""
        self._lane_of(write).take_turn().popleft()
        self._uncount(write)
        self._queue_for_turn(_connection_of(write.call))

    def remove_if(self, is_unwanted: Callable[[Write], bool]) -> list[Write]:
        """Remove and return the waiting writes that match."""
        removed: list[Write] = []
        connections = [
            _connection_of(writes[0].call) for lane in self._lanes for writes in lane.take_all_turns()
        ]
        for connection in connections:
            kept: deque[Write] = deque()
            for write in self._writes_by_connection[connection]:
                (removed if is_unwanted(write) else kept).append(write)
            self._writes_by_connection[connection] = kept
            self._queue_for_turn(connection)
        for write in removed:
            self._uncount(write)
        return removed

    def _queue_for_turn(self, connection: Hashable) -> None:
        if writes := self._writes_by_connection[connection]:
            self._lane_of(writes[0]).add_turn(writes)
        else:
            del self._writes_by_connection[connection]

    def _lane_of(self, write: Write) -> WindowLane:
        return self.lane_for(write.request.kind, len(write.data))

    def _uncount(self, write: Write) -> None:
        self.waiting_count -= 1
        self._waiting_bytes -= len(write.data) + WAITING_WRITE_OVERHEAD_BYTES


def _connection_of(waiter: ClientWaiter | None) -> Hashable:
    """Return the connection of a client's call. Waiters that are not calls share ``None``."""
    return None if waiter is None else waiter.connection
