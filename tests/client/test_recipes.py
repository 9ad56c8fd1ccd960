"""The recipes' rules for lost responses, waiting, long queues and closing."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import errors, prefix, txn
from twistedetcd.client.recipes import job_queue
from twistedetcd.testing.cluster import ClusterMixin


class RecipeTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.jobs = self.client.queue("Q")

    def keys(self, start=""):
        return [one.key for one in self.result(self.cluster.client().range(*prefix(start))).kvs]

    def record_calls(self, client, method):
        """Return a list that collects the results of a client's method."""
        results, call = [], getattr(client, method)

        def record(result):
            results.append(result)
            return result

        self.patch(client, method, lambda *args, **options: call(*args, **options).addCallback(record))
        return results

    def test_claim_and_finish_take_effect_once_if_their_responses_are_lost(self):
        keys, send, seen = [self.result(self.jobs.put(value)) for value in "ab"], self.client.txn, []

        async def lose_first_response(conditions, *branches):
            response = await send(conditions, *branches)
            if conditions and conditions not in seen:
                seen.append(conditions)
                raise errors.CallTimeoutError
            return response

        self.patch(self.client, "txn", lambda *parts: Deferred.fromCoroutine(lose_first_response(*parts)))
        job = self.result(self.jobs.take())
        self.assertEqual([job.guard.key], self.keys("Q/.queue/claims/"))
        self.result(job.finish(txn.put("done", "")))
        self.assertEqual((2, [keys[1], b"done"]), (len(seen), self.keys()))
        self.assertEqual(1, self.result(self.client.get("done")).version)

    def test_block_does_not_finish_a_job_whose_own_finish_was_rejected(self):
        async def consume():
            async with self.jobs.take() as job:
                with self.assertRaises(errors.DuplicateKeyError):
                    await job.finish(txn.put("a", ""), txn.put("a", ""))

        key = self.result(self.jobs.put("a"))
        self.result(consume())
        self.assertEqual(key, self.result(self.jobs.take(timeout=1)).key)

    def test_block_does_not_finish_a_job_whose_finish_had_invalid_arguments(self):
        async def consume():
            async with self.jobs.take() as job:
                self.assertRaises(TypeError, job.finish, "done")

        key = self.result(self.jobs.put("a"))
        self.result(consume())
        self.assertEqual(key, self.result(self.jobs.take(timeout=1)).key)

    def test_closing_client_claims_no_job_with_a_lease_that_it_will_not_revoke(self):
        self.result(self.jobs.put("a"))
        revocation, lease = Deferred(), self.result(self.client.lease(60))
        self.patch(lease, "revoke", lambda: revocation)
        closing, taking = self.client.close(), self.jobs.take()
        self.assertRaises(errors.ClientClosedError, self.result, taking)
        revocation.callback(None)
        self.result(closing)
        self.assertEqual([], self.keys("Q/.queue/claims/"))

    def test_one_job_wakes_only_the_first_two_consumers_and_closing_fails_the_rest(self):
        clients, takes = [self.cluster.client() for _ in range(4)], []
        for client in clients:
            takes.append(client.queue("Q").take())
            self.cluster.advance(1)
        calls = [self.record_calls(client, "call") for client in clients]
        self.result(self.jobs.put("a"))
        self.assertEqual(b"a", self.result(takes[0]).value)
        self.cluster.advance(1)
        self.assertEqual([True, True, False, False], [bool(each) for each in calls])
        for client, take in zip(clients[1:], takes[1:], strict=True):
            self.result(client.close())
            self.failureResultOf(take, errors.ClientClosedError)

    def test_long_queue_stays_in_order_and_is_counted_once_per_horizon(self):
        self.patch(job_queue, "HORIZON_JOBS", 10)
        keys = [self.result(self.jobs.put("")) for _ in range(30)]
        reads = self.record_calls(self.client, "range")
        for key in keys:
            job = self.result(self.jobs.take())
            self.assertEqual(key, job.key)
            self.result(job.finish())
        self.assertEqual([30, 30, 21, 21, 12, 12], [read.count for read in reads if read.count > 10])
        self.assertEqual([], self.keys())

    def test_semaphore_admits_waiters_in_order_of_arrival(self):
        semaphore, waiters = self.client.semaphore("S", 2), []
        for _ in range(4):
            waiters.append(semaphore.acquire())
            self.cluster.advance(1)
        self.result(self.successResultOf(waiters[1]).release())
        self.result(waiters[2])
        self.assertRaises(AssertionError, self.result, waiters[3], 1)

    def test_unidentified_exits_release_no_slot_until_all_blocks_have_ended(self):
        semaphore = self.client.semaphore("S", 2)

        async def call(method, *arguments):
            await method(*arguments)

        for _ in range(2):
            self.result(call(semaphore.__aenter__))
        self.assertRaises(RuntimeError, self.result, call(semaphore.__aexit__, None, None, None))
        self.assertEqual(2, len(self.keys()))
        self.result(call(semaphore.__aexit__, None, None, None))
        self.assertEqual([], self.keys())

    def test_replaced_registration_returns_after_its_successor_and_closing_removes_it(self):
        first, second = (self.result(self.client.register("a", value)) for value in "12")
        self.cluster.advance(1)
        self.assertEqual((False, True), (first.is_registered, second.is_registered))
        self.result(second.close())
        self.cluster.advance(1)
        self.assertEqual(b"1", self.result(self.client.get("a")).value)
        self.result(self.client.close())
        self.assertEqual([], self.keys())

    def test_mirror_is_disconnected_during_an_outage_and_a_ttl_expires(self):
        revision, mirror = self.result(self.client.put("a", "", ttl_seconds=30)), self.client.mirror("a")
        self.result(mirror.synced)
        self.cluster.crash("m1")
        self.cluster.advance(2)
        self.assertEqual((revision, False), (mirror.revision, mirror.is_connected))
        self.cluster.heal()
        self.cluster.advance(40)
        self.assertEqual((revision + 1, True, {}), (mirror.revision, mirror.is_connected, mirror.records))
