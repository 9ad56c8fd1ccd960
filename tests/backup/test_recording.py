"""How a member dates and buffers its entries, with a stand-in for the member."""

from itertools import product
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.backup.timelines import entry
from tests.logs import captured_logs
from twistedetcd.backup import recorder
from twistedetcd.backup.confirmation import QuorumConfirmation
from twistedetcd.backup.jobs import RetryingJob
from twistedetcd.backup.missing_writes import MissingWritesCheck
from twistedetcd.backup.time_spans import ClockReading, TimeSpan, state_change_kind
from twistedetcd.errors import NoLeaderError
from twistedetcd.raft.types import Entry
from twistedetcd.server.revisions.revision_times import RevisionSample


class RecordingCase(SynchronousTestCase):
    def setUp(self):
        self.clock, self.wall_offset = Clock(), 100
        self.clock.advance(7)
        self.member = Mock(clock=self.clock, applied_index=1000, store=Mock(revision=500))
        self.loop = self.member.apply_loop = Mock(on_committed=[], on_batch_applied=[], on_raft_entry=[])
        self.recorder = recorder.EntryRecorder(
            self.member, lambda: self.clock.seconds() + self.wall_offset, 0, ()
        )
        self.tracker = self.recorder.time_spans

    def confirm(self):
        self.assertTrue(self.tracker.confirm(self.tracker.read_clocks()))

    def commit(self, first_index, letters):
        self.loop.on_committed[0]([entry(index, letter) for index, letter in enumerate(letters, first_index)])

    def apply(self, index):
        self.loop.index = index
        self.loop.on_batch_applied[0]()

    def cut(self, index):
        self.apply(index)
        self.recorder.cut_segment()

    def queued(self):
        return [(one.segment.first_index, one.segment.last_index) for one in self.recorder.queued_segments]


class TimeSpanTests(RecordingCase):
    def test_both_clocks_must_show_at_most_two_seconds(self):
        for wall_ms, seconds in product((-1, 0, 2000, 2001), (0, 2, 2.001, 50)):
            is_short = ClockReading(700 + wall_ms, 10 + seconds).is_shortly_after(ClockReading(700, 10))
            self.assertEqual(wall_ms in (0, 2000) and seconds in (0, 2), is_short)

    def test_slow_read_confirms_nothing(self):
        sent_at = self.tracker.read_clocks()
        self.clock.advance(3)
        self.assertFalse(self.tracker.confirm(sent_at) or self.tracker.has_spans)

    def test_span_is_taken_once_and_only_with_all_its_entries(self):
        self.confirm()
        self.clock.advance(1)
        self.commit(1001, "ppp")
        self.assertEqual([], self.tracker.take_spans(1002))
        self.assertEqual([TimeSpan.continuation(107_000, 108_000, 1000, 1003)], self.tracker.take_spans(1004))
        self.assertFalse(self.tracker.has_spans or self.tracker.take_spans(1004))

    def test_span_after_an_outage_names_the_last_changes_in_it(self):
        self.confirm()
        self.clock.advance(5)
        self.commit(1001, "-")
        self.assertFalse(self.tracker.has_undated_changes)
        self.commit(1002, "llpp-")
        self.assertTrue(self.tracker.has_undated_changes)
        self.confirm()
        self.assertFalse(self.tracker.has_undated_changes)
        self.tracker.skip_to_index(1010)
        self.assertEqual([1000], [one.end_index for one in self.tracker.take_spans(1005)])
        [span] = self.tracker.take_spans(1006)
        self.assertEqual(
            TimeSpan(112_000, 112_000, 1006, 1006, change_index=1005, non_key_change_index=1003), span
        )

    def test_clock_that_is_set_back_ends_the_span(self):
        self.confirm()
        self.clock.advance(1)
        self.commit(1001, "p")
        self.wall_offset -= 0.5
        self.assertFalse(self.tracker.is_up_to_date(self.tracker.read_clocks()))

    def test_undecodable_entry_counts_as_a_change(self):
        self.assertEqual("unknown", state_change_kind(Entry(1, 1, b"\xff")))


class RecorderTests(RecordingCase):
    def test_segment_has_only_applied_entries_and_accounts_for_their_memory(self):
        self.commit(1001, "p" * 9)
        for index in 1002, 1007, 1009, 1009:
            self.cut(index)
        self.assertEqual([(1001, 1002), (1003, 1007), (1008, 1009)], self.queued())
        size = 200 + len(entry(1001, "p").data)
        self.assertEqual(
            [2 * size, 5 * size, 2 * size], [one.size_bytes for one in self.recorder.queued_segments]
        )

    def test_snapshot_from_the_leader_leaves_a_gap(self):
        self.commit(1001, "p")
        self.apply(1001)
        self.commit(1006, "-")
        self.recorder.cut_segment()
        self.assertEqual(1005, self.recorder.last_dropped_index)
        self.cut(1006)
        self.cut(1020)
        self.assertEqual([(1001, 1001), (1006, 1006)], self.queued())
        self.assertEqual(1020, self.recorder.last_dropped_index)
        self.assertIsNone(self.recorder.queued_segments[1].segment.last_request)

    def test_segments_are_cut_at_4_mib_and_dropped_at_64_mib(self):
        data = bytes((4 << 20) - 400)
        for index in range(1001, 1035, 2):
            self.loop.on_committed[0]([Entry(1, index, data, type=1)])
            self.apply(index)
            self.commit(index + 1, "-")
            self.apply(index + 1)
        self.assertEqual([(first, first + 1) for first in range(1001, 1033, 2)], self.queued())
        self.assertEqual(1034, self.recorder.last_dropped_index)

    def test_entries_after_an_outage_are_as_old_as_the_last_confirmation(self):
        self.confirm()
        for index, seconds, expected in (1001, 1, 8), (1002, 10, 7):
            self.clock.advance(seconds)
            self.commit(index, "p")
            self.clock.advance(0.5)
            self.cut(index)
            self.assertEqual(expected, self.recorder.oldest_unarchived_time)
            self.recorder.queued_segments.clear()
        self.assertIsNone(self.recorder.oldest_unarchived_time)


class ConfirmationTests(RecordingCase):
    def run_confirmation(self, read_seconds, samples=None):
        delays = iter(read_seconds)
        self.member.reads.wait_for_read_index = Mock(
            side_effect=lambda **_: succeed(self.clock.advance(next(delays)))
        )
        self.member.revision_sampler.fetch_leader_samples.return_value = samples
        return QuorumConfirmation(self.member, self.tracker, recovered_count=7).confirm()

    def test_slow_read_is_repeated_twice(self):
        self.failureResultOf(self.run_confirmation([3, 3, 3]), TimeoutError)
        self.successResultOf(self.run_confirmation([3, 3, 0]))
        self.member.reads.wait_for_read_index.assert_called_with(for_learners=True)

    def test_undated_changes_get_the_samples_up_to_the_own_revision(self):
        self.commit(1001, "p")
        samples = [RevisionSample(revision, 1, 2) for revision in (499, 500, 501)]
        self.successResultOf(self.run_confirmation([0, 0], succeed(samples)))
        self.member.revision_sampler.fetch_leader_samples.assert_called_once_with(493)
        self.assertEqual(samples[:2], self.tracker.take_spans(1001)[0].leader_samples)

    def test_leader_without_samples_still_confirms(self):
        self.commit(1001, "p")
        self.successResultOf(self.run_confirmation([0, 0], fail(NoLeaderError())))
        self.assertTrue(self.tracker.has_spans)


class MissingWritesTests(RecordingCase):
    def check(self, revision=501, cluster_id="c", member_id="1", term=3, is_sole_voter=True, bump=(0, 0)):
        self.member.cluster_id, self.member.clustering.peer_ids = 12, lambda: [2]
        self.member.node.raft = Mock(term=3, is_sole_voter=is_sole_voter)
        check = MissingWritesCheck(self.member, "/backups", key_file="", bump=bump)
        self.loop.on_raft_entry[-1](Entry(term, 1001))
        check.compare(
            [
                Mock(id="t", highest_revision=one, cluster_id=cluster_id, member_id=member_id)
                for one in (1, revision)
            ]
        )
        return check

    def test_only_a_later_revision_in_the_target_is_logged(self):
        for revision in 499, 500, 501:
            with captured_logs() as events:
                self.check(revision)
            self.assertEqual(revision == 501, bool(events))

    def test_bump_hides_no_lost_writes_until_the_cluster_has_written(self):
        [warning] = self.check(revision=401, bump=(400, 500)).warnings(60)
        self.assertIn("continued from revision 400", warning.message)
        self.assertEqual([], list(self.check(revision=400, bump=(400, 500)).warnings(60)))
        self.assertEqual([], list(self.check(revision=401, bump=(400, 499)).warnings(60)))

    def test_backup_that_ends_with_the_bump_has_no_lost_writes(self):
        self.assertEqual([], list(self.check(revision=500, bump=(400, 500)).warnings(60)))

    def test_only_a_sole_voter_that_began_below_its_own_backup_has_lost_writes(self):
        for change in (
            {"revision": 499},
            {"revision": 500},
            {"cluster_id": "b"},
            {"cluster_id": "d"},
            {"member_id": "2"},
            {"term": 2},
            {"is_sole_voter": False},
        ):
            self.assertEqual([], list(self.check(**change).warnings(60)), change)
        check = self.check()
        self.clock.advance(60)
        self.assertEqual([0, 0, 1], [len(list(check.warnings(age))) for age in (59, 60, 61)])


class JobTests(RecordingCase):
    def test_backoff_doubles_from_one_second_to_its_limit_and_ends_with_a_success(self):
        attempts, failures = [], []

        async def work():
            attempts.append(self.clock.seconds() - 7)
            if len(attempts) != 5:
                raise OSError

        job = RetryingJob(work, failures.append, self.clock.seconds, 5)
        for _ in range(17):
            job.start()
            self.assertEqual(len(attempts) != 5, job.is_failing)
            self.clock.advance(1)
        self.assertEqual([0, 1, 3, 7, 12, 13, 14, 16], attempts)
        self.assertEqual(7, len(failures))

    def test_cancelled_job_is_no_failure_and_never_runs_again(self):
        async def work():
            await Deferred()

        job = RetryingJob(work, self.fail, self.clock.seconds, 5)
        job.start()
        self.clock.advance(30)
        self.assertEqual(30, job.running_seconds)
        job.cancel()
        job.start()
        self.clock.advance(30)
        self.assertEqual(0, job.running_seconds)
