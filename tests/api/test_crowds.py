"""Reads, transactions and closed watches wait once others of their kind have used up the share of a turn."""

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from tests.api.calls import APICase
from tests.api.rpc.test_watch import WatchCase, Watcher, events, put
from tests.server.harness import MemberHarness
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.rpc import watch
from twistedetcd.apply import request as kinds
from twistedetcd.errors import AuthOldRevisionError, BackendError, CompactedError, StoppedError
from twistedetcd.mvcc.store import Store
from twistedetcd.pb.rpc_pb2 import (
    LeaseTimeToLiveRequest,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.server import apply_loop
from twistedetcd.util.turn_share import SHARE_SECONDS
from twistedetcd.util.work import run_to_completion

RANGE = "/etcdserverpb.KV/Range"
LIST = RangeRequest(key=b"a", range_end=b"z", serializable=True)
CROWD = 6


def make_slow(case, owner, name):
    """Let each call of a method take more than a share."""
    method = getattr(owner, name)

    def slowly(*arguments):
        case.running.clock.rightNow += 1.1 * SHARE_SECONDS
        return method(*arguments)

    case.patch(owner, name, slowly)


class ReadTests(APICase):
    def setUp(self):
        super().setUp()
        self.put(b"a")
        make_slow(self, Store, "read")
        self.channel = InProcessChannel(self.methods, self.running.clock)
        self.begin(RANGE, LIST)
        self.crowd = [self.channel.call(RANGE, LIST) for _ in range(CROWD)]

    def served_count(self):
        return sum(read.called for read in self.crowd)

    def test_each_turn_serves_a_share_of_the_lists(self):
        for turn in range(CROWD):
            self.assertEqual(turn, self.served_count())
            self.running.one_turn()
        self.assertEqual([1] * CROWD, [self.successResultOf(read).count for read in self.crowd])

    def test_long_turns_serve_more_lists(self):
        self.running.clock.rightNow += 1
        self.running.one_turn()
        self.assertEqual(CROWD // 2, self.served_count())

    def test_lists_of_one_connection_do_not_hold_up_another_connection(self):
        other = self.begin(RANGE, LIST)
        self.running.one_turn()
        self.running.one_turn()
        self.assertIsNotNone(other.replied)

    def test_single_get_in_any_form_and_a_query_of_a_ttl_do_not_wait(self):
        for path, request in (
            (RANGE, RangeRequest(key=b"a", serializable=True)),
            (RANGE, RangeRequest(key=b"a", limit=1, serializable=True)),
            (RANGE, RangeRequest(key=b"a" * 200, serializable=True)),
            ("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=1)),
        ):
            self.assertIsNotNone(self.begin(path, request).replied, request)

    def test_list_whose_caller_has_given_up_is_dropped_at_once(self):
        for read in self.crowd:
            read.cancel()
            self.failureResultOf(read, CancelledError)
        self.assertFalse(self.member.read_share.has_waiting_jobs)

    def test_compaction_fails_only_the_waiting_list_whose_revision_it_removes(self):
        old = self.begin(RANGE, RangeRequest(key=b"a", range_end=b"z", serializable=True, revision=2))
        current = self.begin(RANGE, LIST)
        self.member.store.put(b"b", b"v")
        run_to_completion(self.member.store.compact(3))
        self.running.end_turn()
        self.assertEqual((CompactedError.code, CompactedError.message), old.status)
        self.assertEqual(2, RangeResponse.FromString(current.replied).count)
        histograms = self.member.slow_request_log.durations.histograms()
        self.assertIn(("range", False), histograms)

    def test_anonymous_list_is_refused_if_authentication_was_enabled_while_it_waited(self):
        self.patch(self.member.auth, "enabled", True)
        self.running.end_turn()
        for read in self.crowd:
            self.failureResultOf(read, AuthOldRevisionError)

    def test_graceful_stop_serves_the_waiting_lists(self):
        stopped = self.member.stop()
        self.running.end_turn()
        self.successResultOf(stopped)
        self.assertEqual([1] * CROWD, [self.successResultOf(read).count for read in self.crowd])

    def test_failed_member_refuses_the_waiting_lists(self):
        self.member.failed(Failure(BackendError("the disk failed")))
        self.running.end_turn()
        for read in self.crowd:
            self.failureResultOf(read, StoppedError)

    def test_list_that_raises_fails_only_its_own_call(self):
        broken = self.patch(Store, "read", lambda store: 1 / 0)
        self.member.read_share.wait("other", 0).addCallback(lambda _: broken.restore())
        self.running.end_turn()
        self.assertIn("internal error", str(self.failureResultOf(self.crowd[0]).value))
        self.assertEqual(1, self.successResultOf(self.crowd[1]).count)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))


class TransactionTests(APICase):
    def setUp(self):
        super().setUp()
        make_slow(self, Store, "write")
        request = TxnRequest(success=[put(b"a"), {"request_range": LIST}])
        self.crowd = [self.running.propose(kinds.TXN, request) for _ in range(CROWD)]
        self.running.one_turn()

    def applied_count(self):
        return sum(self.running.done(*self.crowd))

    def assert_applied_in_order(self):
        revisions = [TxnResponse.FromString(client.outcome).header.revision for client in self.crowd]
        self.assertEqual(list(range(2, 2 + CROWD)), revisions)

    def test_each_turn_applies_a_share_of_the_transactions_and_a_later_write_follows_them(self):
        later = self.running.put(b"b")
        for turn in range(1, CROWD + 1):
            self.assertEqual(turn, self.applied_count())
            self.assertIsNone(later.outcome)
            self.running.one_turn()
        self.assert_applied_in_order()
        self.assertIsInstance(later.outcome, bytes)

    def test_linearizable_get_waits_for_the_postponed_transactions(self):
        response = self.call(RANGE, RangeRequest(key=b"a"), RangeResponse)
        self.assertEqual(CROWD, response.kvs[0].version)

    def test_only_the_end_of_a_long_backlog_waits(self):
        entry_bytes = self.member.apply_loop.backlog_bytes // (CROWD - 1)
        self.patch(apply_loop, "POSTPONED_BYTES_MAX", 2 * entry_bytes)
        self.running.one_turn()
        self.assertEqual(CROWD - 2, self.applied_count())

    def test_graceful_stop_applies_the_postponed_transactions_of_several_slices(self):
        self.patch(apply_loop, "BACKLOG_SLICE_BYTES", 1)
        stopped = self.member.stop()
        self.running.end_turn()
        self.successResultOf(stopped)
        self.assert_applied_in_order()

    def test_failed_member_applies_no_further_transaction(self):
        self.member.failed(Failure(BackendError("the disk failed")))
        self.running.end_turn()
        self.assertEqual(2, self.member.store.revision)
        self.assertEqual((StoppedError.code, StoppedError.message), self.crowd[-1].outcome)

    def test_failed_member_leaves_no_timer_for_the_postponed_transactions(self):
        self.member.failed(Failure(BackendError("the disk failed")))
        self.successResultOf(self.member.stop())
        self.assertEqual([], self.running.clock.getDelayedCalls())

    def test_stop_leaves_no_timer_for_transactions_that_are_held_for_a_compaction(self):
        self.patch(self.member.apply_loop, "_must_hold", lambda applied_index: True)
        self.running.one_turn()
        self.successResultOf(self.member.stop())
        self.assertEqual([], self.running.clock.getDelayedCalls())

    def test_start_replays_the_wal_without_postponing(self):
        self.running = MemberHarness(wal=self.running.wal)
        self.running.assembly.start()
        self.assertEqual(1 + CROWD, self.running.store.revision)


class ClosedStreamTests(WatchCase):
    def setUp(self):
        super().setUp()
        self.patch(watch, "CANCELLED_WATCHES_PER_STEP", 1)
        make_slow(self, self.member.watches, "cancel")

    def close_crowd(self, **fields):
        for _ in range(CROWD):
            self.watcher.create(**fields)
        self.watcher.fake.messages()
        self.watcher.receiver.cancelled()

    def test_each_turn_cancels_a_share_of_the_watches(self):
        self.close_crowd()
        for turn in range(1, CROWD + 1):
            self.assertEqual(CROWD - turn, self.member.watches.count)
            self.running.one_turn()

    def test_events_meanwhile_reach_only_the_open_streams(self):
        other = Watcher(self)
        other.create()
        self.close_crowd()
        self.put(b"a")
        self.assertEqual([], self.watcher.received())
        self.assertEqual([("PUT", b"a", 2)], events(other.received()[-1]))
        self.assertEqual(1, self.member.watches.count)

    def test_watch_that_is_compacted_meanwhile_is_cancelled_once(self):
        self.put(b"a")
        self.compact(2)
        self.close_crowd(start_revision=1)
        self.assertEqual([], self.watcher.received())
        self.assertEqual(0, self.member.watches.count)

    def test_stop_cancels_the_remaining_watches(self):
        self.close_crowd()
        self.successResultOf(self.member.stop())
        self.assertEqual(0, self.member.watches.count)
