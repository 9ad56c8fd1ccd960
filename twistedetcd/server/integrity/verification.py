"""
Verifies the store's checksum in the background, while the store keeps changing.

A read transaction would pin free pages for the whole scan, so each slice opens its own:

1. The scan starts with the stored checksum as its remainder, which stands for the records not yet read.
2. A slice subtracts the records that it reads.
3. A batch that changes unread records changes the remainder as it changes the stored checksum.
4. The store is intact if nothing remains at the end.

Slices run on the reactor, and only between commits, so they never race with step 3 in the writer thread.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

from twisted.internet.interfaces import IReactorTime

from twistedetcd.errors import BackendError, DataDamagedError
from twistedetcd.interfaces import Batch, IReadTransaction
from twistedetcd.mvcc.revision import record_key
from twistedetcd.record_checksum import RecordChecksum, checksum_mismatch_error, read_stored_checksum
from twistedetcd.schema import KEY, META
from twistedetcd.server.storage.committer import Committer
from twistedetcd.server.storage.staged_store import SwappableBackend
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer
from twistedetcd.util.work import split_into_parts

PART_RECORDS_MAX, PART_BYTES_MAX = 16, 16 * 1024
SLICE_PARTS_MAX = 8
SLICE_SECONDS_MAX = 0.0002
"""A slice reads parts for this long, so that it delays a request by much less than an fsync does."""
BUSY_FRACTION_MAX = 0.01
"""The share of the reactor's time.  It holds on a cold disk too, because each pause follows a measurement."""
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.02, 1.0
RETRY_SECONDS = 600.0


class ChecksumScan:
    """
    One verification of a store.

    Args:
        view: Shows the store at the start; it is not kept.
        stored: The checksum in that view.
        revision: No record in that view is newer.  Later ones are left out, so that the scan always ends.
    """

    def __init__(self, view: IReadTransaction, stored: RecordChecksum, revision: int) -> None:
        self._remainder = stored
        # The key bucket comes last, so that writes to the others soon need no tracking.
        others = [name for name in view.buckets() if name not in (KEY, META)]
        self._unread: dict[bytes, tuple[bytes, bytes | None]] = dict.fromkeys(others, (b"", None))
        """The range of keys that remains in each bucket, in the order of reading."""
        self._unread[KEY] = b"", record_key(revision + 1, 0)
        self._is_ordered = True

    @property
    def is_finished(self) -> bool:
        """Whether there is nothing more to read."""
        return not (self._unread and self._is_ordered)

    @property
    def is_intact(self) -> bool:
        """Whether a finished scan has found exactly the records that were written."""
        return self._is_ordered and self._remainder == RecordChecksum()

    def read_part(self, view: IReadTransaction) -> None:
        """Read the next few records from a view of the last commit."""
        bucket, (start, end) = next(iter(self._unread.items()))
        pairs, _ = next(split_into_parts(view.range(bucket, start, end), PART_RECORDS_MAX, PART_BYTES_MAX))
        if not pairs:
            del self._unread[bucket]
            return
        self._remainder.add(bucket, pairs, sign=-1)
        self._is_ordered = pairs[-1][0] >= start  # A damaged key must not send the scan back.
        self._unread[bucket] = pairs[-1][0] + b"\0", end

    def track(self, view: IReadTransaction, batch: Batch) -> None:
        """Account for a batch that is about to be written on top of ``view``."""
        for bucket in batch.keys() & self._unread.keys():
            start, end = self._unread[bucket]
            for key, new in batch[bucket].items():
                if start <= key and (end is None or key < end):
                    if (old := view.get(bucket, key)) is not None:
                        self._remainder.add(bucket, [(key, old)], sign=-1)
                    if new is not None:
                        self._remainder.add(bucket, [(key, new)])


class VerifiedStore(NamedTuple):
    """The store, as `ChecksumVerifier` needs it."""

    backend: SwappableBackend
    committer: Committer
    get_revision: Callable[[], int]
    get_path: Callable[[], str]


class ChecksumVerifier:
    """
    Runs a paced `ChecksumScan` periodically.

    Args:
        seconds_until_due: Returns the time until the next scan.
        report: Called after each scan with the damage that it found, or `None`.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        store: VerifiedStore,
        seconds_until_due: Callable[[], float],
        report: Callable[[DataDamagedError | None], None],
    ) -> None:
        self._now, self._store = clock.seconds, store
        self._seconds_until_due, self._report = seconds_until_due, report
        self._timer = Timer(clock)
        self._scan: ChecksumScan | None = None
        self._began_at = 0.0
        self._is_waiting_for_commit = False
        self._read_error = ""
        store.committer.before_write.append(self._track)
        store.committer.on_committed.append(self._on_committed)

    def start(self) -> None:
        """Schedule the first scan.  Opening the store has just verified it."""
        self._timer.start(self._seconds_until_due(), self._run_slice)

    def stop(self) -> None:
        """Abandon the scan."""
        self._timer.stop()
        self._scan, self._is_waiting_for_commit = None, False

    def warnings(self) -> Iterator[MemberWarning]:
        """Warn while the store cannot be read, which need not prove that it is damaged."""
        if self._read_error:
            message = f"The store could not be verified: {self._read_error}. Check the disk."
            yield MemberWarning(WarningKind.DAMAGE, message, subject="unreadable")

    def on_store_replaced(self) -> None:
        """Abandon the scan, because a snapshot has brought other records, which were verified on arrival."""
        if self._timer.is_pending:
            self._end_scan(self._seconds_until_due())

    def _end_scan(self, delay_seconds: float, read_error: str = "") -> None:
        self.stop()
        self._read_error = read_error
        self._timer.start(delay_seconds, self._run_slice)

    def _track(self, batch: Batch) -> None:
        if (scan := self._scan) is not None:
            # The target, because only the reactor may count the proxy's views.  No swap overlaps a commit.
            with closing(self._store.backend.target.read()) as view:
                scan.track(view, batch)

    def _on_committed(self) -> None:
        if self._is_waiting_for_commit:  # Under load, this is the only moment between two commits.
            self._run_slice()

    def _run_slice(self) -> None:
        self._is_waiting_for_commit = self._store.committer.commit_pending_since is not None
        if self._is_waiting_for_commit:
            self._timer.start(PAUSE_SECONDS_MAX, self._run_slice)
            return
        began = self._now()
        try:
            with closing(self._store.backend.read()) as view:
                scan = self._scan = self._scan or self._begin_scan(view)
                if scan is not None:
                    self._read_parts(scan, view, began + SLICE_SECONDS_MAX)
        except DataDamagedError as error:
            self._finish(error)
        except Exception as error:
            if not isinstance(error, BackendError):
                self._log.failure("verifying the store failed unexpectedly")
            self._end_scan(min(RETRY_SECONDS, self._seconds_until_due()), str(error) or repr(error))
        else:
            if scan is None:  # The next commit stores a checksum.
                self._end_scan(min(RETRY_SECONDS, self._seconds_until_due()))
            elif scan.is_finished:
                self._finish(None if scan.is_intact else checksum_mismatch_error(self._store.get_path()))
            else:
                pause = max(PAUSE_SECONDS_MIN, (self._now() - began) / BUSY_FRACTION_MAX)
                self._timer.start(min(pause, PAUSE_SECONDS_MAX), self._run_slice)

    def _begin_scan(self, view: IReadTransaction) -> ChecksumScan | None:
        self._began_at, stored = self._now(), read_stored_checksum(view)
        return None if stored is None else ChecksumScan(view, stored, self._store.get_revision())

    def _read_parts(self, scan: ChecksumScan, view: IReadTransaction, deadline: float) -> None:
        for _ in range(SLICE_PARTS_MAX):
            scan.read_part(view)
            if scan.is_finished or self._now() > deadline:
                return

    def _finish(self, damage: DataDamagedError | None) -> None:
        self._end_scan(self._seconds_until_due())
        if damage is None:
            log_event(self._log.info, "verified the store", took=seconds(self._now() - self._began_at))
        self._report(damage)


def seconds_until_slot(interval_seconds: float, unix_time: float, rank: int, member_count: int) -> float:
    """
    Return the time until a member's turn.  The turns divide the interval evenly, by the wall clock.

    A turn that is very near is skipped: the store has just been verified, and clocks are not exact.
    """
    remaining = (interval_seconds * rank / member_count - unix_time) % interval_seconds
    return remaining if remaining >= interval_seconds / 100 else remaining + interval_seconds
