"""Hashes the store in slices, for corruption checks and for clients."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from twistedetcd.errors import StoppedError
from twistedetcd.interfaces import Work
from twistedetcd.mvcc.store import Store
from twistedetcd.server.scheduler import Scheduler, start_work_lazily
from twistedetcd.util.statistics import Histogram

RUNNING_HASHES_MAX = 16
"""How many of the member's own hashes hold a backend read transaction. Further ones open it later."""


class StoreHasher:
    """
    Computes store hashes, and records how long they take.

    Attributes:
        duration_histogram: Duration of the hashes of the key-value history.
        state_duration_histogram: Duration of the hashes of all replicated state.
    """

    def __init__(self, scheduler: Scheduler, store: Store, now: Callable[[], float]) -> None:
        self._scheduler = scheduler
        self._store = store
        self._now = now
        self.duration_histogram = Histogram(0.01, 2, 15)
        self.state_duration_histogram = Histogram(0.01, 2, 15)
        self._hashes_in_flight = 0

    def hash(self, revision: int) -> Deferred[Any]:
        """
        Hash the store for a corruption check; fires with a `twistedetcd.mvcc.hash.KeyValueHash`.

        It is never refused for load, and does not wait for clients' reads.

        Raises:
            CompactedError: The revision was compacted.
            FutureRevisionError: The revision does not exist yet.
            StoppedError: The member is stopping.
        """
        if self._scheduler.stopped:
            raise StoppedError
        if self._hashes_in_flight < RUNNING_HASHES_MAX:
            hashing = self._store.hash(revision)
        else:
            hashing = start_work_lazily(lambda: self._store.hash(revision))
        self._hashes_in_flight += 1
        return self._scheduler.run(hashing, self, is_bulk=True).addBoth(self._on_hash_finished, self._now())

    def _on_hash_finished(self, result: Any, began: float) -> Any:
        self._hashes_in_flight -= 1
        self.duration_histogram.add(self._now() - began)
        return result

    def hash_in_slices(self, revision: int) -> Work[Any]:
        """Return the work of a hash that a client requested, to be scheduled with its other reads."""
        if self._scheduler.stopped:
            raise StoppedError
        began = self._now()
        result = yield from self._store.hash(revision)
        self.duration_histogram.add(self._now() - began)
        return result

    def hash_state_in_slices(self, hash_other_state: Callable[[int], Work[int]]) -> Work[int]:
        """Like `hash_in_slices`, but ``hash_other_state`` continues the checksum of the keys."""
        if self._scheduler.stopped:
            raise StoppedError
        began = self._now()
        keys = yield from self._store.hash(0)
        checksum = yield from hash_other_state(keys.hash)
        self.state_duration_histogram.add(self._now() - began)
        return checksum
