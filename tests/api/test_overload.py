"""A call that is read together with its cancellation."""

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, headers, message, request, reset
from twistedetcd.api.overload import may_skip_cancelled_call
from twistedetcd.errors import Code
from twistedetcd.pb.queues import delete_candidate_request
from twistedetcd.pb.rpc_pb2 import TxnRequest
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.server import Connection, Method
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
