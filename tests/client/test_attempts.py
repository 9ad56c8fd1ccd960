"""Which claims on a job count as attempts."""

from itertools import count

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix, txn
from twistedetcd.client.recipes.claim import COUNT_DELAY_SECONDS, Claim
from twistedetcd.testing.cluster import CLIENT_SIDE_NAME, ClusterMixin


class AttemptTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.jobs = self.client.queue("Q", 3)
        self.key = self.result(self.jobs.put("a"))

    def keys(self):
        return [one.key for one in self.result(self.client.range(*prefix("Q/"))).kvs]

    def stored_attempts(self):
        """Return the attempts as release 0.4.0 reads them."""
        return self.result(self.client.get(self.key)).version - 1

    def interrupt_at_each_step(self, interrupt, error):
        clock, attempts = self.cluster.clock, self.stored_attempts()
        for events in count(step=2):
            client = self.cluster.client()
            self.result(client.get("a"))
            taking, steps = client.prefixed("").queue("Q").take(), count(-events)
            clock.run_until(clock.seconds() + 5, lambda steps=steps: next(steps) >= 0)
            if taking.called:
                break
            interrupt(client, taking)
            self.assertRaises(error, self.result, taking)
            self.cluster.advance(0.1)
            self.result(client.close())
            self.assertEqual(([self.key], attempts), (self.keys(), self.stored_attempts()))
        job = self.result(taking)
        self.assertEqual((True, attempts + 1), (events > 5, job.attempts))
        self.result(job.release())
        self.cluster.advance(0.1)

    def test_take_that_is_cancelled_at_any_step_counts_no_attempt(self):
        self.interrupt_at_each_step(lambda _, taking: taking.cancel(), CancelledError)

    @extended
    def test_take_whose_client_closes_at_any_step_counts_no_attempt(self):
        def cancel_and_close(client, taking):
            taking.cancel()
            client.close()

        self.interrupt_at_each_step(cancel_and_close, CancelledError)
        self.interrupt_at_each_step(lambda client, _: client.close(), errors.ClientClosedError)

    def test_claim_that_arrives_after_its_withdrawal_has_no_effect(self):
        send, withheld = self.client.txn, []

        def reorder(conditions, *branches):
            if conditions and not withheld:
                withheld.append((conditions, *branches))
                return Deferred()
            response = send(conditions, *branches)
            return response.addCallback(lambda _: send(*withheld[0])) if withheld else response

        patch, taking = self.patch(self.client, "txn", reorder), self.jobs.take()
        self.cluster.advance(0.5)
        taking.cancel()
        self.failureResultOf(taking, CancelledError)
        self.cluster.advance(0.5)
        patch.restore()
        self.assertEqual(([self.key], 0), (self.keys(), self.stored_attempts()))

    def test_claim_whose_lease_ends_in_an_outage_before_it_returns_is_not_counted(self):
        get = self.client.get

        def cut_off(key):
            patch.restore()
            self.cluster.partition([CLIENT_SIDE_NAME])
            return get(key)

        patch, taking = self.patch(self.client, "get", cut_off), self.jobs.take()
        self.cluster.advance(20)
        self.cluster.heal()
        job = self.result(taking)
        self.assertEqual(1, job.attempts)
        self.result(job.finish())

    def test_consumer_that_dies_before_counting_is_counted_by_the_next_claim(self):
        self.patch(Claim, "confirm", lambda claim: claim.lease.stop())
        self.assertEqual([1, 2, 3], [self.result(self.jobs.take()).attempts for _ in range(3)])

    def test_attempt_is_stored_when_the_job_is_released_or_held_for_a_while(self):
        self.result(self.result(self.jobs.take()).release())
        self.cluster.advance(COUNT_DELAY_SECONDS / 5)
        self.assertEqual(1, self.stored_attempts())
        job = self.result(self.jobs.take())
        self.cluster.advance(2 * COUNT_DELAY_SECONDS)
        self.assertEqual((2, 2), (job.attempts, self.stored_attempts()))
        self.result(job.finish())
        self.assertEqual([], self.keys())

    def test_quick_job_costs_only_a_grant_a_claim_a_finish_and_a_revocation(self):
        before = self.result(self.client.status()).raftIndex
        job = self.result(self.jobs.take())
        self.cluster.advance(COUNT_DELAY_SECONDS / 2)
        self.result(job.finish())
        self.cluster.advance(2 * COUNT_DELAY_SECONDS)
        self.assertEqual(before + 4, self.result(self.client.status()).raftIndex)

    def test_finish_leaves_the_caller_all_but_two_operations_of_a_transaction(self):
        self.result(self.result(self.jobs.take()).finish(txn.put(str(number), "") for number in range(126)))
        self.cluster.advance(0.1)
        self.assertEqual([], self.keys())

    def test_take_deletes_the_uncounted_claim_of_a_job_that_is_gone(self):
        self.patch(Claim, "confirm", lambda claim: claim.lease.give_up())
        self.result(self.jobs.take())
        self.result(self.client.delete(self.key))
        self.cluster.advance(0.1)
        self.assertEqual([self.key.replace(b"jobs", b"uncounted")], self.keys())
        self.assertRaises(errors.WaitTimeoutError, self.result, self.jobs.take(timeout=0))
        self.assertEqual([], self.keys())
