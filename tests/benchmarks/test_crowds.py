"""Every crowd of the benchmark runs against real members."""

from twisted.trial.unittest import SynchronousTestCase

from benchmarks import crowds
from benchmarks.harness.programs import our_program
from tests.tiers import if_long


@if_long
class CrowdTests(SynchronousTestCase):
    def test_small_crowd_of_each_kind_disturbs_nothing(self):
        self.patch(crowds, "FLOOD_FACTOR", 0.1)
        for name, case in crowds.CASES.items():
            outcome = crowds.measure(our_program(""), case._replace(size=5))
            self.assertFalse(outcome.was_disturbed, name)
            if case.figure_title and not name.startswith("flood"):  # A recovery may take no time.
                self.assertGreater(outcome.figure, 0, name)
            self.assertEqual(bool(case.figure_title), outcome.figure is not None, name)
