"""Waits with a timeout that begin before the cluster is up."""

from unittest.mock import Mock

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix
from twistedetcd.client.timed_wait import OVERTIME_SECONDS_MAX
from twistedetcd.testing.cluster import ClusterMixin

CALL_SECONDS = 1


class LateClusterTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(call_seconds=CALL_SECONDS), self.cluster.result

    def start_waits(self, timeout):
        return [
            self.client.mirror("M").wait_synced(timeout),
            self.client.lock("L").acquire(timeout),
            self.client.semaphore("S", 1).acquire(timeout),
            self.client.election("E").campaign("me", timeout),
        ]

    def test_wait_succeeds_if_the_cluster_starts_within_its_timeout(self):
        self.cluster.crash("m1")
        waits = self.start_waits(60)
        self.cluster.advance(5 * CALL_SECONDS)
        self.cluster.heal()
        loaded, *holders = map(self.result, waits)
        self.assertIsNone(loaded)
        self.assertTrue(self.result(self.client.txn([held.guard for held in holders], [])).succeeded)

    def test_wait_lasts_its_whole_time_and_names_the_cause(self):
        timeout = 5 * CALL_SECONDS
        self.cluster.crash("m1")
        waits = self.start_waits(timeout)
        self.cluster.advance(timeout - 0.1)
        for waiting in waits:
            self.assertNoResult(waiting)
        self.cluster.advance(0.1 + OVERTIME_SECONDS_MAX)
        for waiting in waits:
            self.assertIn("cannot connect", str(self.failureResultOf(waiting, errors.CallTimeoutError).value))

    def test_wait_without_a_positive_timeout_ends_with_its_first_call(self):
        self.cluster.crash("m1")
        waits = self.start_waits(None) + self.start_waits(0)
        self.cluster.advance(CALL_SECONDS + 0.1)
        for waiting in waits:
            self.failureResultOf(waiting, TimeoutError)

    @extended
    def test_missing_permission_ends_the_wait_at_once(self):
        admin = self.cluster.client()
        for name in ("root", "guest"):
            self.result(admin.add_user(name, "secret"))
        self.result(admin.grant_role("root", "root"))
        self.result(admin.enable_auth())
        self.client = self.cluster.client("guest", "secret")
        for waiting in self.start_waits(3600):
            self.assertRaises(errors.PermissionDeniedError, self.result, waiting, 5)

    def test_caller_that_gives_up_acquires_nothing_later(self):
        self.cluster.crash("m1")
        waits = self.start_waits(60)
        self.cluster.advance(2.5 * CALL_SECONDS)
        for waiting in waits:
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
        self.cluster.heal()
        self.cluster.advance(3)
        self.assertEqual(0, self.result(self.client.range(*prefix(""))).count)

    def test_closing_the_client_ends_the_wait(self):
        self.cluster.crash("m1")
        waits = self.start_waits(60)
        self.cluster.advance(2.5 * CALL_SECONDS)
        self.result(self.client.close())
        for waiting in waits:
            self.assertRaises(errors.ClientClosedError, self.result, waiting, 1)

    def test_cancelling_the_mirror_ends_the_wait(self):
        self.cluster.crash("m1")
        mirror = self.client.mirror("M")
        waiting = mirror.wait_synced(60)
        mirror.cancel()
        self.failureResultOf(waiting, errors.StoppedError)

    def test_campaign_behind_a_leader_times_out_and_withdraws(self):
        election = self.client.election("E")
        leadership = self.result(election.campaign("first", timeout=0))
        for timeout in (0, 1):
            self.assertRaises(errors.WaitTimeoutError, self.result, election.campaign("second", timeout))
        self.cluster.advance(0.1)
        self.assertEqual(
            [leadership.key], [one.key for one in self.result(self.client.range(*prefix("E"))).kvs]
        )

    def test_elected_candidate_with_a_silent_watch_does_not_report_another_leader(self):
        leadership = self.result(self.cluster.client().election("E").campaign("first"))
        self.patch(self.client.channel, "open", lambda *_: Mock(ended=Deferred()))
        waiting = self.client.election("E").campaign("second", timeout=1)
        self.cluster.advance(0.5)
        self.result(leadership.release())
        error = self.assertRaises(errors.CallTimeoutError, self.result, waiting)
        self.assertNotIsInstance(error, errors.WaitTimeoutError)
