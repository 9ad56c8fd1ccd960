"""
Every release takes effect after an outage, even if its caller has given up and closed the client.

A member drops the waiting writes of such a caller, except for revocations.  So each release must be one
revocation, with no other write before it.  The asyncio and blocking clients call the same methods.
"""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import EtcdClient, errors, prefix
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.testing.cluster import ClusterMixin

TTL_SECONDS = 600
"""No lease of a holder expires during a test."""


def give_up(waiting):
    waiting.addErrback(lambda failure: failure.trap(CancelledError)).cancel()


@extended
class NetworkReleaseTests(ClusterMixin, SynchronousTestCase):
    members = 3

    def setUp(self):
        super().setUp()
        self.client, self.other, self.result = self.connect(), self.cluster.client(), self.cluster.result

    def connect(self):
        return self.cluster.client()

    def keys(self):
        return [one.key for one in self.result(self.other.range(*prefix(""))).kvs]

    def lose_leader(self):
        self.cluster.partition(*([name] for name in self.cluster.names))
        self.cluster.advance(3)

    def close_and_heal(self):
        self.result(self.client.close())
        self.cluster.advance(0.1)
        self.cluster.heal()
        self.cluster.advance(1)

    def acquire_all(self):
        """Return a lock, a leadership, a slot, a job, a registration and a lease, each with a key."""
        client = self.client
        self.job_key = self.result(client.queue("Q").put(""))
        acquiring = [
            client.lock("L", TTL_SECONDS).acquire(),
            client.election("E", TTL_SECONDS).campaign(""),
            client.prefixed("p/").semaphore("S", 1, TTL_SECONDS).acquire(),
            client.queue("Q", TTL_SECONDS).take(),
            client.register("R", "", TTL_SECONDS),
            client.lease(TTL_SECONDS),
        ]
        held = [self.result(one) for one in acquiring]
        self.result(client.put("leased", "", held[-1].id))
        self.cluster.advance(1)
        self.assertEqual(len(held) + 1, len(self.keys()))
        return held

    def test_closing_releases_everything(self):
        self.held = self.acquire_all()
        self.lose_leader()
        self.close_and_heal()
        self.assertEqual([self.job_key], self.keys())

    def test_release_whose_caller_has_given_up_takes_effect(self):
        lock, leadership, slot, job, registration, lease = self.acquire_all()
        self.lose_leader()
        for release in (
            lock.release,
            leadership.resign,
            slot.release,
            job.release,
            registration.close,
            lease.revoke,
        ):
            give_up(release())
        self.close_and_heal()
        self.assertEqual([self.job_key], self.keys())

    def test_block_that_is_cancelled_releases_what_it_holds(self):
        async def hold(held):
            async with held:
                await Deferred()

        blocks = [Deferred.fromCoroutine(hold(held)) for held in self.acquire_all()]
        self.lose_leader()
        for block in blocks:
            give_up(block)
            block.cancel()  # the wait for the release
        self.close_and_heal()
        self.assertEqual([self.job_key], self.keys())

    def test_waiter_that_has_given_up_leaves_its_queue(self):
        self.result(self.other.lock("L", TTL_SECONDS).acquire())
        self.result(self.other.semaphore("S", 1, TTL_SECONDS).acquire())
        holders = self.keys()
        waits = [
            self.client.lock("L", TTL_SECONDS).acquire(),
            self.client.election("L", TTL_SECONDS).campaign(""),
            self.client.semaphore("S", 1, TTL_SECONDS).acquire(),
            self.client.queue("Q", TTL_SECONDS).take(),
        ]
        self.cluster.advance(1)
        self.assertEqual(len(holders) + len(waits), len(self.keys()))
        self.lose_leader()
        for waiting in waits:
            give_up(waiting)
        self.close_and_heal()
        self.assertEqual(holders, self.keys())

    def test_undelivered_job_returns_after_its_ttl_and_counts_as_an_attempt(self):
        """A withdrawal must write before it revokes, so it is the exception."""
        self.result(self.client.queue("Q").put(""))
        self.result(self.client.queue("Q", 20)._take_undelivered(None))
        self.lose_leader()
        self.close_and_heal()
        jobs = self.other.queue("Q")
        self.assertRaises(errors.WaitTimeoutError, self.result, jobs.take(timeout=0))
        job = self.result(jobs.take(timeout=30))
        self.assertEqual(2, job.attempts)
        self.result(job.finish())


@extended
class InProcessReleaseTests(NetworkReleaseTests):
    def connect(self):
        process = self.cluster._machine_named("m1").process
        return EtcdClient(InProcessChannel(process.assembly.methods, process.clock), process.clock)
