"""The age of a revision survives restarts, and is never overestimated."""

import json
from random import Random

from twisted.internet.defer import fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.errors import DataDamagedError
from twistedetcd.server.revisions import revision_ages, revision_times
from twistedetcd.server.revisions.revision_ages import RevisionAges, SavedAges

HOUR, DAY = 3600, 86400


class RevisionAgeTests(SynchronousTestCase):
    def setUp(self):
        self.true_time, self.wall_offset, self.revision = 0, 1_700_000_000, 1
        self.is_caught_up, self.file, self.journal = True, None, []
        self.written_at = {1: 0}
        self.restart()

    def wall_clock(self):
        return self.true_time + self.wall_offset

    def read(self):
        return self.file and json.loads(self.file)

    def save(self, fields):
        self.file = json.dumps(fields)
        return succeed(None)

    def restart(self, downtime=0):
        self.true_time += downtime
        self.clock = Clock()
        self.times = revision_times.RevisionTimes(
            self.wall_clock,
            lambda: self.revision,
            self.journal,
            lambda one: succeed(self.journal.append(one)),
        )
        saved = SavedAges(self.read, self.save)
        self.ages = RevisionAges(self.clock, self.wall_clock, self.times, saved, lambda: self.is_caught_up)
        self.ages.start()

    def wait(self, seconds):
        self.true_time += seconds
        self.clock.advance(seconds)

    def write(self, count, seconds_apart):
        for _ in range(count):
            self.revision += 1
            self.written_at[self.revision] = self.true_time
            self.times.observe(self.revision)
            self.wait(seconds_apart)

    def assert_age(self, seconds, at_most):
        """Assert that the revision of an age is that old, and that the next one is not much older."""
        revision = self.ages.revision_of_age(seconds)
        self.assertGreaterEqual(self.true_time - self.written_at[revision], seconds)
        self.assertLessEqual(self.true_time - self.written_at[revision + 1], at_most)

    def test_ages_continue_through_restarts_and_downtime(self):
        for _ in range(30):
            self.write(5, 1)
            self.restart(downtime=HOUR)
        self.assert_age(8 * HOUR, at_most=8 * HOUR)

    def test_a_program_that_never_saves_uses_the_revision_times(self):
        for _ in range(30):
            self.write(1, 0.1)
            self.restart(downtime=HOUR)
        self.assertIsNone(self.file)
        self.assert_age(8 * HOUR + 60, at_most=8 * HOUR + 60)

    @extended
    def test_ages_reach_further_back_than_the_revision_times_in_bounded_space(self):
        self.patch(revision_ages, "SAVE_INTERVAL_SECONDS", DAY / 4)  # Saving every sample would be slow.
        self.write(20_000, 600)
        self.journal.clear()
        self.restart()
        for days in 1, 10, 100:
            self.assert_age(days * DAY, at_most=1.06 * days * DAY)
        self.assertLessEqual(len(self.read()["ages"]), revision_ages.SAMPLES_BEFORE_THINNING)

    def test_a_revision_without_a_time_counts_as_written_at_the_next_known_time(self):
        self.revision = 100
        self.restart(downtime=DAY)
        self.wait(1)
        self.assertEqual(self.ages.revision_of_age(10), 0)
        self.wait(10)
        self.assertEqual(self.ages.revision_of_age(10), 100)

    @extended
    def test_clock_steps_never_make_a_revision_older(self):
        for seed in range(30):
            self.setUp()
            random = Random(seed)
            for _ in range(30):
                self.write(random.randrange(5), random.choice((1, 100)))
                if random.random() < 0.5:
                    self.wall_offset += random.choice((-DAY, -30, 30, DAY))
                    self.wait(0.25)
                if random.random() < 0.5:
                    self.restart(downtime=random.choice((0, 50)))
                if revision := self.ages.revision_of_age(300):
                    self.assertGreaterEqual(self.true_time - self.written_at[revision], 300, seed)
            self.wait(1)
            self.wait(300)
            self.assertEqual(self.ages.revision_of_age(300), self.revision)

    def test_a_clock_that_was_ahead_at_startup_no_longer_counts_once_it_is_corrected(self):
        self.write(5, 1)
        self.wall_offset += DAY
        self.restart()
        self.wall_offset -= DAY
        self.assertEqual(self.ages.revision_of_age(60), 0)

    def test_revisions_that_a_new_cluster_discarded_lose_their_age(self):
        self.write(10, 100)
        self.revision, self.is_caught_up = 5, False
        self.restart()
        self.assertEqual(self.ages.revision_of_age(1), 0)
        self.is_caught_up = True
        self.wait(1)
        self.write(10, 1)
        self.assertEqual(self.ages.revision_of_age(60), 5)

    def test_a_damaged_file_makes_all_history_new(self):
        def read():
            raise DataDamagedError

        self.write(10, 100)
        self.read = read
        self.restart()
        self.assertEqual(self.ages.revision_of_age(60), 0)

    def test_a_failed_save_is_retried(self):
        failures, save = [OSError("full")], self.save
        self.save = lambda fields: fail(failures.pop()) if failures else save(fields)
        self.restart()
        self.wait(1)
        self.assertIsNone(self.file)
        self.wait(revision_ages.SAVE_INTERVAL_SECONDS)
        self.assertEqual(len(self.read()["ages"]), 1)
