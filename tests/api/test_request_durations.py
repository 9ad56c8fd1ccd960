"""``etcd_server_request_duration_seconds`` counts each request once, with etcd 3.7's labels and buckets."""

from tests.api.calls import APICase
from tests.api.metric_samples import samples
from tests.api.rpc.test_kv import TXN
from tests.api.test_methods import DELETE, PUT, RANGE
from tests.server.harness import HeldWAL, MemberHarness
from tests.tiers import extended
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics import Metrics
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedetcd.util.work import SLICE_KEYS

NAME = "etcd_server_request_duration_seconds"


@extended
class RequestDurationTests(APICase):
    def setUp(self) -> None:
        self.wal = HeldWAL()
        self.running = MemberHarness(self.wal).start()
        self.member = self.running.member
        self.methods = methods(self.member, txn_operations_max=3)

    def sample(self, suffix: str, kind: str, success: str = "true", bound: str = "") -> float:
        labels = f"{f'le={bound},' if bound else ''}success={success},type={kind}"
        return samples(Metrics(self.member).text()).get(f"{NAME}_{suffix}{{{labels}}}", 0)

    def test_writes_of_one_batch_are_timed_from_their_own_arrival(self) -> None:
        self.wal.holding = True
        for seconds in (1.0, 0.2):
            self.begin(PUT, PutRequest(key=b"a"))
            self.begin(DELETE, DeleteRangeRequest(key=b"b"))
            self.begin(PUT, PutRequest(key=b"rejected", ignore_value=True))
            self.running.end_turn()
            self.running.pump(seconds)
        self.wal.holding = False
        self.wal.release_all()
        self.running.end_turn()
        bounds = ("0.128", "0.256", "1.024", "2.048", "8.192")
        self.assertEqual([0, 2, 2, 4, 4], [self.sample("bucket", "Put", bound=bound) for bound in bounds])
        self.assertEqual(2, self.sample("count", "DeleteRange"))

    def test_timed_out_write_counts_once_as_a_failure(self) -> None:
        self.wal.holding = True
        self.begin(PUT, PutRequest(key=b"a"))
        self.running.end_turn()
        self.running.pump(8.0)
        self.wal.holding = False
        self.wal.release_all()
        self.running.end_turn()
        self.assertEqual((0, 1), (self.sample("count", "Put"), self.sample("count", "Put", "false")))

    def test_reads_are_counted_by_type_and_outcome_on_every_path(self) -> None:
        for serializable in (False, True):
            for fields in ({}, {"range_end": b"z"}, {"revision": 99}):
                request = RangeRequest(key=b"a", serializable=serializable, **fields)
                self.begin(RANGE, request)
                self.begin(TXN, TxnRequest(success=[RequestOp(request_range=request)]))
        self.member.reads.wait_for_read_index()
        self.running.end_turn()
        for kind in ("Range", "ReadonlyTxn"):
            self.assertEqual((4, 2), (self.sample("count", kind), self.sample("count", kind, "false")), kind)

    def test_timed_out_read_counts_as_a_failure(self) -> None:
        self.patch(self.running.node.raft, "immediate_read_index", lambda: None)
        self.patch(self.running.node.reads, "_request_read_index", lambda context: None)
        self.begin(RANGE, RangeRequest(key=b"a"))
        self.running.pump(8.0)
        self.assertEqual((0, 1), (self.sample("count", "Range"), self.sample("count", "Range", "false")))

    def test_requests_that_take_several_turns_are_counted_when_they_end(self) -> None:
        for number in range(3 * SLICE_KEYS):
            self.running.put(b"k%d" % number)
        self.running.pump(0.1)
        self.begin(RANGE, RangeRequest(key=b"k", range_end=b"l", serializable=True))
        self.assertEqual(0, self.sample("count", "Range"))
        self.begin(RANGE, RangeRequest(key=b"k", range_end=b"l"))
        self.begin(DELETE, DeleteRangeRequest(key=b"k", range_end=b"l"))
        self.running.pump(0.5)
        self.assertEqual((2, 1), (self.sample("count", "Range"), self.sample("count", "DeleteRange")))
