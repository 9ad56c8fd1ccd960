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
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from typing import NamedTuple

from twistedetcd.apply.request import Request
from twistedetcd.server.wait import Waiter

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


class Proposal(NamedTuple):
    """A write request in flight."""

    data: bytes
    """The entry's data. Holding it keeps other objects from reusing its identity."""
    request: Request
    waiter: Waiter | None
    deadline: float


class WriteWindow:
    """
    Counts a member's proposed writes, and holds those that wait for their turn.

    Attributes:
        limit_bytes: The present size of each of the two windows.
        proposed_bytes: The size of the proposed and unanswered writes: the small ones, then the large ones.
            `Proposals` updates it and ``applied_bytes`` directly, to save two calls per write.
        applied_bytes: The total size of the member's own writes that were applied.
        waiting_count: How many writes wait.
    """

    def __init__(self) -> None:
        self.bytes_max = WINDOW_BYTES
        self.proposed_bytes = [0, 0]
        self.applied_bytes = self._applied_bytes_at_resize = 0
        self.waiting_count = self._waiting_bytes = 0
        self._bytes_when_full: tuple[int, int] | None = None
        """The waiting and the applied bytes when `check_waiting_limit` first saw that limit reached."""
        self._writes_by_connection: dict[Hashable, deque[Proposal]] = {}
        self._turns: tuple[deque[Hashable], deque[Hashable]] = deque(), deque()
        """The connections whose first waiting write is small, and those whose first is large."""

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
            self._bytes_when_full = self._waiting_bytes, self.applied_bytes

    @property
    def is_full(self) -> bool:
        """Whether a further write that would have to wait is refused."""
        if self._bytes_when_full is None:
            return False
        waiting_bytes, applied_bytes = self._bytes_when_full
        if self.applied_bytes > applied_bytes:
            # A pool of workers that began above the limit only replaces its answered writes. They arrive
            # before the window is refilled, and a second window allows for their different sizes.
            waiting_bytes += 2 * self._bytes_max
        return self._waiting_bytes >= waiting_bytes

    def must_wait(self, size: int, waiter: Waiter | None) -> bool:
        """Return whether a write that arrives now has to wait for its turn."""
        is_line_empty = not self._turns[size > SMALL_WRITE_BYTES_MAX]
        return not (is_line_empty and self.fits(size)) or self.would_overtake_own_connection(waiter)

    def would_overtake_own_connection(self, waiter: Waiter | None) -> bool:
        """Return whether an earlier write of this call's connection is waiting."""
        return self.waiting_count > 0 and _connection_of(waiter) in self._writes_by_connection

    def fits(self, size: int) -> bool:
        """Return whether the window has space for a write."""
        proposed_bytes = self.proposed_bytes[size > SMALL_WRITE_BYTES_MAX]
        return not proposed_bytes or proposed_bytes + size <= self.limit_bytes

    def add(self, write: Proposal) -> None:
        """Let a write wait behind the others of its connection."""
        connection = _connection_of(write.waiter)
        writes = self._writes_by_connection.setdefault(connection, deque())
        writes.append(write)
        self.waiting_count += 1
        self._waiting_bytes += len(write.data) + WAITING_WRITE_OVERHEAD_BYTES
        if len(writes) == 1:
            self._queue_for_turn(connection)

    def peek(self) -> Proposal | None:
        """Return a write whose turn has come, if there is one."""
        # Large ones first: if one waits for space in the store, small ones must not keep taking that space.
        for connections in reversed(self._turns):
            if connections and self.fits(len((write := self._writes_by_connection[connections[0]][0]).data)):
                return write
        return None

    def pop(self, write: Proposal) -> None:
        """Remove the write that `peek` has returned, and give the next connection its turn."""
        connection = self._turns[len(write.data) > SMALL_WRITE_BYTES_MAX].popleft()
        self._writes_by_connection[connection].popleft()
        self._uncount(write)
        self._queue_for_turn(connection)

    def remove_if(self, is_unwanted: Callable[[Proposal], bool]) -> list[Proposal]:
        """Remove and return the waiting writes that match."""
        removed: list[Proposal] = []
        connections = [*self._turns[0], *self._turns[1]]
        self._turns = deque(), deque()
        for connection in connections:
            kept: deque[Proposal] = deque()
            for write in self._writes_by_connection[connection]:
                (removed if is_unwanted(write) else kept).append(write)
            self._writes_by_connection[connection] = kept
            self._queue_for_turn(connection)
        for write in removed:
            self._uncount(write)
        return removed

    def _queue_for_turn(self, connection: Hashable) -> None:
        if writes := self._writes_by_connection[connection]:
            self._turns[len(writes[0].data) > SMALL_WRITE_BYTES_MAX].append(connection)
        else:
            del self._writes_by_connection[connection]

    def _uncount(self, write: Proposal) -> None:
        self.waiting_count -= 1
        self._waiting_bytes -= len(write.data) + WAITING_WRITE_OVERHEAD_BYTES


def _connection_of(waiter: Waiter | None) -> Hashable:
    """Return the connection of a client's call. Waiters that are not calls share ``None``."""
    return getattr(waiter, "connection", None)
