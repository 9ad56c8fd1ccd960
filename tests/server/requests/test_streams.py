"""Streams that require a leader outlast an election."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.server.requests.streams import LEADERLESS_CHECKS_MAX, StreamRegistry
from twistedetcd.util.timer import set_origin


class LeaderCheckTests(SynchronousTestCase):
    def test_each_check_waits_a_whole_election_timeout_whenever_other_periodic_jobs_run(self):
        clock, errors = Clock(), []
        set_origin(clock, 0.25)
        streams = StreamRegistry(clock, has_leader=lambda: False, leader_check_interval_seconds=1.0)
        streams.add(lambda error: errors.append(error), "watch", needs_leader=True)
        clock.pump([0.125] * (8 * LEADERLESS_CHECKS_MAX - 1))
        self.assertEqual([], errors)
        clock.advance(0.125)
        self.assertEqual(1, len(errors))
