"""Which cancelled calls a member skips, and which connections get the largest window."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, frames, headers, message, request, reset
from tests.server.harness import MemberHarness
from twistedetcd.api.overload import may_skip_cancelled_call, member_input_policy
from twistedetcd.errors import Code
from twistedetcd.pb.queues import delete_candidate_request
from twistedetcd.pb.rpc_pb2 import TxnRequest
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.server import Connection, Method
from twistedetcd.protocols.http2.framing import CONNECTION_RECEIVE_WINDOW, DEFAULT_WINDOW_BYTES, WINDOW_UPDATE
from twistedetcd.protocols.http2.receive_window import SMALL_WINDOW_BYTES
from twistedetcd.protocols.input_policy import InputPolicy

PUT = PATH_BY_NAME["KV/Put"].encode()
REVOKE = PATH_BY_NAME["Lease/LeaseRevoke"].encode()


class PolicyTests(SynchronousTestCase):
    def test_only_ranges_puts_and_transactions_may_be_skipped(self):
        skipped = {name for name, path in PATH_BY_NAME.items() if may_skip_cancelled_call(path.encode(), b"")}
        self.assertEqual({"KV/Range", "KV/Put", "KV/Txn"}, skipped)

    def test_transaction_may_be_skipped_unless_it_can_delete(self):
        delete = {"request_delete_range": {"key": b"a"}}
        for transaction, may_skip in (
            (TxnRequest(success=[{"request_put": {"key": b"a"}}], failure=[{"request_range": {}}]), True),
            (delete_candidate_request(b"lock/1", 2), False),
            (TxnRequest(failure=[delete]), False),
            (TxnRequest(success=[{"request_txn": {"success": [delete]}}]), False),
        ):
            verdict = may_skip_cancelled_call(b"/etcdserverpb.KV/Txn", transaction.SerializeToString())
            self.assertEqual(may_skip, verdict, transaction)

    def test_malformed_transaction_is_left_to_its_handler(self):
        self.assertFalse(may_skip_cancelled_call(b"/etcdserverpb.KV/Txn", b"\xff"))


def call(stream, path=PUT):
    return headers(stream, request(path)) + data(stream, message(b""))


class SkippingTests(SynchronousTestCase):
    policy = InputPolicy(may_skip=may_skip_cancelled_call)

    def started_streams(self, *frames):
        started = []
        method = Method(unary=lambda call, _: started.append(call.id))
        self.counters = CallCounters(lambda request: "label")
        self.connection = Connection(
            {PUT: method, REVOKE: method}, lambda: None, counters=self.counters, input_policy=self.policy
        )
        self.connection.receive(START + b"".join(frames), 0.0)
        return started

    def test_put_is_skipped_and_counts_as_cancelled_if_its_client_has_moved_on(self):
        self.assertEqual([3], self.started_streams(call(1), reset(1), call(3)))
        self.assertEqual(1, self.counters.totals()["label"].handled[Code.CANCELLED])
        self.assertEqual(1, self.connection.pending_unary_call_count)

    def test_last_puts_of_a_client_that_closes_start(self):
        self.assertEqual([1, 3], self.started_streams(call(1), call(3), reset(1), reset(3)))

    def test_revocation_starts(self):
        self.assertEqual([1, 3], self.started_streams(call(1, REVOKE), reset(1), call(3)))

    def test_server_skips_nothing_by_default(self):
        self.policy = None
        self.assertEqual([1, 3], self.started_streams(call(1), reset(1), call(3)))


class WindowTests(SynchronousTestCase):
    def window_after_opening(self, name):
        """Return the connection's window, as Go's client sees it once it has opened a stream."""
        path = PATH_BY_NAME[name].encode()
        policy = member_input_policy(MemberHarness().start().member)
        connection = Connection({path: Method(stream=lambda call: Mock())}, lambda: None, input_policy=policy)
        connection.receive(START + headers(1, [*request(path), (b"user-agent", b"grpc-go/1.71.1")]), 0.0)
        sent = frames(b"".join(connection.take_output()))
        updates = [one for one in sent if one.kind == WINDOW_UPDATE and not one.stream]
        return DEFAULT_WINDOW_BYTES + sum(int.from_bytes(one.payload, "big") for one in updates)

    def test_go_client_that_renews_leases_gets_the_largest_window(self):
        self.assertEqual(CONNECTION_RECEIVE_WINDOW, self.window_after_opening("Lease/LeaseKeepAlive"))

    def test_go_client_that_watches_keeps_the_small_window(self):
        self.assertEqual(SMALL_WINDOW_BYTES, self.window_after_opening("Watch/Watch"))
