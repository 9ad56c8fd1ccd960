"""Transactions of only gets or only puts, compared with the general path."""

from random import Random
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import APICase
from tests.apply.harness import ApplierHarness, op_delete, op_put, op_range
from tests.tiers import extended
from twistedetcd.apply import txn
from twistedetcd.errors import EtcdError
from twistedetcd.mvcc.revision import record, tombstones
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import CompactionRequest, TxnRequest

KEYS = [b"k" * size for size in (1, 127, 128, 1023, 1024)]
SIZES = (0, 1, 127, 128, 1023, 1024, 4095, 4096, 16_384)
OPTIONS = [
    *[{}] * 9,
    *(
        {name: 1}
        for name in ("keys_only", "count_only", "serializable", "limit", "sort_order", "sort_target")
    ),
    *({f"{end}_{kind}_revision": 100} for end in ("min", "max") for kind in ("mod", "create")),
]


def operations(random, revision):
    keys, kind = random.sample(KEYS, random.randrange(4)), random.randrange(6)
    if kind < 3:
        return [op_put(key, bytes(random.choice(SIZES)), prev_kv=random.random() < 0.1) for key in keys]
    if kind == 3:
        return [op_delete(key) for key in keys]
    revisions = (0, 0, 0, -1, -2, 1, revision - 2, revision, revision + 1)
    return [op_range(key, revision=random.choice(revisions), **random.choice(OPTIONS)) for key in keys]


def general_path():
    return mock.patch.multiple(
        txn, try_evaluate_compares=lambda *_: None, are_single_key_gets=lambda _: False
    )


class ApplyTests(SynchronousTestCase):
    @extended
    def test_fast_and_general_paths_give_same_responses_and_records(self):

        def outcome(member):
            try:
                return member.compact(member.store.revision) if step == 200 else member.txn(*branch)
            except EtcdError as error:
                return type(error)

        random, fast, general = Random(1), ApplierHarness(), ApplierHarness()
        for step in range(500):
            branch = operations(random, fast.store.revision)
            with general_path():
                expected = outcome(general)
            self.assertEqual(expected, outcome(fast), step)
        self.assertEqual(general.state(), fast.state())

    def test_record_encoding_matches_protobuf_at_size_boundaries(self):
        for key in KEYS:
            for size in SIZES:
                item = KeyValue(
                    key=key, create_revision=1, mod_revision=2, version=size or 1, value=bytes(size)
                )
                self.assertEqual(
                    item.SerializeToString(), record(key, b"\1", b"\2", size or 1, bytes(size), 0)
                )

    def test_tombstone_encoding_matches_protobuf_at_size_boundaries(self):
        keys = [b"", *KEYS, bytes(16_383), bytes(16_384)]
        self.assertEqual([KeyValue(key=key).SerializeToString() for key in keys], tombstones(keys))


@extended
class ReadTests(APICase):
    def outcome(self, name, request):
        call = self.begin(f"/etcdserverpb.KV/{name}", request)
        self.running.end_turn()
        return call.replied or call.status[1]

    def test_read_only_transaction_gets_same_response_on_both_paths(self):
        random = Random(2)
        for step in range(500):
            if step == 200:
                self.outcome("Compact", CompactionRequest(revision=self.member.store.revision))
            request = TxnRequest(success=operations(random, self.member.store.revision))
            found = self.outcome("Txn", request)
            if txn.is_read_only(txn.unpack_txn(request)):
                with general_path():
                    self.assertEqual(self.outcome("Txn", request), found, step)
