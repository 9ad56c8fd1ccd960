"""On real members, a call fails only if a fault reached it."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.drills.cluster import CHECKOUT, EMBEDDED, find_program
from tests.interop.drills.disturbances import DISTURBANCES
from tests.interop.drills.drill import describe_failures, run_drill
from tests.interop.drills.loads import BURST, READS, SMALL
from tests.interop.drills.rule import FOLLOWER, LEADER, Call, Interval, MayFail, needless_failures
from tests.tiers import if_long, quick

EXTENDED_DISTURBANCES = ("restart-follower",)


@quick
class RuleTests(SynchronousTestCase):
    def test_failure_is_needless_unless_it_overlaps_the_fault_and_one_row_covers_it(self):
        fault = Interval(10, 20)
        may_fail = [
            MayFail([SMALL], [FOLLOWER], "timed out", may_be_stored=False),
            MayFail([BURST], [LEADER]),
        ]
        covered = Call(SMALL, FOLLOWER, Interval(12, 13), "request timed out")
        for changes, is_needless in (
            ({}, False),
            ({"interval": Interval(5, 11)}, False),
            ({"interval": Interval(19, 25)}, False),
            ({"interval": Interval(5, 25)}, False),
            ({"interval": Interval(5, 9)}, True),
            ({"interval": Interval(21, 25)}, True),
            ({"interval": Interval(21, 25), "error": None}, False),
            ({"load": READS}, True),
            ({"role": LEADER}, True),
            ({"error": "permission denied"}, True),
            ({"is_stored": True}, True),
            ({"load": BURST, "role": LEADER, "error": "any error", "is_stored": True}, False),
        ):
            call = covered._replace(**changes)
            self.assertEqual(
                [call] if is_needless else [], needless_failures([call], fault, may_fail), changes
            )

    def test_no_call_may_fail_without_a_row(self):
        call = Call(SMALL, FOLLOWER, Interval(12, 13), "request timed out")
        self.assertEqual([call], needless_failures([call], call.interval, may_fail=[]))


class DrillTests(SynchronousTestCase):
    """Has a test for each row of `DISTURBANCES`."""

    server = CHECKOUT


def add_drill_test(name):
    def test(self):
        outcome = run_drill(DISTURBANCES[name], self.mktemp(), find_program(self.server, Path(self.mktemp())))
        self.assertEqual([], describe_failures(outcome.needless_failures))

    test.__name__ = f"test_{name.replace('-', '_')}_fails_only_the_calls_that_it_reaches"
    setattr(DrillTests, test.__name__, test if name in EXTENDED_DISTURBANCES else if_long(test))


for name in DISTURBANCES:
    add_drill_test(name)


@if_long
class EmbeddedDrillTests(DrillTests):
    server = EMBEDDED


@if_long
class KnownBugTests(SynchronousTestCase):
    """The drills detect the bugs of release 0.7.0."""

    def needlessly_failed_loads(self, disturbance):
        outcome = run_drill(disturbance, self.mktemp(), find_program("0.7.0", Path(self.mktemp())))
        return {(call.load, call.role) for call in outcome.needless_failures}

    def test_drill_detects_that_a_new_user_fails_waiting_writes(self):
        self.assertIn((BURST, LEADER), self.needlessly_failed_loads(DISTURBANCES["new-user"]))

    def test_drill_detects_that_lost_forwarded_writes_block_later_ones(self):
        # The block ends after a request timeout, here 45 s. A later write must reach its deadline of 15 s
        # before that, even if a busy machine starts it late.
        disturbance = DISTURBANCES["peer-reset"]._replace(flags=["--election-timeout=20000"])
        self.assertIn((BURST, FOLLOWER), self.needlessly_failed_loads(disturbance))
