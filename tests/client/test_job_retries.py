"""Jobs that return after a delay, and failed jobs that are put back."""

from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors
from twistedetcd.pb.rpc_pb2 import LeaseLeasesRequest, LeaseRevokeRequest
from twistedetcd.testing.cluster import ClusterMixin

DELAY_SECONDS = 4
CLAIM_TTL_SECONDS = 20
EXPIRY_LAG_SECONDS = 1
"""A leader looks for expired leases twice a second."""


class QueueCase(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.other = self.cluster.client(), self.cluster.client()
        self.result = self.cluster.result
        self.jobs = self.client.queue("Q", CLAIM_TTL_SECONDS, max_attempts=2)
        self.rival = self.other.queue("Q", max_attempts=2)
        self.key = self.result(self.jobs.put("a"))
        self.job = self.result(self.jobs.take())

    def take_now(self):
        """Return the job that another consumer gets at once."""
        return self.result(self.rival.take(timeout=0))

    def assert_no_job_is_free(self):
        self.assertRaises(errors.WaitTimeoutError, self.take_now)


class DelayTests(QueueCase):
    def release(self):
        return self.job.release(delay_seconds=DELAY_SECONDS)

    def assert_returns_after(self, seconds):
        self.cluster.advance(seconds - 1)
        self.assert_no_job_is_free()
        job = self.result(self.rival.take(), 1 + EXPIRY_LAG_SECONDS)
        self.assertEqual((self.key, 2), (job.key, job.attempts))
        self.result(job.finish())

    def lease_count(self):
        response = self.result(self.other.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest()))
        return len(response.leases)

    def test_delay_outlives_its_client(self):
        self.result(self.release())
        self.result(self.client.close())
        self.assertEqual((False, 1), (self.job.is_lost, self.lease_count()))
        self.assert_returns_after(DELAY_SECONDS)

    def test_delayed_job_is_counted_and_holds_up_no_other_job(self):
        self.result(self.release())
        self.assertRaises(errors.WaitTimeoutError, self.result, self.jobs.take(timeout=1))
        self.assertEqual(1, self.result(self.jobs.size()))
        self.result(self.jobs.put("b"))
        self.assertEqual(b"b", self.take_now().value)

    def test_delay_starts_again_after_a_restart(self):
        self.result(self.release())
        self.cluster.advance(DELAY_SECONDS - 1)
        self.cluster.crash("m1")
        self.cluster.heal()
        self.cluster.advance(DELAY_SECONDS - 2)
        self.assert_no_job_is_free()
        self.assertEqual(self.key, self.result(self.rival.take()).key)

    def test_shortest_delay_is_the_minimum_ttl(self):
        self.result(self.job.release(delay_seconds=1))
        self.assert_returns_after(2)

    def fail_first_attempts(self, is_sent):
        """Lose the first request or response of the grant, and of the transaction."""
        send, paths = self.client.call, set()

        async def call(path, request):
            is_first = path not in paths
            paths.add(path)
            if is_sent or not is_first:
                response = await send(path, request)
            if is_first:
                raise errors.UnansweredError
            return response

        self.cluster.advance(1)  # The attempt is counted.
        self.patch(self.client, "call", lambda *parts: Deferred.fromCoroutine(call(*parts)))

    def test_lost_requests_are_retried(self):
        self.fail_first_attempts(is_sent=False)
        self.result(self.release())
        self.assertFalse(self.job.is_lost)
        self.assert_returns_after(DELAY_SECONDS)

    def test_lost_responses_do_not_look_like_a_lost_claim(self):
        self.fail_first_attempts(is_sent=True)
        self.result(self.release())
        self.assertFalse(self.job.is_lost)
        self.assert_returns_after(DELAY_SECONDS)

    def test_job_returns_at_once_if_the_delay_passes_before_it_can_be_set(self):
        send, paused = self.client.txn, Deferred()
        self.cluster.advance(1)  # The attempt is counted.
        self.patch(self.client, "txn", lambda *parts: paused.addCallback(lambda _: send(*parts)))
        releasing = self.release()
        self.cluster.advance(DELAY_SECONDS + EXPIRY_LAG_SECONDS)
        paused.callback(None)
        self.result(releasing)
        self.assertEqual((False, self.key), (self.job.is_lost, self.take_now().key))

    def test_lost_claim_sets_no_delay_and_leaves_its_successor_alone(self):
        revoke = LeaseRevokeRequest(ID=self.job.lease.id)
        self.result(self.other.call("/etcdserverpb.Lease/LeaseRevoke", revoke))
        successor = self.take_now()
        self.result(self.release())
        self.assertEqual((True, 1), (self.job.is_lost, self.lease_count()))
        self.result(successor.finish())

    @extended
    def test_outage_beyond_the_ttl_ends_the_call_without_a_delay(self):
        self.cluster.crash("m1")
        self.result(self.job.release(delay_seconds=3600), CLAIM_TTL_SECONDS)
        self.assertTrue(self.job.is_lost)
        self.cluster.heal()
        self.assertEqual(self.key, self.result(self.rival.take()).key)

    def test_job_of_a_caller_that_gave_up_returns(self):
        releasing = self.release()
        releasing.cancel()
        self.failureResultOf(releasing, CancelledError)
        self.assertEqual(self.key, self.result(self.rival.take(), DELAY_SECONDS + EXPIRY_LAG_SECONDS).key)

    def test_last_attempt_has_no_delay(self):
        self.result(self.job.release())
        self.result(self.take_now().release(delay_seconds=3600))
        self.assert_no_job_is_free()
        self.assertEqual([b"a"], [record.value for record in self.result(self.jobs.failed())])

    def test_block_returns_the_job_after_an_invalid_delay_even_if_the_error_is_caught(self):
        async def release_in_block(job, seconds, error):
            async with job:
                with self.assertRaises(error):
                    await job.release(delay_seconds=seconds)

        self.result(self.job.release())
        unlimited = self.client.queue("Q")
        for seconds, error in [
            (-1, ValueError),
            (0.5, TypeError),
            (None, TypeError),
            (2**70, ValueError),
            (2**40, errors.LeaseTTLTooLargeError),
        ]:
            self.result(release_in_block(self.result(unlimited.take(), 1), seconds, error))
        self.assertEqual(self.key, self.result(unlimited.take(), 1).key)


class RequeueTests(QueueCase):
    def setUp(self):
        super().setUp()
        self.result(self.jobs.put("b"))
        self.result(self.job.release())
        for _ in range(3):
            self.result(self.take_now().release())
        self.assert_no_job_is_free()

    def test_failed_jobs_are_listed_oldest_first(self):
        self.assertEqual([b"a", b"b"], [record.value for record in self.result(self.jobs.failed())])
        self.assertEqual([b"a"], [record.value for record in self.result(self.jobs.failed(limit=1))])

    def test_job_returns_to_its_place_with_all_its_attempts(self):
        _, second = self.result(self.jobs.failed())
        self.assertEqual([True, True], [self.result(self.jobs.requeue(k)) for k in (second.key, self.key)])
        job = self.take_now()
        self.assertEqual((self.key, b"a", 1), (job.key, job.value, job.attempts))
        self.assertEqual([], self.result(self.jobs.failed()))
        self.assertFalse(self.result(self.jobs.requeue(self.key)))

    def test_one_of_many_callers_moves_the_job(self):
        self.assertEqual(1, sum(self.result(gatherResults([self.jobs.requeue(self.key) for _ in range(8)]))))
        self.assertEqual(1, self.take_now().attempts)

    def test_key_of_another_queue_is_refused(self):
        self.assertRaises(ValueError, self.client.queue("R").requeue, self.key)
