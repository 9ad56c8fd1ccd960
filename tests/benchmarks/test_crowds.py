"""Every crowd of the benchmark runs against real members."""

from math import inf
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from benchmarks import crowds
from benchmarks.client.codec import CallError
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


@if_long
class FailedCrowdTests(SynchronousTestCase):
    def test_time_until_a_call_fails_is_not_reported_as_the_time_of_the_crowd(self):
        self.patch(crowds, "start_cluster", mock.MagicMock())
        self.patch(crowds, "_put_until", lambda client, ended: (0.0, False))
        self.patch(crowds, "AFTERMATH_SECONDS", 0)
        act = mock.Mock(side_effect=CallError(mock.Mock(status=b"8", text=b"too many requests")))
        outcome = crowds.measure(our_program(""), crowds.Case(1, "client fails", lambda *arguments: act))
        self.assertEqual((inf, True), (outcome.crowd_seconds, outcome.was_disturbed))
