"""
A stop runs to its end, and a start succeeds after it, whenever the application calls either.

Each action is taken at one point of each phase, and with ``INTEROP_LONG`` at every point.  A failure lists
the arguments with which ``python -m tests.interop.lifecycle_steps`` repeats each case.
"""

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.lifecycle_steps.cases import SCENARIOS
from tests.interop.lifecycle_steps.runner import Runner
from tests.tiers import LONG, if_long


class LifecycleStepTests(SynchronousTestCase):
    def check(self, scenario):
        runner = Runner(scenario, self.mktemp())
        self.addCleanup(runner.close)
        runner.start()
        run = runner.run_phase if LONG else runner.sample_phase
        results = [result for phase in SCENARIOS[scenario].phases for result in run(phase)]
        failures = [runner.describe(case, outcome) for case, outcome in results if outcome.problems]
        if failures:
            self.fail("\n".join([f"{len(failures)} of {len(results)} cases failed:", *failures]))
        self.assertTrue(any(outcome.has_acted for _, outcome in results), "no case reached its point")

    def test_single_member(self):
        self.check("single")

    @if_long
    def test_member_without_a_data_directory(self):
        self.check("new")

    @if_long
    def test_member_that_waits_for_its_data_directory(self):
        self.check("locked")

    def test_member_that_uploads_a_last_backup(self):
        self.check("backups")

    def test_self_managing_member(self):
        self.check("self-managing")

    @if_long
    def test_seed_that_forms_a_cluster(self):
        self.check("new-seed")

    def test_leader(self):
        self.check("leader")

    @if_long
    def test_follower(self):
        self.check("follower")
