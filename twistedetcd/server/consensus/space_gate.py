"""
Decides whether the store has space for a write.

With ``--quota-auto-compact``, a write that does not fit waits until a compaction has made space. Otherwise,
and once no remedy is left, it is refused.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from twistedetcd.apply.costs import quota_cost_bytes
from twistedetcd.apply.request import Request
from twistedetcd.server.storage.quota import Quota


class _Candidate(Protocol):
    @property
    def request(self) -> Request: ...

    def is_cancelled(self) -> bool: ...


class SpaceWait(NamedTuple):
    """The state in which a write has its turn, but must wait until a compaction frees space in the store."""

    needed_bytes: int
    """The estimated size of that write."""


class SpaceGate:
    """
    Applies the quota to the writes of this member's clients.

    Args:
        quota: Knows the free space.
        is_catching_up: Returns whether the member may lack committed entries, so that its size is stale.

    Attributes:
        wait: Set while the next write waits for space.
    """

    def __init__(self, quota: Quota, is_catching_up: Callable[[], bool]) -> None:
        self.quota = quota
        self.is_catching_up = is_catching_up
        self.wait: SpaceWait | None = None

    def check(self, request: Request, size: int) -> None:
        """Raise `EtcdError` if a request whose entry has this size is too large, or is refused for space."""
        if size > self.quota.entry_bytes_max:
            self.quota.check(request.kind, request.message, size, self.is_catching_up)

    def must_wait(self, request: Request, size: int) -> bool:
        """Return whether a request whose entry has this size has to wait for space."""
        return size > self.quota.entry_bytes_max and self.quota.must_wait(_cost_bytes(request))

    def admit[CandidateT: _Candidate](self, writes: Iterable[CandidateT]) -> Iterator[CandidateT]:
        """Yield writes for as long as they fit together. The first that does not begins a `SpaceWait`."""
        earlier_wait, self.wait, admitted_bytes = self.wait, None, 0
        for write in writes:
            cost_bytes = 0 if write.is_cancelled() else _cost_bytes(write.request)
            admitted_bytes += cost_bytes
            if cost_bytes and self.quota.must_wait(admitted_bytes):
                self.wait = SpaceWait(cost_bytes)
                if earlier_wait is None:
                    self.quota.request_space()
                return
            yield write

    def end_wait(self) -> None:
        """Record that no write waits any longer."""
        self.wait = None


def _cost_bytes(request: Request) -> int:
    return quota_cost_bytes(request.kind, request.message)
