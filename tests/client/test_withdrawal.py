"""How long the asyncio and blocking clients wait for the withdrawal of a failed attempt, on a fake clock."""

from types import SimpleNamespace

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix
from twistedetcd.bridge.handles import BaseElection, BaseLock
from twistedetcd.bridge.recipes import BaseSemaphore
from twistedetcd.bridge.session import ClientSession, PerProcessValue
from twistedetcd.client.timed_wait import OVERTIME_SECONDS_MAX
from twistedetcd.testing.cluster import ClusterMixin


class WithdrawalTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        thread = SimpleNamespace(reactor=self.client.clock)
        session = PerProcessValue(lambda: ClientSession(thread, self.client))
        self.lock, self.election = BaseLock(session, "L", 60), BaseElection(session, "L", 60)
        self.semaphore = BaseSemaphore(session, "S", 1, 60)
        self.result(self.client.lock("L").acquire())
        self.holder = self.result(self.client.semaphore("S", 1).acquire())

    def start(self, job):
        return Deferred.fromCoroutine(job._async_function())

    def die_after(self, attempt):
        """Drop the connections as soon as the attempt ends, as the end of the process would."""
        return attempt.addBoth(lambda result: self.client.channel.close().addCallback(lambda _: result))

    def assert_only_holders_are_left(self):
        self.cluster.advance(1)
        self.assertEqual(2, self.result(self.cluster.client().range(*prefix(""))).count)

    def test_lock_attempt_that_times_out_has_left_the_queue_when_it_fails(self):
        attempt = self.die_after(self.start(self.lock._acquire(1)))
        self.assertRaises(errors.WaitTimeoutError, self.result, attempt)
        self.assert_only_holders_are_left()

    def test_semaphore_attempt_that_times_out_has_left_the_queue_when_it_fails(self):
        attempt = self.die_after(self.start(self.semaphore._acquire(1)))
        self.assertRaises(errors.WaitTimeoutError, self.result, attempt)
        self.assert_only_holders_are_left()

    def test_try_that_loses_the_last_slot_has_left_the_queue_when_it_returns(self):
        self.result(self.holder.release())
        lease, rival = self.client.lease, self.cluster.client().semaphore("S", 1)
        self.patch(self.client, "lease", lambda ttl: rival.acquire().addCallback(lambda _: lease(ttl)))
        self.assertIsNone(self.result(self.die_after(self.start(self.semaphore._try_acquire()))))
        self.assert_only_holders_are_left()

    def test_withdrawal_in_an_outage_stays_within_the_overtime(self):
        timeout = 3
        attempts = [self.start(waiter._acquire(timeout)) for waiter in (self.lock, self.semaphore)]
        self.cluster.advance(1)
        self.cluster.pause("m1")
        self.cluster.advance(timeout - 1 + OVERTIME_SECONDS_MAX - 0.05)
        for attempt in attempts:
            self.assertIn("no quorum", str(self.failureResultOf(attempt, errors.CallTimeoutError).value))

    @extended
    def test_cancellation_is_immediate_and_its_cleanup_lasts_at_most_a_second(self):
        jobs = [
            self.lock._acquire(None),
            self.semaphore._acquire(60),
            self.election._make_campaign_job("", None),
        ]
        attempts = [self.start(job) for job in jobs]
        self.cluster.advance(1)
        self.cluster.pause("m1")
        for attempt in attempts:
            attempt.cancel()
            self.failureResultOf(attempt, CancelledError)
        cleanups = [self.start(job.make_cleanup_job()) for job in jobs]
        self.cluster.advance(0.9)
        for cleanup in cleanups:
            self.assertNoResult(cleanup)
        self.cluster.advance(0.2)
        for cleanup in cleanups:
            self.successResultOf(cleanup)
        self.cluster.heal()
        self.assert_only_holders_are_left()
