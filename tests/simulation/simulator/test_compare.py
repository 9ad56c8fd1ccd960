"""The command that compares the simulation with that of a git revision."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.compare import ROOT, first_difference, transcript_of
from tests.tiers import if_long


class CompareTests(SynchronousTestCase):
    @if_long
    def test_seed_gives_the_same_calls_packets_and_log_events_in_each_process(self):
        first, second = (transcript_of(ROOT, ["--seed=1", "--seconds=1"]) for _ in range(2))
        self.assertEqual("", first_difference(first, second))
        for text in (" -> header ", "sent: ", "logged: "):
            self.assertTrue(any(text in line for line in first), text)

    def test_changed_or_missing_line_is_a_difference(self):
        self.assertIn("line 2 differs", first_difference(["a", "b"], ["a", "c"]))
        self.assertIn("line 2 differs", first_difference(["a", "b"], ["a"]))
