"""`create` among rivals, and when its request or response is lost."""

from twisted.internet.defer import CancelledError, Deferred, fail, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import errors
from twistedetcd.client.lease import LEASE_REVOKE_RPC_PATH
from twistedetcd.pb.rpc_pb2 import LeaseLeasesRequest
from twistedetcd.testing.cluster import ClusterMixin

TTL_SECONDS = 600
REVOCATION_DELAY_SECONDS = 0.8


class CreateTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.other = self.cluster.client(), self.cluster.client()
        self.result = self.cluster.result

    def create(self, value="mine"):
        return self.client.create("k", value, ttl_seconds=TTL_SECONDS)

    def lease_count(self):
        response = self.result(self.other.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest()))
        return len(response.leases)

    def lose_response(self, then=lambda: None):
        def on_response(_):
            then()
            raise errors.UnansweredError

        send = self.client.txn
        self.patch(self.client, "txn", lambda *parts: send(*parts).addCallback(on_response))

    def hold_request(self, outcome):
        """Return a list that receives the next transaction, which is not sent."""
        held = []

        def hold(*parts):
            held.extend(parts)
            patch.restore()
            return outcome

        patch = self.patch(self.client, "txn", hold)
        return held

    def test_only_an_absent_key_is_put(self):
        lease = self.result(self.client.lease(TTL_SECONDS))
        self.assertIs(True, self.result(self.client.create("k", "first", lease.id)))
        self.assertIs(False, self.result(self.client.create("k", "second")))
        self.assertIs(False, self.result(self.create()))
        record = self.result(self.client.get("k"))
        self.assertEqual((b"first", lease.id, 1), (record.value, record.lease, self.lease_count()))

    def test_one_of_many_wins_and_the_losers_leave_no_lease(self):
        results = self.result(gatherResults([self.create(str(number)) for number in range(30)]))
        self.assertEqual((1, 1), (sum(results), self.lease_count()))
        self.assertEqual(b"%d" % results.index(True), self.result(self.other.get("k")).value)

    def test_key_outlives_its_client_and_then_expires(self):
        self.result(self.client.create("k", "", ttl_seconds=3))
        self.result(self.client.close())
        self.assertFalse(self.result(self.other.create("k", "")))
        self.cluster.advance(4)
        self.assertTrue(self.result(self.other.create("k", "")))

    def test_invalid_arguments_are_refused_at_once(self):
        self.assertRaises(ValueError, self.client.create, "k", "", 7, ttl_seconds=5)
        self.assertRaises(ValueError, self.client.create, "k", "", ttl_seconds=0)
        self.assertRaises(TypeError, self.client.create, "k", "", ttl_seconds=1.5)

    def test_rejected_write_leaves_no_lease(self):
        self.hold_request(fail(errors.PermissionDeniedError()))
        self.assertRaises(errors.PermissionDeniedError, self.result, self.create())
        self.assertEqual(0, self.lease_count())

    def test_winner_whose_response_is_lost_finds_out(self):
        self.lose_response()
        self.assertIs(True, self.result(self.create()))

    def test_loser_whose_response_is_lost_does_not_claim_the_rivals_key(self):
        outcome = Deferred()
        self.hold_request(outcome)
        creating = self.create("same")
        self.cluster.advance(1)
        self.result(self.other.create("k", "same", ttl_seconds=TTL_SECONDS))
        outcome.errback(errors.UnansweredError())
        self.assertRaises(errors.UnansweredError, self.result, creating)
        self.assertEqual(b"same", self.result(self.other.get("k")).value)

    def test_late_request_is_rejected_so_that_repeating_is_safe(self):
        late = self.hold_request(fail(errors.UnansweredError()))
        self.assertRaises(errors.UnansweredError, self.result, self.create())
        self.assertRaises(errors.LeaseNotFoundError, self.result, self.other.txn(*late))
        self.assertTrue(self.result(self.create()))

    def test_request_of_a_caller_that_gave_up_is_rejected(self):
        late = self.hold_request(Deferred())
        creating = self.create()
        self.cluster.advance(1)
        creating.cancel()
        self.failureResultOf(creating, CancelledError)
        self.cluster.advance(1)
        self.assertRaises(errors.LeaseNotFoundError, self.result, self.other.txn(*late))

    def delay_revocations(self):
        send = self.client.channel.call

        def call(path, *parts):
            if path == LEASE_REVOKE_RPC_PATH:
                return deferLater(self.cluster.clock, REVOCATION_DELAY_SECONDS, send, path, *parts)
            return send(path, *parts)

        self.patch(self.client.channel, "call", call)

    def test_repeated_call_does_not_lose_to_the_write_of_a_cancelled_call(self):
        self.delay_revocations()
        held = self.hold_request(Deferred())
        creating = self.create("first")
        self.cluster.advance(1)
        self.assertTrue(self.result(self.other.txn(*held)).succeeded)
        creating.cancel()
        self.failureResultOf(creating, CancelledError)
        self.assertIs(True, self.result(self.create("second")))
        self.cluster.advance(1)
        self.assertEqual(b"second", self.result(self.other.get("k")).value)

    def test_caller_that_gives_up_does_not_cancel_the_revocation(self):
        self.delay_revocations()
        self.hold_request(fail(errors.UnansweredError()))
        creating = self.create()
        self.cluster.advance(REVOCATION_DELAY_SECONDS / 2)
        self.assertEqual(1, self.lease_count())
        creating.cancel()
        self.failureResultOf(creating, CancelledError)
        self.cluster.advance(1)
        self.assertEqual(0, self.lease_count())

    def test_outage_after_the_write_never_claims_that_nothing_was_sent(self):
        self.lose_response(then=lambda: self.cluster.crash("m1"))
        self.assertRaises(errors.UnansweredError, self.result, self.create())

    def test_lost_response_without_a_ttl_is_reported(self):
        self.lose_response()
        self.assertRaises(errors.UnansweredError, self.result, self.client.create("k", ""))
        self.assertFalse(self.result(self.other.create("k", "")))
