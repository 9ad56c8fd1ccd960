"""SegmentedWAL: saving, segment rotation, snapshots, purging and error handling."""

import dataclasses
import errno
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, execute
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd.errors import WALClosedError, WALCorruptError, WALError, WALSnapshotError
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import Recovered, RunInThread
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, ConfState, Entry, EntryType, HardState
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.wal import entry
from twistedetcd.util.latency import AVERAGE_WINDOW_SAMPLES
from twistedetcd.wal.log import (
    BUSY_DISK_FSYNC_THRESHOLD_SECONDS,
    DISK_BUSY_PERIOD_SECONDS,
    NET_SLOW_FSYNC_COUNT_MAX,
    THREADED_FSYNC_AFTER_STALL_SECONDS,
    SegmentedWAL,
)
from twistedetcd.wal.opening import LogOptions, exists
from twistedetcd.wal.reading import WALReader, verify
from twistedetcd.wal.record import ENTRY, STATE
from twistedetcd.wal.segments import list_segments
from twistedetcd.wire import encode_entry, encode_hard_state

METADATA = b"\x08\x01\x10\x02"
OPTIONS = LogOptions(run_in_worker=execute, segment_bytes=4096)
FIRST_SEGMENT = "wal/0000000000000000-0000000000000000.wal"
VOTERS = ConfState(voters=(1,))


class WALTestCase(SynchronousTestCase):
    """
    A WAL on a simulated disk.

    Attributes:
        steps: The disk's modifying operations, as (operation, path) pairs.
    """

    def setUp(self) -> None:
        self.use_disk(SimulatedFiles(Random(1)))

    def use_disk(self, disk: SimulatedFiles) -> None:
        """Switch to another disk, and record its operations."""
        self.disk, self.steps = disk, []

        def record_step(operation: str, path: str) -> None:
            if operation not in ("read", "open"):
                self.steps.append((operation, path))

        disk.before_operation_hooks.append(record_step)

    def crash(self, survival_probability: float = 0.0) -> None:
        """Simulate a power failure."""
        self.use_disk(self.disk.crashed(survival_probability))

    def data(self, path: str) -> bytes:
        """Return a file's content."""
        file = self.disk.open(path)
        return file.read(0, file.size())

    def overwrite(self, path: str, data: bytes) -> None:
        """Replace a file's content."""
        file = self.disk.open(path)
        file.truncate(0)
        file.write(0, data)

    def flip_bits(self, path: str, at: int, bits: int) -> None:
        """Flip bits in one byte of a file."""
        self.disk.open(path).write(at, bytes((self.data(path)[at] ^ bits,)))

    def locked(self, path: str) -> bool:
        """Return whether a file is locked."""
        file = self.disk.open(path)
        try:
            file.lock()
        except BlockingIOError:
            return True
        finally:
            file.close()
        return False

    def create(self, options: LogOptions = OPTIONS) -> SegmentedWAL:
        return SegmentedWAL.create(self.disk, "wal", METADATA, options=options)

    def reopen(self, index: int = 0, term: int = 0) -> tuple[SegmentedWAL, Recovered]:
        wal = SegmentedWAL.open(self.disk, "wal", index, term, options=OPTIONS)
        return wal, wal.read_all()

    def read(self) -> Recovered:
        wal, recovered = self.reopen()
        wal.close()
        return recovered

    def save(self, wal: SegmentedWAL, *entries: Entry, state: HardState | None = None) -> None:
        self.assertIsNone(self.successResultOf(wal.save(state, entries)))

    def write_segments(self, count: int = 90) -> list[Entry]:
        """Write and close a WAL of several segments, and return its entries."""
        wal = self.create()
        entries = [entry(index) for index in range(1, count + 1)]
        for log_entry in entries:
            self.save(wal, log_entry, state=HardState(1, 1, log_entry.index - 1))
        wal.close()
        return entries

    def segments(self) -> list[str]:
        return [f"wal/{name}" for name in self.disk.list("wal") if name.endswith(".wal")]


class SaveTests(WALTestCase):
    """Saving and replaying."""

    def test_save_takes_one_write_and_one_fsync(self) -> None:
        wal = self.create()
        self.save(wal, entry(1))
        del self.steps[:]
        self.save(wal, entry(2), entry(3), state=HardState(2, 1, 1))
        self.assertEqual(["write", "sync"], [operation for operation, _ in self.steps])

    def test_commit_only_change_is_buffered_until_term_or_vote_changes(self) -> None:
        wal = self.create()
        self.save(wal, entry(1), state=HardState(1, 1, 0))
        del self.steps[:]
        self.save(wal, state=HardState(1, 1, 1))
        self.save(wal)
        self.assertEqual([], self.steps)
        self.save(wal, entry(2), state=HardState(1, 1, 2))
        self.save(wal, entry(3), state=HardState(2, 1, 2))
        self.crash()
        self.assertEqual(HardState(2, 1, 2), self.read().hard_state)

    def test_buffered_commit_index_is_durable_with_the_next_membership_change(self) -> None:
        wal = self.create()
        first, second = (entry(index)._replace(type=EntryType.CONF_CHANGE) for index in (1, 2))
        self.save(wal, first, state=HardState(term=1, vote=1, commit=0))
        self.save(wal, state=HardState(term=1, vote=1, commit=first.index))
        self.save(wal, second, entry(3))
        self.crash()
        self.assertEqual(first.index, self.read().hard_state.commit)

    def test_close_writes_buffered_commit_index_without_fsync(self) -> None:
        wal = self.create()
        self.save(wal, entry(1), state=HardState(1, 1, 0))
        self.save(wal, state=HardState(1, 1, 1))
        del self.steps[:]
        wal.close()
        self.assertEqual(
            ["write"], [operation for operation, path in self.steps if path == FIRST_SEGMENT or "tmp" in path]
        )
        self.assertEqual(HardState(1, 1, 1), self.read().hard_state)

    def test_vote_without_entries_is_durable_after_save(self) -> None:
        wal = self.create()
        self.save(wal, state=HardState(1, 3, 0))
        self.crash()
        self.assertEqual(HardState(1, 3, 0), self.read().hard_state)

    def test_vote_in_an_already_saved_term_is_durable_after_save(self) -> None:
        wal = self.create()
        self.save(wal, state=HardState(term=2))
        self.save(wal, state=HardState(term=2, vote=3))
        self.crash()
        self.assertEqual(HardState(term=2, vote=3), self.read().hard_state)

    def test_replay_makes_a_wal_directory_durable_that_was_never_synced(self) -> None:
        wal = self.create(dataclasses.replace(OPTIONS, unsafe_no_sync=True))
        self.save(wal, entry(1))
        wal.close()
        self.read()
        self.crash()
        self.assertEqual([entry(1)], self.read().entries)

    def test_gap_in_entry_indexes_is_corruption(self) -> None:
        wal = self.create()
        self.save(wal, entry(1), entry(3))
        wal.close()
        with self.assertRaisesRegex(WALCorruptError, r"offset \d+: slice out of range"):
            self.read()

    def test_unsafe_no_sync_writes_entries_but_never_fsyncs(self) -> None:
        wal = self.create(LogOptions(run_in_worker=execute, segment_bytes=4096, unsafe_no_sync=True))
        for index in range(1, 50):
            self.save(wal, entry(index))
        wal.close()
        self.assertEqual([], [step for step in self.steps if step[0].startswith("sync")])
        self.assertEqual(49, len(self.read().entries))

    def test_segments_are_zero_filled_only_with_fsync(self) -> None:
        """Without it, only the first segment's header is written.  The second segment is preallocated."""
        for unsafe_no_sync, writes in ((False, 3), (True, 1)):
            self.use_disk(SimulatedFiles(Random(1)))
            wal = self.create(dataclasses.replace(OPTIONS, unsafe_no_sync=unsafe_no_sync))
            self.save(wal, entry(1))
            self.steps.remove(("write", FIRST_SEGMENT))
            self.assertEqual(writes, [operation for operation, _ in self.steps].count("write"))
            sizes = [len(self.data(f"wal/{name}")) for name in self.disk.list("wal")]
            self.assertEqual([OPTIONS.segment_bytes] * 2, sizes)

    def test_sparse_segments_reopen_with_and_without_fsync(self) -> None:
        files, directory = LocalFiles(), self.mktemp()
        without_fsync = dataclasses.replace(OPTIONS, unsafe_no_sync=True)
        wal, entries = SegmentedWAL.create(files, directory, METADATA, options=without_fsync), []
        for options in (without_fsync, OPTIONS, without_fsync):
            for _ in range(90):
                entries.append(entry(len(entries) + 1))
                self.save(wal, entries[-1])
            wal.close()
            wal = SegmentedWAL.open(files, directory, 0, 0, options=options)
            self.assertEqual(entries, wal.read_all().entries)
        wal.close()

    def test_reopened_wal_accepts_further_entries(self) -> None:
        for index in range(1, 90):
            wal = self.create() if index == 1 else self.reopen()[0]
            self.save(wal, entry(index))
            wal.close()
        self.assertEqual([entry(index) for index in range(1, 90)], self.read().entries)
        self.assertGreater(len(self.segments()), 2)


class RotationTests(WALTestCase):
    """Segment rotation, and the choice of the thread that fsyncs."""

    def test_entries_are_replayed_across_rotated_segments(self) -> None:
        entries = self.write_segments()
        recovered = self.read()
        self.assertEqual((entries, HardState(1, 1, 89)), (recovered.entries, recovered.hard_state))
        names = self.segments()
        self.assertGreater(len(names), 2)
        for path in names[:-1]:
            self.assertGreaterEqual(len(self.data(path)), 4096)
            self.assertTrue(any(self.data(path)[-8:]))
        self.assertEqual(4096, len(self.data(names[-1])))

    def test_save_that_fills_a_segment_waits_for_preallocation(self) -> None:
        jobs: list[tuple[Callable[[], Any], Deferred[Any]]] = []

        def run_later(job: Callable[[], Any]) -> Deferred[Any]:
            jobs.append((job, Deferred()))
            return jobs[-1][1]

        wal = self.create(LogOptions(run_in_worker=run_later, segment_bytes=4096))
        saved = wal.save(None, [entry(1, size=5000)])
        self.assertNoResult(saved)
        [(job, done)] = jobs
        done.callback(job())
        self.successResultOf(saved)
        self.save(wal, entry(2))
        self.assertEqual(2, len(jobs))
        wal.close()
        # The worker finishes after the WAL was closed, and releases its file.
        jobs[1][1].callback(jobs[1][0]())
        self.assertFalse(self.locked("wal/1.tmp"))
        self.assertEqual([1, 2], [log_entry.index for log_entry in self.read().entries])

    def test_stop_preallocating_keeps_a_waiting_worker_from_filling_the_next_segment(self) -> None:
        jobs: list[Callable[[], Any]] = []
        options = LogOptions(run_in_worker=lambda job: jobs.append(job) or Deferred(), segment_bytes=4096)
        wal = self.create(options)
        self.save(wal, entry(1))
        [preallocate] = jobs
        wal.stop_preallocating()
        self.steps.clear()
        preallocate()
        self.assertNotIn("write", [operation for operation, _ in self.steps])
        wal.close()
        self.assertEqual([entry(1)], self.read().entries)

    def test_close_fails_a_save_that_waits_for_preallocation(self) -> None:
        """The entries that it has written are kept."""
        wal = self.create(LogOptions(run_in_worker=lambda job: Deferred(), segment_bytes=4096))
        saved = wal.save(None, [entry(1, size=5000)])
        wal.close()
        self.failureResultOf(saved, WALClosedError)
        self.assertEqual([entry(1, size=5000)], self.read().entries)

    def test_close_waits_for_a_write_in_the_sync_thread(self) -> None:
        jobs: list[tuple[Callable[[], Any], Deferred[Any]]] = []

        def run_later(job: Callable[[], Any]) -> Deferred[Any]:
            jobs.append((job, Deferred()))
            return jobs[-1][1]

        wal = self.create(LogOptions(run_in_worker=execute, run_sync=run_later, segment_bytes=4096))
        saved = wal.save(None, [entry(1, size=5000)])
        for _ in range(2):
            self.assertNoResult(saved)
            job, done = jobs.pop()
            done.callback(job())
        self.successResultOf(saved)
        saved = wal.save(None, [entry(2)])
        wal.close()
        self.assertTrue(self.locked(self.segments()[-1]))
        job, done = jobs.pop()
        done.callback(job())
        self.successResultOf(saved)
        self.assertFalse(self.locked(self.segments()[-1]))
        self.assertEqual([1, 2], [log_entry.index for log_entry in self.read().entries])

    def test_fsync_uses_a_thread_only_while_the_disk_is_busy(self) -> None:
        jobs: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        busy: list[bool] = []

        def run_later(job: Callable[[], Any]) -> Deferred[Any]:
            jobs.append((job, Deferred()))
            return jobs[-1][1]

        options = LogOptions(
            run_in_worker=execute, run_sync=run_later, disk_busy=busy.pop, segment_bytes=4096
        )
        wal = self.create(options)
        for index, slow in enumerate((False, True, False), 1):
            busy.append(slow)
            saved = wal.save(None, [entry(index)])
            if slow:
                self.assertNoResult(saved)
                job, done = jobs.pop()
                done.callback(job())
            self.successResultOf(saved)
        wal.close()
        self.assertEqual([1, 2, 3], [log_entry.index for log_entry in self.read().entries])

    def test_slow_fsyncs_move_syncing_to_a_thread_temporarily(self) -> None:
        jobs: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        now = [100.0]
        index = count(1)

        def run_later(job: Callable[[], Any]) -> Deferred[Any]:
            jobs.append((job, Deferred()))
            return jobs[-1][1]

        def set_fsync_latency(seconds: float) -> None:
            self.disk.before_operation_hooks[:] = [
                lambda operation, path: now.__setitem__(0, now[0] + seconds * (operation == "sync"))
            ]

        wal = self.create(
            LogOptions(
                run_in_worker=execute, run_sync=run_later, disk_busy=lambda: False, seconds=lambda: now[0]
            )
        )

        def assert_saved_inline(latency_factor: float) -> None:
            set_fsync_latency(BUSY_DISK_FSYNC_THRESHOLD_SECONDS * latency_factor)
            self.successResultOf(wal.save(None, [entry(next(index))]))

        def assert_saved_in_thread(latency_factor: float) -> None:
            set_fsync_latency(BUSY_DISK_FSYNC_THRESHOLD_SECONDS * latency_factor)
            saved = wal.save(None, [entry(next(index))])
            self.assertNoResult(saved)
            job, done = jobs.pop()
            done.callback(job())

        for latency_factor in (0, AVERAGE_WINDOW_SAMPLES - 1, 0, 0):  # one slow fsync among fast ones
            assert_saved_inline(latency_factor)
        assert_saved_inline(AVERAGE_WINDOW_SAMPLES + 1)  # a stall
        for _ in range(AVERAGE_WINDOW_SAMPLES):
            assert_saved_in_thread(0)
        now[0] += DISK_BUSY_PERIOD_SECONDS
        for _ in range(6):  # many slow fsyncs
            assert_saved_inline(2)
        assert_saved_in_thread(2)
        now[0] += DISK_BUSY_PERIOD_SECONDS
        assert_saved_inline(0)
        wal.close()

    def saves_in_thread(self, *steps: tuple[float, float]) -> list[bool]:
        """Save once per (idle time, fsync time); return whether each save used the thread."""
        now, used = [0.0], []

        def run_sync(job):
            used[-1] = True
            return execute(job)

        def delay(operation, path):
            now[0] += seconds * (operation == "sync" and path.endswith(".wal"))

        wal = self.create(
            LogOptions(
                run_in_worker=execute, run_sync=run_sync, disk_busy=lambda: False, seconds=lambda: now[0]
            )
        )
        self.disk.before_operation_hooks.append(delay)
        for index, step in enumerate(steps, 1):
            idle, seconds = step
            now[0] += idle
            used.append(False)
            self.successResultOf(wal.save(None, [entry(index)]))
        wal.close()
        return used

    @extended
    def test_millisecond_fsyncs_stay_off_the_reactor_until_the_disk_is_consistently_fast(self) -> None:
        """This is typical of a network volume.  Idle periods do not reset the choice."""
        slow, quick, count = (100.0, 0.001), (0.0, 0.0002), NET_SLOW_FSYNC_COUNT_MAX
        used = self.saves_in_thread(*[slow] * count, *[quick, slow] * count, *[quick] * count)
        self.assertEqual({True}, set(used[count : 3 * count]))
        self.assertFalse(used[-1])

    @extended
    def test_occasional_slow_fsyncs_do_not_move_syncing_to_a_thread(self) -> None:
        self.assertNotIn(True, self.saves_in_thread(*[(0.0, 0.0002), (0.0, 0.0002), (0.0, 0.004)] * 30))

    def test_one_stalled_fsync_keeps_later_fsyncs_off_the_reactor_for_a_long_time(self) -> None:
        used = self.saves_in_thread(
            (0.0, 1.0), *[(5.0, 0.0)] * 20, (0.0, 1.0), (THREADED_FSYNC_AFTER_STALL_SECONDS, 0.0)
        )
        self.assertEqual([False, *[True] * 21, False], used)

    def test_size_bytes_matches_files_on_disk_including_preallocation(self) -> None:
        wal = self.create()
        for index in range(1, 60):
            self.save(wal, entry(index))
            on_disk = sum(len(self.data(f"wal/{name}")) for name in self.disk.list("wal"))
            self.assertEqual(on_disk, wal.size_bytes)
        self.save(wal, state=HardState(1, 1, 50))
        self.successResultOf(wal.save_snapshot(50, 1, VOTERS))
        wal.close()
        wal, _ = self.reopen(50, 1)
        on_disk = sum(len(self.data(f"wal/{name}")) for name in self.disk.list("wal"))
        self.assertEqual(on_disk, wal.size_bytes)

    def test_longer_segment_is_trimmed_to_configured_size_on_reopen(self) -> None:
        wal = self.create(LogOptions(run_in_worker=execute, segment_bytes=16384))
        entries = [entry(index) for index in range(1, 9)]
        for log_entry in entries:
            self.save(wal, log_entry)
        wal.close()
        wal, recovered = self.reopen()
        self.assertEqual(entries, recovered.entries)
        self.assertEqual([4096], [len(self.data(path)) for path in self.segments()])
        self.assertEqual(4096, wal.size_bytes)
        self.save(wal, entry(9))
        wal.close()
        self.assertEqual([*entries, entry(9)], self.reopen()[1].entries)


class SnapshotTests(WALTestCase):
    """Replay from a snapshot, and releasing and purging segments."""

    def test_replay_from_snapshot_does_not_need_older_segments(self) -> None:
        entries = self.write_segments()
        wal, _ = self.reopen()
        self.successResultOf(wal.save_snapshot(50, 1, VOTERS))
        wal.close()
        self.disk.remove(FIRST_SEGMENT)
        _, recovered = self.reopen(50, 1)
        self.assertEqual(entries[50:], recovered.entries)
        self.assertEqual([(50, 1, VOTERS)], recovered.snapshots)

    def test_segment_after_a_leader_snapshot_is_named_for_next_index(self) -> None:
        wal = self.create()
        self.save(wal, entry(1))
        self.successResultOf(wal.save_snapshot(500, 2, VOTERS))
        self.save(wal, entry(501, size=5000), state=HardState(2, 0, 501))
        wal.close()
        self.assertTrue(self.segments()[1].endswith("01f6.wal"), self.segments())

    def test_leader_snapshot_is_found_after_a_rotation_with_or_without_a_restart(self) -> None:
        for restart in (False, True):
            self.use_disk(SimulatedFiles(Random(1)))
            wal = self.create()
            self.successResultOf(wal.save_snapshot(100, 1, VOTERS, HardState(term=1, commit=100)))
            if restart:
                wal.close()
                wal, _ = self.reopen(100, 1)
            self.successResultOf(wal.cut())
            wal.close()
            _, recovered = self.reopen(100, 1)
            self.assertEqual(100, recovered.snapshots[-1].index)

    def test_replay_that_starts_at_a_later_segment_has_the_hard_state(self) -> None:
        state = HardState(term=1, vote=3, commit=2)
        wal = self.create()
        self.save(wal, entry(1), entry(2), state=state)
        self.successResultOf(wal.cut_for_snapshot())
        self.successResultOf(wal.save_snapshot(2, 1, VOTERS))
        wal.close()
        _, recovered = self.reopen(2, 1)
        self.assertEqual(state, recovered.hard_state)

    def test_replay_skips_consecutive_entries_up_to_the_snapshot(self) -> None:
        """The decoder's fast path for consecutive entries starts at index 16,384."""
        entries = [entry(index) for index in range(20_001, 20_011)]
        wal = self.create()
        self.save(wal, *entries, state=HardState(term=1, commit=20_010))
        self.successResultOf(wal.save_snapshot(20_005, 1, VOTERS))
        wal.close()
        _, recovered = self.reopen(20_005, 1)
        self.assertEqual(entries[5:], recovered.entries)

    def test_entries_overwritten_from_the_snapshot_index_do_not_reappear(self) -> None:
        wal = self.create()
        self.save(wal, *(entry(index) for index in range(1, 6)), state=HardState(term=1))
        self.save(wal, entry(3, term=2), state=HardState(term=2, commit=3))
        self.successResultOf(wal.save_snapshot(3, 2, VOTERS))
        wal.close()
        _, recovered = self.reopen(3, 2)
        self.assertEqual([], recovered.entries)

    def test_unusable_snapshot_error_states_the_reason(self) -> None:
        wal = self.create()
        self.save(wal, *[entry(index) for index in range(1, 6)], state=HardState(1, 1, 3))
        self.successResultOf(wal.save_snapshot(4, 1, VOTERS))
        wal.close()
        with self.assertRaisesRegex(WALSnapshotError, "no record of the snapshot at index 3 of term 1"):
            self.reopen(3, 1)
        with self.assertRaisesRegex(
            WALSnapshotError, "committed to index 3, which is before the snapshot at 4"
        ):
            self.reopen(4, 1)
        self.write_without_first_segment()
        with self.assertRaisesRegex(WALSnapshotError, "The WAL in wal begins at index 28, after index 0"):
            self.reopen()

    def write_without_first_segment(self) -> None:
        """Write several segments on a new disk, and delete the first."""
        self.use_disk(SimulatedFiles(Random(1)))
        self.write_segments()
        self.disk.remove(FIRST_SEGMENT)

    def test_snapshot_record_and_its_commit_index_survive_power_loss(self) -> None:
        wal = self.create()
        self.save(wal, entry(1), entry(2), state=HardState(1, 1, 0))
        self.save(wal, state=HardState(1, 1, 2))
        self.successResultOf(wal.save_snapshot(2, 1, VOTERS))
        self.crash()
        self.assertEqual([], self.reopen(2, 1)[1].entries)

    def test_release_unlocks_only_segments_before_the_index(self) -> None:
        self.write_segments()
        wal, _ = self.reopen()
        wal.release_to(50)
        first_indexes = [int(path[-20:-4], 16) for path in self.segments()]
        first_locked = max(first for first in first_indexes if first <= 50)
        for first, path in zip(first_indexes, self.segments(), strict=True):
            self.assertEqual(first >= first_locked, self.locked(path), path)

    def test_purge_deletes_old_wal_segments_but_stops_at_the_first_locked_one(self) -> None:
        self.write_segments(150)
        wal, _ = self.reopen()
        names = self.segments()
        self.assertGreater(len(names), 4)
        wal.release_to(150)
        other = self.disk.open(names[1])
        other.lock()
        self.assertEqual(0, self.successResultOf(wal.purge(len(names))))
        self.assertEqual(1, self.successResultOf(wal.purge(2)))
        self.assertEqual(names[1:], self.segments())
        other.close()
        self.assertEqual(len(names) - 3, self.successResultOf(wal.purge(2)))
        self.assertEqual(names[-2:], self.segments())
        self.assertEqual(0, self.successResultOf(wal.purge(2)))

    def test_purge_deletes_segments_released_before_a_restart(self) -> None:
        self.write_segments(150)
        wal, _ = self.reopen()
        self.save(wal, state=HardState(1, 1, 149))
        self.successResultOf(wal.save_snapshot(149, 1, VOTERS))
        wal.close()
        names = self.segments()
        wal, _ = self.reopen(149, 1)
        self.assertEqual(len(names) - 1, self.successResultOf(wal.purge(1)))
        self.assertEqual(names[-1:], self.segments())
        self.assertEqual(4096, wal.size_bytes)

    def test_purge_finishing_after_close_deletes_only_released_segments(self) -> None:
        jobs: list[Callable[[], Any]] = []

        def run_later(job: Callable[[], Any]) -> Deferred[Any]:
            jobs.append(job)
            return Deferred()

        entries = self.write_segments(150)
        wal = SegmentedWAL.open(
            self.disk, "wal", options=LogOptions(run_in_worker=run_later, segment_bytes=4096)
        )
        wal.read_all()
        self.successResultOf(wal.save_snapshot(60, 1, VOTERS))
        wal.release_to(60)
        before = len(self.segments())
        wal.purge(1)
        wal.close()  # every lock is gone now
        jobs[-1]()
        self.assertLess(len(self.segments()), before)
        self.assertEqual(entries[60:], self.reopen(60, 1)[1].entries)

    def test_new_leader_may_overwrite_entries_across_several_segments(self) -> None:
        wal = self.create()
        old = [entry(index, 700) for index in range(1, 30)]
        for log_entry in old:
            self.save(wal, log_entry)
        new = [entry(index, 700, term=2) for index in range(3, 20)]
        for log_entry in new:
            self.save(wal, log_entry)
        self.successResultOf(wal.save_snapshot(8, 2, VOTERS, HardState(2, 0, 8)))
        wal.close()
        first_indexes = [name.first_index for name in list_segments(self.disk, "wal")]
        self.assertNotEqual(sorted(first_indexes), first_indexes)
        self.assertEqual(old[:2] + new, self.read().entries)
        self.assertEqual(new[6:], self.reopen(8, 2)[1].entries)


@extended
class LongLogTests(WALTestCase):
    """Replay keeps a bounded amount of already applied entries in memory."""

    def test_replay_that_omits_applied_entries_keeps_the_last_term_and_conf_changes(self) -> None:
        options = dataclasses.replace(OPTIONS, applied_bytes=1000)
        shortened = 0
        for seed in range(100):
            random = Random(seed)
            self.use_disk(SimulatedFiles(Random(seed)))
            wal = self.create()
            last, term = 0, 1
            for _ in range(random.randrange(1, 60)):
                if random.random() < 0.2:
                    term += random.randrange(1, 3)
                    last -= random.randrange(last + 1) if random.random() < 0.5 else 0
                kind = EntryType.CONF_CHANGE if random.random() < 0.1 else EntryType.NORMAL
                last += 1
                self.save(wal, Entry(term, last, b"x" * random.choice((1, 90, 700, 2500)), kind))
            wal.close()
            full_replay = self.read()
            applied = random.randrange(last + 1)
            reopened = SegmentedWAL.open(self.disk, "wal", options=options)
            trimmed_replay = reopened.read_all(applied)
            reopened.close()
            self.assertEqual(
                full_replay.entries[last - len(trimmed_replay.entries) :], trimmed_replay.entries, seed
            )
            dropped = full_replay.entries[: last - len(trimmed_replay.entries)]
            self.assertEqual(
                (dropped[-1].index, dropped[-1].term) if dropped else None, trimmed_replay.left_out, seed
            )
            self.assertEqual(
                [log_entry for log_entry in dropped if log_entry.type], list(trimmed_replay.changes), seed
            )
            self.assertLessEqual(len(dropped), applied, seed)
            kept = sum(
                len(log_entry.data) for log_entry in trimmed_replay.entries[:-1] if log_entry.index <= applied
            )
            self.assertLessEqual(kept, 2 * 1000, seed)
            shortened += bool(dropped)
        self.assertGreater(shortened, 30)


class ErrorHandlingTests(WALTestCase):
    """Errors are reported clearly and cause no further damage."""

    def test_wal_locked_by_another_process_cannot_be_opened(self) -> None:
        directory = f"{self.mktemp()}.d"
        wal = SegmentedWAL.create(LocalFiles(), directory, METADATA, options=OPTIONS)
        with self.assertRaisesRegex(WALError, r"0\.wal is in use by another process"):
            SegmentedWAL.open(LocalFiles(), directory, options=OPTIONS)
        self.save(wal, entry(1))
        wal.close()
        reopened = SegmentedWAL.open(LocalFiles(), directory, options=OPTIONS)
        self.addCleanup(reopened.close)
        self.assertEqual([entry(1)], reopened.read_all().entries)

    def test_create_needs_an_empty_directory_and_open_needs_a_wal(self) -> None:
        self.create().close()
        with self.assertRaisesRegex(WALError, "already"):
            self.create()
        self.disk.make_directory("other")
        self.disk.open("other/precious", create=True)
        with self.assertRaisesRegex(WALError, "precious"):
            SegmentedWAL.create(self.disk, "other", METADATA, options=OPTIONS)
        with self.assertRaisesRegex(WALError, "There is no WAL in nothing"):
            SegmentedWAL.open(self.disk, "nothing", options=OPTIONS)

    def test_failed_write_closes_wal_and_keeps_acknowledged_entries(self) -> None:
        wal = self.create()
        self.save(wal, entry(1), state=HardState(1, 1, 0))

        def fail_with_enospc(operation: str, path: str) -> None:
            if operation == "write":
                raise OSError(errno.ENOSPC, "No space left on device")

        self.disk.before_operation_hooks.append(fail_with_enospc)
        failure = self.failureResultOf(wal.save(HardState(1, 1, 1), [entry(2)]), OSError)
        self.assertEqual(errno.ENOSPC, failure.value.errno)
        self.disk.before_operation_hooks.remove(fail_with_enospc)
        self.failureResultOf(wal.save(None, [entry(2)]), WALClosedError)
        self.failureResultOf(wal.save_snapshot(1, 1, VOTERS), WALClosedError)
        with self.assertRaises(WALClosedError):
            wal.release_to(1)
        wal.close()
        self.assertEqual([entry(1)], self.read().entries)

    def test_nothing_is_written_after_a_failed_fsync(self) -> None:
        """A retried fsync can succeed although the data was lost."""
        wal = self.create()
        self.save(wal, entry(1))
        self.disk.fail_writes_after(1)
        self.failureResultOf(wal.save(None, [entry(2)]), OSError)
        steps = len(self.steps)
        wal.close()
        self.assertEqual(steps, len(self.steps))

    def test_failed_preallocation_fails_only_the_save_that_rotates(self) -> None:
        wal = self.create(
            LogOptions(run_in_worker=lambda job: execute(self._raise_enospc), segment_bytes=4096),
        )
        self.save(wal, entry(1))
        self.failureResultOf(wal.save(None, [entry(2, size=5000)]), OSError)
        self.failureResultOf(wal.save(None, [entry(3)]), WALClosedError)
        self.assertEqual([1, 2], [log_entry.index for log_entry in self.read().entries])

    def test_partially_preallocated_segment_is_removed_on_full_disk(self) -> None:
        wal = self.create()

        def fail_with_enospc(operation: str, path: str) -> None:
            if path.endswith(".tmp") and operation == "write":
                raise OSError(errno.ENOSPC, "No space left on device")

        self.disk.before_operation_hooks.append(fail_with_enospc)
        self.save(wal, entry(1))
        self.assertFalse(self.disk.exists("wal/0.tmp"))
        self.failureResultOf(wal.save(None, [entry(2, size=5000)]), OSError)

    def test_disk_that_was_full_during_preallocation_does_not_fail_a_later_rotation(self) -> None:
        wal = self.create()
        self.disk.capacity_bytes = self.disk.used_bytes
        self.save(wal, entry(1))
        self.assertFalse(self.disk.exists("wal/0.tmp"))
        self.disk.capacity_bytes = None
        self.save(wal, entry(2, size=5000))
        self.save(wal, entry(3))
        self.assertEqual(2, len(self.segments()))
        wal.close()
        self.assertEqual([1, 2, 3], [log_entry.index for log_entry in self.read().entries])

    def _raise_enospc(self) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    def test_save_before_read_all_is_rejected(self) -> None:
        """It would overwrite existing records."""
        self.create().close()
        wal = SegmentedWAL.open(self.disk, "wal", options=OPTIONS)
        with self.assertRaises(AssertionError):
            wal.save(None, [entry(1)])

    def test_verify_reads_a_locked_wal_without_modifying_it(self) -> None:
        wal = self.create()
        self.save(wal, entry(1))
        del self.steps[:]
        self.assertEqual([entry(1)], verify(self.disk, "wal").entries)
        self.assertEqual([], self.steps)
        self.assertTrue(exists(self.disk, "wal"))


class SlowDiskTests(WALTestCase):
    """Slow fsyncs are logged with etcd's message."""

    def warnings(self, seconds: float, run_sync: RunInThread | None = None) -> list[tuple[str, str, str]]:
        """Return the warnings from three saves with this fsync latency; the last save rotates the segment."""
        options = LogOptions(
            run_in_worker=execute,
            run_sync=run_sync,
            segment_bytes=4096,
            seconds=lambda: self.disk.total_latency_seconds,
        )
        wal = self.create(options)
        self.disk.latency_function = lambda operation, path: seconds if operation == "sync" else 0.25
        with captured_logs() as events:
            self.save(wal, entry(1))
            self.save(wal, state=HardState(3, 1, 0))
            self.save(wal, entry(2, size=5000))
        wal.close()
        return [
            (event["log_level"].name, event["etcd_message"], event["took"] + "/" + event["expected_duration"])
            for event in events
            if "took" in event
        ]

    def test_fsync_slower_than_one_second_logs_a_warning(self) -> None:
        self.assertEqual([("warn", "slow fdatasync", "1.5s/1s")] * 4, self.warnings(1.5))

    def test_slow_fsync_in_a_thread_logs_a_warning(self) -> None:
        self.assertEqual([("warn", "slow fdatasync", "1.5s/1s")] * 4, self.warnings(1.5, execute))

    def test_fsync_of_exactly_one_second_logs_no_warning(self) -> None:
        self.assertEqual([], self.warnings(1.0))


class ForcedNewClusterTests(WALTestCase):
    """etcd's ``--force-new-cluster`` overwrites the uncommitted entries without beginning a new term."""

    LOG = (Entry(2, 1, b"committed"), Entry(2, 2, b"uncommitted"), Entry(2, 3, b"uncommitted"))
    REMOVAL = ConfChange(0, ConfChangeType.REMOVE_NODE, 7)

    def change_entry(self, index: int, change: ConfChange) -> Entry:
        kind, data = encode_conf_change(change)
        return Entry(2, index, data, kind)

    def read_after_overwrite(self, later: Entry, term: int = 2) -> list[Entry]:
        self.setUp()
        wal = self.create()
        self.save(wal, *self.LOG, state=HardState(term, 1, 1))
        self.save(wal, later)
        wal.close()
        return verify(self.disk, "wal").entries

    def test_forced_membership_change_replaces_the_uncommitted_entries_of_its_term(self) -> None:
        for change in self.REMOVAL, ConfChange(0, ConfChangeType.ADD_NODE, 1):
            forced = self.change_entry(2, change)
            self.assertEqual([self.LOG[0], forced], self.read_after_overwrite(forced))

    def test_any_other_conflict_within_a_term_is_corruption(self) -> None:
        for name, later, term in (
            ("committed entry", self.change_entry(1, self.REMOVAL), 2),
            ("earlier term", self.change_entry(2, self.REMOVAL), 3),
            ("client's request", self.change_entry(2, self.REMOVAL._replace(id=5)), 2),
            ("other change", self.change_entry(2, self.REMOVAL._replace(type=ConfChangeType.UPDATE_NODE)), 2),
            ("invalid change", Entry(2, 2, b"\xff", EntryType.CONF_CHANGE), 2),
            ("normal entry", self.change_entry(2, self.REMOVAL)._replace(type=EntryType.NORMAL), 2),
        ):
            with self.subTest(name), self.assertRaisesRegex(WALCorruptError, "conflicts with an earlier"):
                self.read_after_overwrite(later, term)


class WrongRecordTypeTests(WALTestCase):
    """The checksum does not cover a record's type, so a wrong type must be detected from the content."""

    def assert_rejected(self, reason: str, *records: tuple[int, bytes]) -> None:
        """Assert that the last record is rejected for the given reason."""
        reader = WALReader(0, 0)
        for kind, data in records[:-1]:
            reader._replay_record(kind, data)
        with self.assertRaises(ValueError) as raised:
            reader._replay_record(*records[-1])
        self.assertIn(reason, str(raised.exception))

    def test_hard_state_misread_as_an_entry_is_rejected(self) -> None:
        """Its term is read as the type, its vote as the term, and its commit index as the index."""
        log = [(ENTRY, encode_entry(Entry(1, index, b"x"))) for index in (1, 2, 3)]
        data = encode_hard_state(HardState(1, 7, 2))
        self.assert_rejected("is a configuration change without data", *log, (ENTRY, data))
        member = 0x8E9E05C52164694D
        disguised = (ENTRY, encode_hard_state(HardState(2, member, 2)))
        self.assert_rejected(f"has the term {member}, implausibly far above", *log, (STATE, data), disguised)
        self.assert_rejected("unknown type 3", *log, (ENTRY, encode_hard_state(HardState(3, 7, 2))))
        conflicting = (ENTRY, encode_entry(Entry(1, 2, b"y")))
        self.assert_rejected("conflicts with an earlier entry of the same term 1", *log, conflicting)

    def test_entry_misread_as_a_hard_state_is_rejected(self) -> None:
        self.assert_rejected("invalid hard state", (STATE, encode_entry(Entry(1, 1, b"x"))))
