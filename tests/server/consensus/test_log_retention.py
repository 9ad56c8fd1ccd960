"""The log is kept for the members that need it: in memory, then on disk, within limits in bytes."""

from random import Random

from twisted.internet.task import Clock
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.server.harness import Writer
from twistedetcd.files.space import require_free_space
from twistedetcd.raft.errors import LogCompactedError
from twistedetcd.raft.progress import Inflights, Progress
from twistedetcd.raft.status import Status
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import NO_LIMIT, ConfState, Entry, Snapshot
from twistedetcd.server.consensus.catch_up_log import (
    ENTRY_OVERHEAD_BYTES,
    LOADED_FILES_MAX,
    CatchUpDirectory,
    CatchUpLimits,
    CatchUpLog,
)
from twistedetcd.server.consensus.log_holds import (
    INSTALL_BYTES_PER_SECOND_MIN,
    PROGRESS_TIMEOUT_SECONDS,
    LogHolds,
)
from twistedetcd.server.consensus.log_trimmer import LogTail, LogTrimmer
from twistedetcd.testing.simulated_files import SimulatedFiles

SELF, HEALTHY, LAGGING = 1, 2, 3
ENTRY_BYTES = 1000
"""An entry's size with its overhead; the limits below are in entries."""
TAIL, MEMORY, ABSENT, PROGRESSING = 20, 100, 400, 2000
DIRECTORY = "/member/catch-up"


class RetentionCase(SynchronousTestCase):
    """The leader of three members; it stands in for raft."""

    absent_entries = ABSENT

    def setUp(self):
        self.clock, self.worker = Clock(), Writer()
        self.files = SimulatedFiles(Random(0), 100_000_000)
        self.files.make_directory("/member")
        self.configuration = ConfState((SELF, HEALTHY, LAGGING))
        self.is_leader, self.connected = True, {HEALTHY, LAGGING}
        self.lagging_match = None
        """``None`` while that member keeps up."""
        self.appended = []
        directory = CatchUpDirectory(
            self.files,
            DIRECTORY,
            self.worker,
            lambda size: require_free_space(self.files, DIRECTORY, size, "keep the log", 0),
        )
        limits = CatchUpLimits(memory_bytes=MEMORY * ENTRY_BYTES, file_bytes=10 * ENTRY_BYTES)
        self.log = CatchUpLog(directory, limits)
        self.holds = LogHolds(
            self.clock.seconds,
            lambda member: member in self.connected,
            self.absent_entries * ENTRY_BYTES,
            lambda: PROGRESSING * ENTRY_BYTES,
        )
        self.trimmer = LogTrimmer(self, self.log, self.holds, LogTail(TAIL, limits.memory_bytes))

    def status(self):
        last = self.log.last_index()
        matches = {
            SELF: last,
            HEALTHY: last,
            LAGGING: last if self.lagging_match is None else self.lagging_match,
        }
        progress = {member: Progress(match, match + 1, Inflights(1)) for member, match in matches.items()}
        return Status(SELF, None, None, last, last, self.configuration, 0, progress if self.is_leader else {})

    def write(self, count, data_bytes=ENTRY_BYTES - ENTRY_OVERHEAD_BYTES):
        """Append and apply entries, ten at a time, with a new term now and then."""
        for _ in range(count // 10):
            first = self.log.last_index() + 1
            indexes = range(first, first + 10)
            entries = [Entry(1 + index // 37, index, bytes([index % 256]) * data_bytes) for index in indexes]
            self.appended += entries
            self.log.memory.append(entries)
            self.trimmer.trim(first + 9)

    def stop_lagging_member(self):
        """Let it disconnect, long after its last progress."""
        self.write(50)
        self.lagging_match = self.log.last_index()
        self.connected.discard(LAGGING)
        self.wait(PROGRESS_TIMEOUT_SECONDS)

    def wait(self, seconds):
        self.trimmer.trim(self.log.last_index())
        self.clock.advance(seconds)
        self.trimmer.trim(self.log.last_index())

    def read_after(self, index):
        """Return the entries after ``index`` as raft would read them, which is again after a load."""
        entries, last = [], self.log.last_index()
        for _ in range(2 * (last - index)):
            entries += self.log.entries(index + 1 + len(entries), last + 1, 3 * ENTRY_BYTES)
        return entries

    @property
    def kept(self):
        return self.log.last_index() + 1 - self.log.first_index()

    @property
    def kept_in_memory(self):
        return self.log.last_index() + 1 - self.log.memory.first_index()


class TailTests(RetentionCase):
    def test_healthy_cluster_keeps_only_the_configured_number_of_entries(self):
        self.write(500)
        self.assertEqual(TAIL, self.kept)

    def test_tail_of_large_entries_is_limited_in_bytes_and_not_moved_to_disk(self):
        self.write(50, data_bytes=10 * ENTRY_BYTES - ENTRY_OVERHEAD_BYTES)
        self.assertEqual(10, self.kept)
        self.assertEqual([], self.files.list(DIRECTORY))

    def test_single_member_keeps_no_applied_entries(self):
        self.configuration = ConfState((SELF,))
        self.log.memory.append([Entry(1, index) for index in range(1, 31)])
        self.trimmer.trim(20)
        self.assertEqual(21, self.log.first_index())

    def test_entries_are_kept_once_a_second_member_joins(self):
        self.configuration = ConfState((SELF,))
        self.write(100)
        self.configuration = ConfState((SELF,), learners=(HEALTHY,))
        self.write(10)
        self.assertEqual(101, self.log.first_index())

    def test_trimming_creates_a_snapshot_that_covers_the_dropped_entries(self):
        self.write(100)
        self.assertEqual(Snapshot(100, self.appended[-1].term, self.configuration), self.log.snapshot())

    def test_reading_a_long_log_in_pieces_gives_what_the_limit_allows(self):
        storage = MemoryStorage()
        storage.append([Entry(1, index, b"x") for index in range(1, 10_001)])
        self.assertEqual(10_000, len(storage.entries(1, 10_001, 1 << 20)))
        self.assertEqual(9000, len(storage.entries(1, 9001, NO_LIMIT)))
        self.assertEqual(5000, len(storage.entries(201, 10_001, 5000 * 10)))  # ten encoded bytes each


class AbsentMemberTests(RetentionCase):
    def test_log_for_an_absent_member_overflows_to_disk_and_reads_back_unchanged(self):
        self.stop_lagging_member()
        self.write(ABSENT - 20)
        self.assertLessEqual(self.kept_in_memory, MEMORY)
        self.assertEqual(self.appended[self.lagging_match :], self.read_after(self.lagging_match))
        for entry in self.appended[self.log.first_index() - 2 :]:
            self.assertEqual(entry.term, self.log.term(entry.index))
        self.assertRaises(LogCompactedError, self.log.term, self.log.first_index() - 2)
        self.assertEqual(LOADED_FILES_MAX, sum(file.entries is not None for file in self.log._log_files))

    def test_limit_counts_each_entrys_overhead_and_releases_everything_with_one_warning(self):
        self.stop_lagging_member()
        with captured_logs() as events:
            self.write(ABSENT * ENTRY_BYTES // ENTRY_OVERHEAD_BYTES + 200, data_bytes=0)
        self.assertEqual(TAIL, self.kept)
        self.assertEqual([], self.files.list(DIRECTORY))
        [warning] = map(formatEvent, events)
        self.assertIn("member 3 is over 400000 bytes of log behind", warning)

    def test_files_are_removed_as_the_member_catches_up(self):
        self.stop_lagging_member()
        self.write(300)
        before = len(self.files.list(DIRECTORY))
        self.lagging_match += 100
        self.wait(1)
        self.assertIn(len(self.files.list(DIRECTORY)), range(1, before - 5))
        self.lagging_match = None
        self.wait(1)
        self.assertEqual(TAIL, self.kept)
        self.assertEqual([], self.files.list(DIRECTORY))

    def test_follower_keeps_the_log_for_a_disconnected_member_in_case_it_becomes_the_leader(self):
        self.is_leader = False
        self.stop_lagging_member()
        self.write(200)
        self.is_leader, needed, self.lagging_match = True, self.lagging_match, 0
        self.write(100)
        self.assertEqual(self.appended[needed:], self.read_after(needed))

    def test_follower_releases_the_log_when_the_member_is_back(self):
        self.is_leader = False
        self.stop_lagging_member()
        self.write(200)
        self.connected.add(LAGGING)
        self.wait(0)
        self.assertEqual(TAIL, self.kept)

    def test_removing_the_member_releases_the_log(self):
        self.stop_lagging_member()
        self.write(200)
        self.configuration = ConfState((SELF, HEALTHY))
        self.wait(0)
        self.assertEqual(TAIL, self.kept)

    def test_dropping_the_log_for_go_etcd_drops_the_files_too(self):
        self.stop_lagging_member()
        self.write(200)
        self.assertEqual(self.log.last_index(), self.trimmer.drop(self.log.last_index()))
        self.assertEqual(0, self.kept)
        self.assertEqual([], self.files.list(DIRECTORY))


class DiskFaultTests(RetentionCase):
    def setUp(self):
        super().setUp()
        self.stop_lagging_member()

    def assert_given_up(self, events, reason):
        [warning] = map(formatEvent, events)
        self.assertIn(reason, warning)
        self.wait(0)
        self.assertEqual(TAIL, self.kept)
        self.assertEqual(0, self.log.disk_bytes)

    def test_raft_gets_no_entries_until_their_file_is_loaded_and_is_then_told(self):
        self.write(300)
        self.worker.holding, loads = True, []
        self.log.on_loaded.append(lambda: loads.append(None))
        self.assertEqual([], self.read_after(self.lagging_match))
        self.assertEqual(2, len(self.worker.held), "the file and the next one, once each")
        self.worker.release()
        self.assertEqual(1, len(loads))
        self.assertNotEqual([], self.read_after(self.lagging_match))

    def test_damaged_file_is_never_sent(self):
        self.write(300)
        for name in self.files.list(DIRECTORY):
            self.files.open(f"{DIRECTORY}/{name}").write(100, b"?")
        with captured_logs() as events:
            self.assertRaises(LogCompactedError, self.read_after, self.lagging_match)
        self.assert_given_up(events, "does not match its checksum")

    def test_files_take_at_most_half_of_the_free_space(self):
        self.files.capacity_bytes = 300 * ENTRY_BYTES
        with captured_logs() as events:
            self.write(ABSENT - 20)
        self.assert_given_up(events, "not enough free space")

    def test_one_large_batch_does_not_count_as_a_slow_disk(self):
        self.worker.holding = True
        first, data = self.log.last_index() + 1, bytes(ENTRY_BYTES - ENTRY_OVERHEAD_BYTES)
        self.log.memory.append([Entry(9, index, data) for index in range(first, first + 3 * MEMORY + 20)])
        self.trimmer.trim(self.log.last_index())
        self.assertLessEqual(self.log.first_index(), self.lagging_match + 1)

    def test_stalled_disk_does_not_fill_the_memory(self):
        self.worker.holding = True
        with captured_logs() as events:
            self.write(ABSENT - 20)
        self.assert_given_up(events, "too slow")
        while self.worker.held:
            self.worker.release()
        self.assertEqual([], self.files.list(DIRECTORY))


class SnapshotReceiverTests(RetentionCase):
    """With an explicit number of entries, the log is held only after a snapshot."""

    absent_entries = 0

    def setUp(self):
        super().setUp()
        self.lagging_match = 0
        self.write(100)
        self.assertEqual(TAIL, self.kept)
        self.holds.begin_snapshot(LAGGING, 100)

    def test_transfer_that_makes_progress_holds_the_log_however_long_it_takes(self):
        for _ in range(100):
            self.holds.record_snapshot_progress(LAGGING, 0)
            self.wait(PROGRESS_TIMEOUT_SECONDS - 1)
            self.write(10)
        self.assertEqual(self.appended[100:], self.read_after(100))

    def test_hold_continues_until_the_receiver_has_caught_up(self):
        self.write(500)
        for self.lagging_match in range(150, 600, 100):
            self.wait(PROGRESS_TIMEOUT_SECONDS - 1)
            self.assertLessEqual(self.log.first_index(), self.lagging_match + 1)
        self.lagging_match = 600
        self.wait(0)
        self.write(100)
        self.assertEqual(TAIL, self.kept)

    def test_hold_continues_within_the_number_of_entries_if_they_exceed_the_memory(self):
        self.write(50, data_bytes=10 * ENTRY_BYTES - ENTRY_OVERHEAD_BYTES)
        self.lagging_match = self.log.last_index() - TAIL
        self.wait(0)
        self.assertEqual(self.appended[-TAIL:], self.read_after(self.lagging_match))

    def test_hold_has_a_limit_even_with_progress(self):
        self.write(PROGRESSING + 10)
        self.assertEqual(TAIL, self.kept)

    def test_stuck_receiver_loses_its_hold(self):
        self.write(500)
        self.wait(PROGRESS_TIMEOUT_SECONDS)
        self.assertEqual(TAIL, self.kept)

    def test_installation_gets_time_by_size_unless_the_receiver_disconnects(self):
        self.write(500)
        self.holds.record_snapshot_progress(LAGGING, 1000 * INSTALL_BYTES_PER_SECOND_MIN)
        self.wait(500)
        self.assertEqual(500, self.kept)
        self.connected.discard(LAGGING)
        self.wait(PROGRESS_TIMEOUT_SECONDS)
        self.assertEqual(TAIL, self.kept)

    def test_failed_transfer_releases_the_log_at_once(self):
        self.write(500)
        self.holds.cancel_snapshot(LAGGING)
        self.wait(0)
        self.assertEqual(TAIL, self.kept)
