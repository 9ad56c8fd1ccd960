"""Drops the applied entries that no member needs, and moves to disk those that do not fit in memory."""

from collections import deque
from typing import Final, NamedTuple

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.status import Status
from twistedetcd.raft.types import NO_LIMIT
from twistedetcd.server.consensus.catch_up_log import CatchUpLog, entries_memory_bytes
from twistedetcd.server.consensus.log_holds import LogHolds
from twistedetcd.util.logger import Logger

EXPLICIT_ENTRIES_BYTES_MAX: Final = 256 * 1024 * 1024
"""The memory for the entries that an explicit ``--snapshot-catchup-entries`` asks for."""
TRIM_INTERVAL_ENTRIES: Final = 100
"""The log may exceed its limits by this many entries, or by those of one tick if they are fewer."""


class LogTail(NamedTuple):
    """The applied entries that stay in memory even if no member is known to need them."""

    entries_max: int
    bytes_max: int
    """Also limits the needed entries in memory."""


class _Run(NamedTuple):
    last_index: int
    size_bytes: int


class LogTrimmer:
    """
    Keeps the log's ``tail``, and the older entries that ``holds`` claims.

    Attributes:
        interval_entries: How many entries may be applied between two calls of `trim`.
    """

    _log = Logger()

    def __init__(self, raft: RawNode, catch_up_log: CatchUpLog, holds: LogHolds, tail: LogTail) -> None:
        self._raft = raft
        self._catch_up_log = catch_up_log
        self._holds = holds
        self._tail = tail
        self.interval_entries = min(TRIM_INTERVAL_ENTRIES, max(1, tail.entries_max))
        self._runs: deque[_Run] = deque()
        """The applied entries in memory, as they were measured by each call of `trim`."""
        self._memory_bytes = 0

    @property
    def retained_bytes(self) -> int:
        """The size of the applied entries in memory and on disk, as of the last `trim`."""
        return self._memory_bytes + self._catch_up_log.disk_bytes

    def trim(self, applied: int) -> None:
        """Apply the limits to the entries up to ``applied``; a single-member cluster keeps none."""
        status, log = self._raft.status(), self._catch_up_log
        applied = min(applied, status.applied)
        if sum(map(len, status.configuration[:4])) == 1:
            self._drop_through(applied, status)
            return
        self._record_snapshot(applied, status)
        first = self._runs[-1].last_index + 1 if self._runs else log.memory.first_index()
        if first <= applied:
            self._runs.append(
                _Run(applied, entries_memory_bytes(log.memory.entries(first, applied + 1, NO_LIMIT)))
            )
            self._memory_bytes += self._runs[-1].size_bytes
        tail_index = applied - self._tail.entries_max
        for hold in self._holds.update(status, log.first_index() - 1):
            self._drop_unneeded(hold.index, tail_index)
            if self.retained_bytes <= hold.bytes_max:
                self._move_excess_to_disk()
                return
            self._holds.abandon(hold)
            if hold.bytes_max:
                self._log.warn(
                    "member {member} is over {bytes_max} bytes of log behind, so it will need a snapshot",
                    member=f"{hold.member:x}",
                    bytes_max=hold.bytes_max,
                )
        self._drop_unneeded(applied, tail_index)

    def drop(self, applied: int) -> int:
        """Drop the applied entries, so that followers get a snapshot instead; return the last one's index."""
        status = self._raft.status()
        applied = min(applied, status.applied)
        self._drop_through(applied, status)
        return applied

    def reset(self) -> None:
        """Forget the older entries, after those in memory were dropped or replaced by a snapshot."""
        self._catch_up_log.drop_files()
        self._runs.clear()
        self._memory_bytes = 0

    def _drop_through(self, applied: int, status: Status) -> None:
        self._catch_up_log.drop_files()
        if applied >= self._catch_up_log.memory.first_index():
            self._record_snapshot(applied, status)
            self._catch_up_log.memory.compact(applied)
            self.reset()

    def _record_snapshot(self, applied: int, status: Status) -> None:
        """Give raft a snapshot for the followers that need dropped entries."""
        if applied > self._catch_up_log.memory.snapshot().index:
            self._catch_up_log.memory.create_snapshot(applied, status.configuration)

    def _drop_unneeded(self, unneeded_index: int, tail_index: int) -> None:
        """Drop the entries up to ``unneeded_index``, except those that belong to the tail."""
        log, runs, last_index = self._catch_up_log, self._runs, 0
        log.drop_files(unneeded_index)
        while (
            runs
            and runs[0].last_index <= unneeded_index
            and (runs[0].last_index <= tail_index or self._memory_bytes > self._tail.bytes_max)
        ):
            last_index = self._pop_run()
        if last_index:
            log.memory.compact(last_index)

    def _move_excess_to_disk(self) -> None:
        log, last_index = self._catch_up_log, 0
        if self._memory_bytes > self._tail.bytes_max:
            # More than the excess, so that the files are not small.
            while self._runs and self._memory_bytes > self._tail.bytes_max - log.limits.file_bytes:
                last_index = self._pop_run()
            log.move_to_disk(last_index)

    def _pop_run(self) -> int:
        run = self._runs.popleft()
        self._memory_bytes -= run.size_bytes
        return run.last_index
