"""How much of the quota is live data, how much is history, and how much is gaps in pages."""

from collections.abc import Callable, Iterator
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, DeferredLock
from twisted.python.failure import Failure

from twistedetcd.errors import BackendError, EtcdError
from twistedetcd.mvcc.sizes import RecordSizes
from twistedetcd.mvcc.write_buffer import MissingRecordError
from twistedetcd.schema import KEY
from twistedetcd.server.member import MemberState, StorageComponents
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.logger import Logger

ESTIMATED_QUOTA_SHARE_MIN = 0.7
"""A store that uses less of its quota causes no warning, so it is not measured for one."""
PACKED_QUOTA_SHARE_MIN = 0.1
"""In a smaller store, the fixed size of a backend would distort the overhead."""
MEASUREMENT_PAUSE_SECONDS_MIN, MEASUREMENT_PAUSE_SECONDS_MAX = 5.0, 45.0
PAUSE_PER_MEASUREMENT_TIME = 20
BACKEND_OVERHEAD_MAX = 4.0
"""Stored bytes per byte of a record. The rest of a larger store is something else, such as leases."""


class QuotaUsage(NamedTuple):
    """A member's quota, and the parts of its size in use."""

    quota_bytes: int
    live_bytes: int
    history_bytes: int
    sparse_bytes: int = 0
    needs_new_revision: bool = False
    """Whether the history is the tombstones of the current revision, which a compaction has kept."""


class Measurement(NamedTuple):
    """
    The sizes of the records.

    Attributes:
        packed_overhead: Stored bytes per byte of a record when the pages last had no gaps, which is before
            the first compaction and after a defragmentation. It is 1 if this process has seen neither.
        sparse_bytes: The size in use beyond that overhead.
    """

    records: RecordSizes
    used_bytes: int
    packed_overhead: float
    sparse_bytes: int


UNMEASURED = Measurement(RecordSizes(0, (), ()), 0, 1.0, 0)


class UsageEstimator:
    """Measures the store in the background, on demand and at a limited rate."""

    _log = Logger()

    def __init__(self, now: Callable[[], float], state: MemberState, storage: StorageComponents) -> None:
        self._now = now
        self._store, self._write_buffer = state.store, state.write_buffer
        self._storage = storage
        self._lock = DeferredLock()
        self._latest = UNMEASURED
        self._measured_revision = self._measured_compacted = 0
        self._packed_overhead = 1.0
        self._pause_ends_at = -inf
        self._read_error = ""
        self._missing_record_key: bytes | None = None
        storage.defragmentation.on_switched.append(self._on_defragmented)
        storage.snapshot_transfer.on_snapshot_loaded.append(lambda _: self._clear_read_error())

    def warnings(self) -> Iterator[MemberWarning]:
        """Warn once a measurement cannot read a record, until that is readable, or the store is replaced."""
        if self._read_error:
            yield MemberWarning(
                WarningKind.DAMAGE,
                f"A measurement failed: {self._read_error}. A snapshot, a read of that record or a restart "
                "may stop this member for good, so replace it if the other members are healthy, or else "
                "restore a backup.",
                subject="measurement",
            )

    def _clear_read_error(self) -> None:
        self._read_error = ""
        self._missing_record_key = None

    def _uses_share(self, share: float) -> bool:
        return self._write_buffer.size_in_use_bytes() >= share * (self._storage.quota.bytes_max or inf)

    def _on_defragmented(self) -> None:
        if self._uses_share(PACKED_QUOTA_SHARE_MIN):
            self.measure(is_urgent=True, is_packed=True).addErrback(self._on_measurement_failed)

    def estimate(self) -> QuotaUsage | None:
        """
        Return the latest estimate at once, and start a new measurement if one is due.

        Returns:
            ``None`` without a quota, below `ESTIMATED_QUOTA_SHARE_MIN` of it, or before the first result.
        """
        if not self._uses_share(ESTIMATED_QUOTA_SHARE_MIN):
            self._latest = UNMEASURED
        elif not self._lock.locked and (self._latest is UNMEASURED or self._now() >= self._pause_ends_at):
            self.measure().addErrback(self._on_measurement_failed)
        if self._latest is UNMEASURED:
            return None
        latest = self._latest
        used = self._write_buffer.size_in_use_bytes()
        # What was written since then counts as history until the next measurement.
        measured_history = int(latest.records.history_bytes * latest.packed_overhead)
        live = min(used, latest.used_bytes - latest.sparse_bytes - measured_history)
        sparse = min(latest.sparse_bytes, used - live)
        is_compacted = self._store.compact_revision == self._store.revision
        is_kept = is_compacted and latest.records.kept_tombstone_bytes > 0
        return QuotaUsage(self._storage.quota.bytes_max or 0, live, used - live - sparse, sparse, is_kept)

    def measure(self, is_urgent: bool = False, is_packed: bool = False) -> Deferred[Measurement]:
        """
        Measure the store if it has changed, once no compaction is running.

        Unless ``is_urgent``, recent writes are no reason to measure.

        Raises:
            EtcdError: The member is stopping, or a snapshot has replaced the store.
            BackendError: A record is missing or unreadable, which `warnings` reports.
        """
        return self._lock.run(lambda: Deferred.fromCoroutine(self._measure(is_urgent, is_packed)))

    async def _measure(self, is_urgent: bool, is_packed: bool) -> Measurement:
        if self._store.is_freeing_space:
            # A compaction drops history from the index first, which would make its pages count as live data.
            await self._storage.compactions.when_idle()
            await self._storage.committer.flush()
        store, began, get_used_bytes = self._store, self._now(), self._write_buffer.size_in_use_bytes
        is_current = (self._measured_revision, self._latest.used_bytes) == (store.revision, get_used_bytes())
        is_recent = not is_urgent and began < self._pause_ends_at and self._latest is not UNMEASURED
        if (is_current or is_recent) and self._measured_compacted == store.compacted and not is_packed:
            return self._latest
        revision, compacted = store.revision, store.compacted
        try:
            records = await self._storage.slow_read_scheduler.run(store.measure_records())
            self._clear_read_error_unless_missing()
        except BackendError as error:
            self._on_read_failed(error)
            raise
        overhead = min(BACKEND_OVERHEAD_MAX, max(1, get_used_bytes()) / max(1, records.total_bytes))
        if is_packed or store.compact_revision < 0:
            self._packed_overhead = overhead
        packed = min(overhead, self._packed_overhead)
        sparse_bytes = int(records.total_bytes * (overhead - packed))
        self._latest = Measurement(records, get_used_bytes(), packed, sparse_bytes)
        self._measured_revision, self._measured_compacted = revision, compacted
        pause_seconds = max(MEASUREMENT_PAUSE_SECONDS_MIN, PAUSE_PER_MEASUREMENT_TIME * (self._now() - began))
        self._pause_ends_at = self._now() + min(pause_seconds, MEASUREMENT_PAUSE_SECONDS_MAX)
        return self._latest

    def _clear_read_error_unless_missing(self) -> None:
        # A measurement reads only a sample, so it may have succeeded by skipping the missing record.
        record_key = self._missing_record_key
        if record_key is None or self._write_buffer.get(KEY, record_key) is not None:
            self._clear_read_error()

    def _on_read_failed(self, error: BackendError) -> None:
        if not self._read_error:  # The next attempt may succeed before the warnings are polled.
            self._log.warn("failed to measure the store's history: {error}", error=str(error))
        self._read_error = str(error)
        if isinstance(error, MissingRecordError):
            self._missing_record_key = error.record_key

    def _on_measurement_failed(self, failure: Failure) -> None:
        if not failure.check(EtcdError, BackendError):
            self._log.failure("failed to measure the store's history", failure)
