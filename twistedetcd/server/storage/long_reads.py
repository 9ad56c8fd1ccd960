"""
Ends a long read before the old data that it holds fills the disk.

While a read transaction is open, its backend keeps whatever is overwritten, outside the quota. Snapshots for
clients, peers and backups keep one open, and so do hashes. Ranges and watches do not.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from twistedetcd.interfaces import Batch
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.storage.committer import Committer
from twistedetcd.server.storage.snapshots import WAL_FREE_BYTES_MIN
from twistedetcd.util.timer import Timer

END_ACTION = "end_long_read"
STALLED_SECONDS_MIN = 60.0
"""Longer than a reader waits for a busy disk or for a network to recover."""
HELD_QUOTA_SHARE_MIN = 0.1
"""A reader that holds less does no harm, so it may pause for any time."""
RESERVE_PER_HELD_BYTE = 10
"""A read may hold a tenth of the free space in any case, so that a nearly full member can be backed up."""
MARGIN_COMMITS = 3
"""Free space is measured before a commit. That one and the next must fit, and the next one's WAL entries."""
CHECK_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class ReadObservation:
    """
    What is known about one long read.

    Attributes:
        stalled_seconds: The time since it last read a record.
        held_bytes: How much more the store occupies than when the read began.
        commit_bytes: How much of that the last commit added.
        free_bytes: The disk's free space before that commit; ``None`` if it is unknown or there is no disk.
        quota_bytes: The member's quota.
        used_bytes: The store's size in use, which is what a defragmentation copies.
    """

    stalled_seconds: float
    held_bytes: int
    commit_bytes: int
    free_bytes: int | None
    quota_bytes: int
    used_bytes: int


def reason_to_end(read: ReadObservation) -> str:
    """Return why a long read must end and what to do about it, or an empty string if it may continue."""
    if read.held_bytes <= 0:
        return ""
    # Ending the read does not shrink the file. That takes a copy of the store, while the WAL keeps growing.
    reserve_bytes = min(WAL_FREE_BYTES_MIN + read.used_bytes, RESERVE_PER_HELD_BYTE * read.held_bytes)
    needed_bytes = reserve_bytes + MARGIN_COMMITS * read.commit_bytes
    if read.free_bytes is not None and read.free_bytes < needed_bytes:
        return (
            f"it would fill the member's disk: the store has grown by {read.held_bytes} bytes since it "
            f"began, and {read.free_bytes} bytes are free; free disk space, or try again with fewer writes"
        )
    is_stalled = read.stalled_seconds >= STALLED_SECONDS_MIN
    if is_stalled and read.held_bytes >= HELD_QUOTA_SHARE_MIN * read.quota_bytes:
        return (
            f"it stalled for {read.stalled_seconds:.0f} s while the store grew by {read.held_bytes} bytes; "
            "check the receiver and its output, then try again"
        )
    return ""


class LongRead(Protocol):
    """An open read transaction; see `twistedetcd.backends.replaceable.ReplaceableView`."""

    scanned_count: int

    @property
    def is_store_replaced(self) -> bool:
        """Whether another store has replaced the one that it reads."""

    def held_bytes(self) -> int:
        """Return how much more the store occupies than when the transaction was opened."""

    def end(self, reason: str) -> None:
        """Close the transaction, and make its reader fail."""


@dataclass(frozen=True, slots=True)
class MonitoredStore:
    """
    The store whose readers are monitored.

    Attributes:
        long_reads: The open read transactions that were never renewed. The collection is kept up to date.
        committer: Writes to the store.
        measure_free_bytes: Returns the free space of its disk, or ``None`` if that is unknown. Blocks.
        quota_bytes: Its quota.
        get_used_bytes: Returns its size in use.
    """

    long_reads: Collection[LongRead]
    committer: Committer
    measure_free_bytes: Callable[[], int | None]
    quota_bytes: int
    get_used_bytes: Callable[[], int]


@dataclass(slots=True)
class _Progress:
    scanned_count: int
    scanned_at: float
    held_bytes: int = 0


class LongReadMonitor:
    """
    Applies `reason_to_end` to every long read after each commit, and at intervals.

    The first check follows a commit, which renews the write buffer's transaction, so that one is never ended.
    """

    def __init__(self, clock: IReactorTime, store: MonitoredStore, actions: AutomaticActions) -> None:
        self._now, self._store, self._actions = clock.seconds, store, actions
        self._timer = Timer(clock)
        self._is_running = False
        self._progress: dict[LongRead, _Progress] = {}
        self._free_bytes: int | None = None
        store.committer.before_write.append(self._measure_disk)
        store.committer.on_committed.append(self._check)

    def start(self) -> None:
        """Check from the next commit on."""
        self._is_running = True

    def stop(self) -> None:
        self._is_running = False
        self._timer.stop()

    def _measure_disk(self, batch: Batch) -> None:
        # Until the first check, the write buffer's own transaction is listed too.
        is_needed = self._timer.is_pending and self._store.long_reads
        self._free_bytes = self._store.measure_free_bytes() if is_needed else None

    def _check(self) -> None:
        if not self._is_running:
            return
        if not self._timer.is_pending:
            self._timer.repeat(CHECK_SECONDS, self._check)
        now, long_reads = self._now(), self._store.long_reads
        self._progress = {
            read: self._progress.get(read) or _Progress(read.scanned_count, now) for read in list(long_reads)
        }
        for read, progress in self._progress.items():
            # Ending one read runs its owner's callbacks, which may close another.
            if read in long_reads and (reason := reason_to_end(self._observe(read, progress, now))):
                self._actions.record(END_ACTION, f"ended a snapshot or hash because {reason}")
                read.end(reason)

    def _observe(self, read: LongRead, progress: _Progress, now: float) -> ReadObservation:
        if read.scanned_count != progress.scanned_count:
            progress.scanned_count, progress.scanned_at = read.scanned_count, now
        held_bytes = read.held_bytes()
        commit_bytes = 0 if read.is_store_replaced else max(0, held_bytes - progress.held_bytes)
        progress.held_bytes = held_bytes
        return ReadObservation(
            stalled_seconds=now - progress.scanned_at,
            held_bytes=held_bytes,
            commit_bytes=commit_bytes,
            free_bytes=self._free_bytes,
            quota_bytes=self._store.quota_bytes,
            used_bytes=self._store.get_used_bytes(),
        )
