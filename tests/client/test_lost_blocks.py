"""The end of a block reports a lost lock, leadership or slot, unless the program already knows."""

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.errors import ElectionNotLeaderError, LockLostError, SessionExpiredError
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest
from twistedetcd.testing.cluster import ClusterMixin

TTL_SECONDS = 3


class LostBlockRules(ClusterMixin):
    members = 1

    def setUp(self):
        super().setUp()
        self.client, self.other = self.cluster.client(), self.cluster.client()

    def run_block(self, body):
        async def block():
            async with self.enter() as held:
                await body(held)
            return held

        return self.cluster.result(Deferred.fromCoroutine(block()))

    def revoke(self, held):
        return self.other.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=held.lease.id))

    async def outlast_the_lease(self, held):
        await self.revoke(held)
        await deferLater(self.cluster.clock, TTL_SECONDS)

    def test_block_that_outlasts_its_lease_raises(self):
        self.assertRaises(LockLostError, self.run_block, self.outlast_the_lease)

    def test_block_raises_even_if_the_client_has_not_noticed_the_loss(self):
        self.assertRaises(LockLostError, self.run_block, self.revoke)
        self.assertRaises(LockLostError, self.run_block, lambda held: self.other.delete(held.key))

    def test_block_raises_if_ended_has_not_fired_yet(self):
        async def body(held):
            held.lease.ended.addCallback(lambda _: None)
            await self.revoke(held)

        self.assertRaises(LockLostError, self.run_block, body)

    def test_error_of_the_block_takes_precedence(self):
        async def body(held):
            await self.outlast_the_lease(held)
            raise ZeroDivisionError

        self.assertRaises(ZeroDivisionError, self.run_block, body)

    def test_block_that_has_waited_for_ended_ends_normally(self):
        async def body(held):
            await self.revoke(held)
            await held.lease.ended

        self.assertTrue(self.run_block(body).is_lost)

    def test_block_that_has_caught_the_loss_ends_normally(self):
        async def catch_from_during(held):
            with self.assertRaises(SessionExpiredError):
                await held.lease.during(self.outlast_the_lease(held))

        async def catch_from_verify(held):
            await self.other.delete(held.key)
            with self.assertRaises(LockLostError):
                await held.verify()

        for body in (catch_from_during, catch_from_verify):
            self.assertTrue(self.run_block(body).is_lost)

    def test_block_that_releases_early_ends_normally(self):
        self.assertFalse(self.run_block(lambda held: held.release()).is_lost)


@extended
class LostLockTests(LostBlockRules, SynchronousTestCase):
    def enter(self):
        return self.client.prefixed("p/").lock("L", TTL_SECONDS)

    def setUp(self):
        super().setUp()
        self.other = self.other.prefixed("p/")


@extended
class LostLeadershipTests(LostBlockRules, SynchronousTestCase):
    def enter(self):
        return self.client.election("E", TTL_SECONDS).campaign("me")

    def test_block_whose_proclamation_was_refused_ends_normally(self):
        async def body(held):
            await self.other.delete(held.key)
            with self.assertRaises(ElectionNotLeaderError):
                await held.proclaim("still me")

        self.assertTrue(self.run_block(body).is_released)


@extended
class LostSlotTests(LostBlockRules, SynchronousTestCase):
    def enter(self):
        return self.client.semaphore("S", 1, TTL_SECONDS)
