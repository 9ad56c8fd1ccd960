"""Send the same random requests to Go etcd and twistedetcd, and compare every response."""

import os
from collections.abc import Callable
from signal import SIGKILL, SIGTERM

import grpc  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.requests import KV, Case, Requests, case
from tests.interop.responses import Response, equivalent, normalised, rules_for
from tests.interop.servers import CALL_SECONDS_MAX, Server, our_server, reference_server, reference_version
from tests.tiers import LONG
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

# Any others may be tried with INTEROP_SEEDS=5,6,7.
SEEDS = [int(seed) for seed in os.environ.get("INTEROP_SEEDS", "1,2,3,4" if LONG else "1").split(",")]
REQUESTS_PER_SEED = 1500 if LONG else 600
# The signal that restarts twistedetcd before that request.
RESTARTS = {REQUESTS_PER_SEED // 3: SIGTERM, 2 * REQUESTS_PER_SEED // 3: SIGKILL}
INVALID_SORT_OPTION = Response(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
KEY_NOT_FOUND = Response(Code.INVALID_ARGUMENT, "etcdserver: key not found")


def send(server: Server, sent: Case) -> Callable[[], Response]:
    """Send a request; return a function that waits for the response."""
    pending = server.channel.unary_unary(sent.path).future(sent.raw, timeout=CALL_SECONDS_MAX)

    def response() -> Response:
        try:
            return normalised(sent.path, pending.result())
        except grpc.RpcError as error:
            refused: grpc.Call = error
            return Response(refused.code().value[0], refused.details() or "")

    return response


class DifferentialTests(SynchronousTestCase):
    def test_random_requests_get_the_same_responses_as_from_etcd(self) -> None:
        """twistedetcd is restarted on the way, so recovered state is compared too."""
        version = reference_version()
        self.rules = rules_for(version)
        used: set[str] = set()
        for seed in SEEDS:
            self.compare(seed, used)
        # Later patch releases of 3.5 have some of the changes of 3.6, so they need only some of its rules.
        if LONG and "INTEROP_SEEDS" not in os.environ and not (3, 5, 1) < version < (3, 6):
            self.assertEqual(set(self.rules), used, "a rule that nothing needs is wrong, or hides something")

    def compare(self, seed: int, used: set[str]) -> None:
        """Send one seed's requests to two new members."""
        theirs = reference_server(self.mktemp())
        self.addCleanup(theirs.clean_up)
        ours = our_server(self.mktemp())
        self.addCleanup(ours.clean_up)
        theirs.start("--unsafe-no-fsync")
        ours.start("--unsafe-no-fsync")
        requests = Requests(seed)
        for number in range(REQUESTS_PER_SEED):
            if number in RESTARTS:
                ours.stop(RESTARTS[number])
                ours.start("--unsafe-no-fsync")
            sent = requests.next()
            where = (
                f"seed {seed}, request {number}, revision {requests.revision}/{requests.compacted}: {sent}\n"
            )
            if sent.only_ours:
                self.assertEqual(INVALID_SORT_OPTION, send(ours, sent)(), where)
                continue
            our_pending, their_pending = send(ours, sent), send(theirs, sent)
            our_response, their_response = our_pending(), their_pending()
            if not equivalent(sent, their_response, our_response, self.rules, used):
                self.fail(f"{where}\netcd: {their_response}\nours: {our_response}")
            requests.revision = max(requests.revision, our_response.revision)
            if isinstance(sent.request, CompactionRequest) and our_response.code == Code.OK:
                requests.compacted = sent.request.revision
        theirs.clean_up()
        ours.clean_up()


class EtcdCrashingTransactionTests(SynchronousTestCase):
    """
    A transaction that deletes a key and then puts it with ``ignore_value`` crashes Go etcd at each start.
    """

    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()

    def current_revision(self) -> int:
        """The current revision."""
        revision: int = self.server.call(f"{KV}Range", RangeRequest(key=b"m")).header.revision
        return revision

    def test_put_with_ignore_value_of_a_key_deleted_in_the_same_txn_is_rejected(self) -> None:
        """It changes nothing, also after a restart."""
        self.server.call(f"{KV}Put", PutRequest(key=b"m", value=b"1"))
        before = self.server.call(f"{KV}Range", RangeRequest(key=b"m"))
        delete = RequestOp(request_delete_range=DeleteRangeRequest(key=b"a", range_end=b"\0"))
        for put in (
            PutRequest(key=b"m", ignore_value=True),
            PutRequest(key=b"m", value=b"2", ignore_lease=True),
        ):
            keep = RequestOp(request_put=put)
            for operations in (
                [delete, keep],
                [nested(delete), keep],
                [delete, nested(keep)],
                [nested(delete), nested(keep)],
                [nested(nested(delete, keep))],
                [RequestOp(request_put=PutRequest(key=b"b")), delete, keep],
            ):
                for branch in (TxnRequest(success=operations), failing(operations)):
                    self.assertEqual(KEY_NOT_FOUND, send(self.server, case("Txn", branch))(), branch)
        self.assertEqual(before, self.server.call(f"{KV}Range", RangeRequest(key=b"m")))
        self.server.stop()
        self.server.start()
        after = self.server.call(f"{KV}Range", RangeRequest(key=b"m"))
        self.assertEqual((before.kvs, before.header.revision), (after.kvs, after.header.revision))

    def test_put_with_ignore_value_succeeds_if_its_txn_has_not_deleted_the_key(self) -> None:
        keep = RequestOp(request_put=PutRequest(key=b"m", ignore_value=True))
        for operations, left in (
            ([RequestOp(request_delete_range=DeleteRangeRequest(key=b"n", range_end=b"\0")), keep], 1),
            ([RequestOp(request_delete_range=DeleteRangeRequest(key=b"m", range_end=b"a")), keep], 1),
            ([keep, RequestOp(request_delete_range=DeleteRangeRequest(key=b"a", range_end=b"\0"))], 0),
        ):
            self.server.call(f"{KV}Put", PutRequest(key=b"m", value=b"1"))
            self.server.call(f"{KV}Txn", TxnRequest(success=operations))
            kvs = self.server.call(f"{KV}Range", RangeRequest(key=b"m")).kvs
            self.assertEqual([b"1"] * left, [kv.value for kv in kvs])

    def test_accepted_deeply_nested_requests_are_replayed_from_the_wal_after_a_kill(self) -> None:
        """A WAL entry adds one level of nesting to the request."""
        group = (b"\x9b\x06", b"\x9c\x06")  # the unknown field 99, which begins and ends
        accepted = 0
        for depth in range(90, 110):
            put = PutRequest(key=b"k%d" % depth).SerializeToString() + group[0] * depth + group[1] * depth
            response = send(self.server, Case(f"{KV}Put", put))()
            self.assertIn(response.code, (Code.OK, Code.INTERNAL), depth)
            accepted += response.code == Code.OK
        request = TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k"))])
        for depth in range(1, 48):
            request = TxnRequest(success=[nested(*request.success)])
            accepted += send(self.server, case("Txn", request))().code == Code.OK
            self.assertEqual(accepted + 1, self.current_revision(), depth)
        # One level more, and no client in Python can decode the response, but the transaction is applied.
        operation = request.success[0].SerializeToString()
        for _ in range(2):
            operation = field(4, field(2, operation))  # TxnRequest.success in RequestOp.request_txn
        with self.assertRaises(DecodeError):
            send(self.server, Case(f"{KV}Txn", field(2, operation)))()
        before = self.current_revision()
        self.assertEqual(accepted + 2, before)
        self.server.stop(SIGKILL)
        self.server.start()
        self.assertEqual(before, self.current_revision())

    def test_random_txns_mixing_delete_and_ignore_value_never_crash_the_member(self) -> None:
        requests = Requests(67)
        messages = set()
        for _ in range(500 if LONG else 200):
            sent = requests.txn_that_may_kill()
            response = send(self.server, sent)()
            self.assertIn(
                response.code, (Code.OK, Code.INVALID_ARGUMENT, Code.NOT_FOUND, Code.OUT_OF_RANGE), sent
            )
            requests.revision = max(requests.revision, response.revision)
            messages.add(response.text)
        self.assertIn(KEY_NOT_FOUND.text, messages)
        before = self.current_revision()
        self.server.stop(SIGKILL)
        self.server.start()
        self.assertEqual(before, self.current_revision())


def field(number: int, data: bytes) -> bytes:
    """Encode a length-delimited field."""
    length = len(data)
    return (
        bytes((number << 3 | 2,))
        + (bytes((length,)) if length < 128 else bytes((length & 127 | 128, length >> 7)))
        + data
    )


def nested(*operations: RequestOp) -> RequestOp:
    """Return a nested transaction."""
    return RequestOp(request_txn=TxnRequest(success=operations))


def failing(operations: list[RequestOp]) -> TxnRequest:
    """Return a transaction that takes its failure branch."""
    compare = Compare(key=b"m", target=Compare.VERSION, result=Compare.LESS, version=0)
    return TxnRequest(compare=[compare], failure=operations)
