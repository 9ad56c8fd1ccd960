"""When automatic compaction runs, and at which revision."""

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import Code, CompactedError, NotPrimaryError
from twistedetcd.server.revisions.autocompaction import (
    REVISION_POLL_SECONDS,
    AutoCompaction,
    CompactionRetention,
)

HOUR = 3600.0


class AutoCompactionTests(SynchronousTestCase):
    """A store whose revision is its age in minutes plus one."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.is_leader = True
        self.error_message = ""
        self.compacted: list[tuple[float, int]] = []

    def start_compactor(self, **retention: Any) -> None:
        self.compact_revision = -1
        auto = AutoCompaction(
            self.clock, CompactionRetention(**retention), self, self.revision_of_age, self.propose
        )
        auto.start()
        self.addCleanup(auto.stop)

    @property
    def revision(self) -> int:
        """The current revision."""
        return self.revision_of_age(0)

    def revision_of_age(self, seconds: float) -> int:
        return max(0, 1 + int((self.clock.seconds() - seconds) // 60))

    def ages(self) -> list[int]:
        """How old each revision was, in minutes, when it was compacted."""
        return [round(hours * 60) - revision + 1 for hours, revision in self.compacted]

    def propose(self, kind: str, request: Any, waiter: Any) -> None:
        """Record a compaction, or fail as the test has configured."""
        if not self.is_leader:
            raise NotPrimaryError
        if self.error_message:
            waiter.fail(Code.OUT_OF_RANGE, self.error_message)
            return
        self.compacted.append((self.clock.seconds() / HOUR, request.revision))
        self.compact_revision = request.revision
        waiter.reply(b"")

    def run_for(self, hours: float) -> None:
        """Let time pass, minute by minute."""
        for _ in range(round(hours * 60)):
            self.clock.advance(60.0)

    def test_periodic_mode_compacts_hourly_after_the_first_retention_period(self) -> None:
        self.start_compactor(seconds=5 * HOUR)
        self.run_for(7.5)
        self.assertEqual([5, 6, 7], [int(hours) for hours, _ in self.compacted])
        self.assertTrue(all(300 <= age <= 312 for age in self.ages()), self.compacted)

    def test_retention_below_an_hour_is_also_the_compaction_interval(self) -> None:
        self.start_compactor(seconds=HOUR / 2)
        self.run_for(2.1)
        self.assertEqual([0.5, 1.0, 1.5, 2.0], [int(2 * hours) / 2 for hours, _ in self.compacted])
        self.assertTrue(all(30 <= age <= 36 for age in self.ages()), self.compacted)

    def test_periodic_mode_compacts_soon_after_a_restart(self) -> None:
        self.clock.advance(9 * HOUR)
        self.start_compactor(seconds=8 * HOUR)
        self.clock.advance(0.1)
        self.assertEqual([480], self.ages())

    def test_revision_mode_compacts_all_but_recent_revisions_every_five_minutes(self) -> None:
        self.start_compactor(revisions=10)
        self.clock.advance(REVISION_POLL_SECONDS)
        self.assertEqual([], self.compacted)
        self.run_for(0.5)
        self.assertEqual([1, 6, 11, 16, 21, 26], [revision for _, revision in self.compacted])

    def test_follower_does_not_compact_until_it_becomes_leader(self) -> None:
        self.is_leader = False
        self.start_compactor(seconds=HOUR)
        self.run_for(3.0)
        self.assertEqual([], self.compacted)
        self.is_leader = True
        self.run_for(0.1)
        [(_, revision)] = self.compacted
        self.assertTrue(120 <= revision <= 130, revision)

    def test_failed_compaction_is_retried_unless_already_compacted(self) -> None:
        self.start_compactor(seconds=HOUR)
        self.error_message = "etcdserver: request timed out"
        self.run_for(1.15)
        self.error_message = ""
        self.run_for(0.1)
        self.assertEqual(1, len(self.compacted))
        self.error_message = CompactedError.message
        self.run_for(1.1)
        self.error_message = ""
        self.run_for(0.5)
        self.assertEqual(1, len(self.compacted))
