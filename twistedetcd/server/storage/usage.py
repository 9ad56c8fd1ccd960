"""How much of the quota is live data, and how much is history."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import EtcdError
from twistedetcd.mvcc.sizes import RecordSizes
from twistedetcd.server.member import MemberState, StorageComponents

ESTIMATED_QUOTA_SHARE_MIN = 0.7
"""A store that uses less of its quota is not measured."""
MEASUREMENT_PAUSE_SECONDS_MIN, MEASUREMENT_PAUSE_SECONDS_MAX = 5.0, 45.0
PAUSE_PER_MEASUREMENT_TIME = 20
BACKEND_OVERHEAD_MAX = 4.0
"""Stored bytes per byte of a record. The rest of a larger store is something else, such as leases."""


class QuotaUsage(NamedTuple):
    """A member's quota, and the two parts of its size in use."""

    quota_bytes: int
    live_bytes: int
    history_bytes: int


class Measurement(NamedTuple):
    """The sizes of the records, and the state of the store in which they were measured."""

    records: RecordSizes
    used_bytes: int
    revision: int
    compact_revision: int
    compacted_count: int

    @property
    def record_bytes(self) -> int:
        """The size of all records."""
        return self.records.live_bytes + self.records.history_bytes

    @property
    def overhead(self) -> float:
        """Stored bytes per byte of a record."""
        return min(BACKEND_OVERHEAD_MAX, max(1, self.used_bytes) / max(1, self.record_bytes))

    @property
    def history_bytes(self) -> int:
        """The stored size of the history."""
        return int(self.records.history_bytes * self.overhead)


class UsageEstimator:
    """Measures the store in the background, on demand and at a limited rate."""

    _log = Logger()

    def __init__(self, now: Callable[[], float], state: MemberState, storage: StorageComponents) -> None:
        self._now = now
        self._store, self._write_buffer = state.store, state.pending
        self._storage = storage
        self._lock = DeferredLock()
        self._latest: Measurement | None = None
        self._pause_ends_at = -inf

    def estimate(self) -> QuotaUsage | None:
        """
        Return the latest estimate at once, and start a new measurement if one is due.

        Returns:
            ``None`` without a quota, below `ESTIMATED_QUOTA_SHARE_MIN` of it, or before the first result.
        """
        quota_bytes, used_bytes = self._storage.quota.bytes_max, self._write_buffer.size_in_use_bytes()
        if quota_bytes is None or used_bytes < ESTIMATED_QUOTA_SHARE_MIN * quota_bytes:
            self._latest = None
            return None
        if not self._lock.locked:
            self.measure().addErrback(self._on_measurement_failed)
        if self._latest is None:
            return None
        # What was written since then counts as history until the next measurement.
        live_bytes = min(used_bytes, self._latest.used_bytes - self._latest.history_bytes)
        return QuotaUsage(quota_bytes, live_bytes, used_bytes - live_bytes)

    def measure(self, is_urgent: bool = False) -> Deferred[Measurement]:
        """
        Measure the store if it has changed. Unless ``is_urgent``, a recent result is returned instead.

        Raises:
            EtcdError: The member is stopping, or a snapshot has replaced the store.
        """
        return self._lock.run(lambda: Deferred.fromCoroutine(self._measure(is_urgent)))

    async def _measure(self, is_urgent: bool) -> Measurement:
        store, latest, began = self._store, self._latest, self._now()
        state = store.revision, store.compact_revision, store.compacted
        if latest is not None and (
            (not is_urgent and began < self._pause_ends_at)
            or latest[1:] == (self._write_buffer.size_in_use_bytes(), *state)
        ):
            return latest
        records = await self._storage.slow_read_scheduler.run(store.measure_records())
        self._latest = latest = Measurement(records, self._write_buffer.size_in_use_bytes(), *state)
        pause_seconds = max(MEASUREMENT_PAUSE_SECONDS_MIN, PAUSE_PER_MEASUREMENT_TIME * (self._now() - began))
        self._pause_ends_at = self._now() + min(pause_seconds, MEASUREMENT_PAUSE_SECONDS_MAX)
        return latest

    def _on_measurement_failed(self, failure: Failure) -> None:
        if not failure.check(EtcdError):
            self._log.failure("failed to measure the store's history", failure)
