"""Compactions that nobody asks for: when, and of what."""

from __future__ import annotations

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import Code, CompactedError, NotPrimaryError
from twistedetcd.server.storage.autocompaction import REVISION_LOOK_SECONDS, AutoCompaction, Retention

HOUR = 3600.0


class AutoCompactionTests(SynchronousTestCase):
    """A store whose revision is its age in minutes, and one more."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.leads = True
        self.refusal = ""
        self.compacted: list[tuple[float, int]] = []

    def begin(self, **retention: Any) -> None:
        """Start it."""
        auto = AutoCompaction(self.clock, Retention(**retention), self.revision, self.propose)
        auto.start()
        self.addCleanup(auto.stop)

    def revision(self) -> int:
        """That of now."""
        return 1 + int(self.clock.seconds() // 60)

    def ages(self) -> list[int]:
        """How old each revision was, in minutes, when it was compacted."""
        return [round(hours * 60) - revision + 1 for hours, revision in self.compacted]

    def propose(self, kind: str, request: Any, waiter: Any) -> None:
        """What the leader does."""
        if not self.leads:
            raise NotPrimaryError
        if self.refusal:
            waiter.fail(Code.OUT_OF_RANGE, self.refusal)
            return
        self.compacted.append((self.clock.seconds() / HOUR, request.revision))
        waiter.reply(b"")

    def run_for(self, hours: float) -> None:
        """Let time pass, minute by minute."""
        for _ in range(round(hours * 60)):
            self.clock.advance(60.0)

    def test_by_time(self) -> None:
        """What is older than the time goes, once an hour or more often; at first after all of that time."""
        self.begin(seconds=5 * HOUR)
        self.run_for(7.5)
        self.assertEqual([5.0, 6.0, 7.0], [hours for hours, _ in self.compacted])
        self.assertTrue(all(300 <= age <= 312 for age in self.ages()), self.compacted)

    def test_short_time(self) -> None:
        """A time below an hour is the interval, too."""
        self.begin(seconds=HOUR / 2)
        self.run_for(2.0)
        self.assertEqual([0.5, 1.0, 1.5, 2.0], [hours for hours, _ in self.compacted])
        self.assertTrue(all(30 <= age <= 36 for age in self.ages()), self.compacted)

    def test_by_revision(self) -> None:
        """All but the last revisions go, every five minutes."""
        self.begin(revisions=10)
        self.clock.advance(REVISION_LOOK_SECONDS)
        self.assertEqual([], self.compacted)
        self.run_for(0.5)
        self.assertEqual([1, 6, 11, 16, 21, 26], [revision for _, revision in self.compacted])

    def test_leader_only(self) -> None:
        """A member that does not lead notes the revisions, and can go on at once when it does."""
        self.leads = False
        self.begin(seconds=HOUR)
        self.run_for(3.0)
        self.assertEqual([], self.compacted)
        self.leads = True
        self.run_for(0.1)
        [(_, revision)] = self.compacted
        self.assertTrue(115 <= revision <= 130, revision)

    def test_refused(self) -> None:
        """What was compacted by a client is done; any other refusal is tried again at the next look."""
        self.begin(seconds=HOUR)
        self.refusal = "etcdserver: request timed out"
        self.run_for(1.05)
        self.refusal = ""
        self.run_for(0.1)
        self.assertEqual(1, len(self.compacted))
        self.refusal = CompactedError.message
        self.run_for(1.1)
        self.refusal = ""
        self.run_for(0.5)
        self.assertEqual(1, len(self.compacted))
