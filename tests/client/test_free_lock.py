"""The transaction that joins a lock's queue also shows whether the lock was free."""

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors
from twistedetcd.testing.cluster import ClusterMixin


@extended
class FreeLockTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result

    def lose_next_txn_response(self):
        def lose(response):
            raise errors.UnansweredError("connection lost")

        def txn_without_response(*parts):
            patch.restore()
            return self.client.txn(*parts).addCallback(lose)

        patch = self.patch(self.client, "txn", txn_without_response)

    def test_free_lock_takes_one_transaction_whose_revision_is_the_token(self):
        self.result(self.result(self.client.lock("L").acquire()).release())
        self.result(self.client.put("L0", "a key beside the queue"))
        txn, sent = self.client.txn, []
        self.patch(self.client, "txn", lambda *parts: sent.append(parts) or txn(*parts))
        held = self.result(self.client.lock("L").acquire())
        self.assertEqual(1, len(sent))
        self.assertEqual(self.result(self.client.get(held.key)).create_revision, held.token)

    def test_only_one_of_the_candidates_that_join_together_finds_the_lock_free(self):
        attempts = [self.client.prefixed("p/").lock("L").acquire() for _ in range(3)]
        for _ in range(3):
            self.cluster.advance(1)
            [first] = [attempt for attempt in attempts if attempt.called]
            attempts.remove(first)
            self.result(self.result(first).release())

    def test_candidate_that_joins_again_after_a_lost_response_still_waits_for_the_holder(self):
        holder = self.result(self.client.lock("L").acquire())
        self.lose_next_txn_response()
        attempt = self.client.lock("L").acquire()
        self.cluster.advance(1)
        self.assertNoResult(attempt)
        self.result(holder.release())
        self.assertEqual(holder.token + 1, self.result(attempt).token)
