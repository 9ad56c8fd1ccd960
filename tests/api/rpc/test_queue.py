"""What an abandoned Lock or Campaign call does with its key, which a repeated call may share."""

from twisted.internet.defer import Deferred

from tests.api.calls import FakeStream
from tests.api.rpc.test_election import ELECTION
from tests.api.rpc.test_lock import LOCK, STOPPED, QueueCase
from twistedetcd.api.inprocess import LocalCalls
from twistedetcd.errors import Code, LeaderChangedError, StoppedError
from twistedetcd.pb.v3election_pb2 import CampaignRequest, LeaderRequest, LeaderResponse
from twistedetcd.pb.v3lock_pb2 import LockRequest

NO_LEASE, LEASE, RIVAL = 0, 1, 2


class AbandonedCallRules:
    def setUp(self):
        super().setUp()
        self.grant(LEASE, RIVAL)

    def send(self, lease, **fields):
        """Make a call, and let no turn pass."""
        call = FakeStream()
        self.receivers[call] = self.methods[self.path.encode()].stream(call)
        request = self.request_class(name=b"n", lease=lease, **fields)
        self.receivers[call].message_received(request.SerializeToString())
        return call

    def join(self, lease):
        return self.start(self.path, self.request_class(name=b"n", lease=lease))

    def abandon(self, call):
        call.done = True
        self.receivers[call].cancelled()

    def abandon_at_next_read(self, call):
        get = LocalCalls.get

        def abandon_and_get(local, request):
            self.abandon(call)
            return get(local, request)

        self.patch(LocalCalls, "get", abandon_and_get)

    def abandon_with_a_late_deletion(self, call):
        """Abandon a waiting call, and return a function that lets its deletion arrive."""
        txn, delay = LocalCalls.txn, Deferred()
        delayed = self.patch(
            LocalCalls, "txn", lambda local, request: delay.addCallback(lambda _: txn(local, request))
        )
        self.abandon(call)
        delayed.restore()
        return lambda: delay.callback(None)

    def assert_late_deletion_spares(self, repeated, send_deletion):
        self.delete(b"n/2")
        self.assertTrue(repeated.finished)
        send_deletion()
        self.run_turns()
        self.assertEqual([b"n/1"], self.keys())
        self.assertFalse(self.join(RIVAL).done)

    def test_late_deletion_spares_a_repetition_that_has_won(self):
        self.join(RIVAL)
        send_deletion = self.abandon_with_a_late_deletion(self.join(LEASE))
        self.assert_late_deletion_spares(self.join(LEASE), send_deletion)

    def test_late_deletion_spares_a_repetition_that_joined_before_the_abandoned_call(self):
        self.join(RIVAL)
        repeated = self.join(LEASE)
        self.assert_late_deletion_spares(repeated, self.abandon_with_a_late_deletion(self.join(LEASE)))

    def test_abandoned_waiter_stays_queued_if_its_client_has_written_its_key(self):
        self.join(RIVAL)
        call = self.join(LEASE)
        self.put(b"n/1")
        self.cancel_call(call)
        self.assertEqual([b"n/1", b"n/2"], self.keys())

    def test_last_of_two_abandoned_waiters_leaves_the_queue(self):
        self.join(RIVAL)
        first, second = self.join(LEASE), self.join(LEASE)
        self.cancel_call(first)
        self.assertEqual([b"n/1", b"n/2"], self.keys())
        self.cancel_call(second)
        self.assertEqual([b"n/2"], self.keys())

    def test_call_that_is_not_repeated_writes_its_key_once(self):
        self.join(RIVAL)
        call = self.join(LEASE)
        revision = self.running.store.revision
        self.delete(b"n/2")
        self.assertTrue(call.finished)
        self.assertEqual(revision + 1, self.running.store.revision)

    def test_repetition_of_a_call_abandoned_while_joining_keeps_others_out(self):
        self.abandon(self.send(LEASE))
        self.assertTrue(self.join(LEASE).finished)
        self.assertFalse(self.join(RIVAL).done)

    def test_repetition_keeps_its_place_behind_the_holder(self):
        self.join(RIVAL)
        self.abandon(self.send(LEASE))
        repeated = self.join(LEASE)
        self.delete(b"n/2")
        self.assertTrue(repeated.finished)
        self.assertEqual([b"n/1"], self.keys())

    def test_holder_keeps_its_key_when_a_repetition_is_abandoned(self):
        self.join(LEASE)
        self.cancel_call(self.send(LEASE))
        self.assertEqual([b"n/1"], self.keys())

    def test_first_candidate_keeps_its_key_when_reads_fail(self):
        async def fail(local, request):
            raise LeaderChangedError

        self.patch(LocalCalls, "get", fail)
        self.join(LEASE)
        self.assertEqual([b"n/1"], self.keys())

    def test_call_abandoned_after_winning_leaves_its_key_to_its_lease(self):
        self.join(RIVAL)
        self.abandon_at_next_read(self.join(LEASE))
        self.delete(b"n/2")
        self.assertEqual([b"n/1"], self.keys())

    def test_call_abandoned_while_it_looks_for_its_predecessor_leaves_the_queue(self):
        self.join(RIVAL)
        self.abandon_at_next_read(self.send(LEASE))
        self.run_turns()
        self.assertEqual([b"n/2"], self.keys())
        self.assertEqual(0, self.running.watches.count)

    def test_call_without_a_lease_leaves_no_key_whenever_it_is_abandoned(self):
        self.join(RIVAL)
        for turns in range(5):
            call = self.send(NO_LEASE)
            for _ in range(turns):
                self.running.end_turn()
            self.cancel_call(call)
            self.assertEqual([b"n/2"], self.keys(), f"after {turns} turns")

    def test_call_without_a_lease_leaves_no_key_if_it_is_abandoned_while_joining(self):
        txn = LocalCalls.txn

        def txn_and_abandon(local, request):
            joining = txn(local, request)
            self.abandon(call)
            return joining

        self.patch(LocalCalls, "txn", txn_and_abandon)
        call = self.send(NO_LEASE)
        self.run_turns()
        self.assertEqual([], self.keys())

    def test_call_without_a_lease_leaves_no_key_if_it_is_abandoned_after_winning(self):
        self.join(RIVAL)
        self.abandon_at_next_read(self.join(NO_LEASE))
        self.delete(b"n/2")
        self.assertEqual([], self.keys())

    def test_graceful_stop_lets_a_joining_call_finish(self):
        call = self.send(LEASE)
        self.member.streams.drain(StoppedError())
        self.run_turns()
        self.assertTrue(call.finished)

    def test_graceful_stop_ends_a_waiting_call_which_leaves_the_queue(self):
        self.join(RIVAL)
        call = self.join(LEASE)
        self.member.streams.drain(StoppedError())
        self.assertEqual(STOPPED, call.status)
        self.run_turns()
        self.assertEqual([b"n/2"], self.keys())


class AbandonedLockTests(AbandonedCallRules, QueueCase):
    path = LOCK
    request_class = LockRequest


class AbandonedCampaignTests(AbandonedCallRules, QueueCase):
    path = f"{ELECTION}Campaign"
    request_class = CampaignRequest

    def test_abandoned_campaign_does_not_replace_the_value_of_its_repetition(self):
        self.join(LEASE)
        self.abandon(self.send(LEASE, value=b"outdated"))
        self.assertTrue(self.join(LEASE).finished)
        self.assertEqual(b"", self.value())

    def value(self):
        response = self.call_and_wait(f"{ELECTION}Leader", LeaderRequest(name=b"n"), LeaderResponse)
        return response.kv.value

    def test_campaign_whose_key_is_deleted_before_it_sets_a_new_value_is_not_elected(self):
        self.join(LEASE)
        txn, rewrite_delay = LocalCalls.txn, Deferred()

        def delay_rewrite(local, request):
            if request.failure:  # the transaction that joins the queue
                return txn(local, request)
            return rewrite_delay.addCallback(lambda _: txn(local, request))

        self.patch(LocalCalls, "txn", delay_rewrite)
        call = self.start(self.path, CampaignRequest(name=b"n", lease=LEASE, value=b"new"))
        self.delete(b"n/1")
        rewrite_delay.callback(None)
        self.run_turns()
        self.assertEqual((Code.UNKNOWN, "election: not leader"), call.status)
        self.assertEqual([], self.keys())

    def test_abandoned_campaign_with_a_new_value_leaves_the_queue(self):
        self.join(RIVAL)
        self.join(LEASE)
        self.cancel_call(self.start(self.path, CampaignRequest(name=b"n", lease=LEASE, value=b"new")))
        self.assertEqual([b"n/2"], self.keys())

    def test_campaign_that_has_become_first_when_it_sets_its_value_never_deletes_the_key(self):
        async def fail(local, request):
            raise LeaderChangedError

        self.join(RIVAL)
        repeated = self.join(LEASE)
        txn, delay = LocalCalls.txn, Deferred()

        def delay_new_value(local, request):
            if request.compare[0].create_revision:
                return delay.addCallback(lambda _: txn(local, request))
            return txn(local, request)

        delayed = self.patch(LocalCalls, "txn", delay_new_value)
        self.start(self.path, CampaignRequest(name=b"n", lease=LEASE, value=b"late"))
        delayed.restore()
        self.delete(b"n/2")
        self.assertTrue(repeated.finished)
        self.patch(LocalCalls, "get", fail)
        delay.callback(None)
        self.run_turns()
        self.assertEqual([b"n/1"], self.keys())
