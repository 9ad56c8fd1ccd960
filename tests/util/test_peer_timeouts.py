"""Timeouts between members."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.peer_timeouts import scale_timeout


class ScaleTests(SynchronousTestCase):
    def test_timeout_grows_with_the_election_timeout_but_never_shrinks(self):
        for election_seconds, expected in ((0.1, 3.0), (1.0, 3.0), (1.5, 4.5), (50.0, 150.0)):
            self.assertEqual(expected, scale_timeout(3.0, election_seconds))
