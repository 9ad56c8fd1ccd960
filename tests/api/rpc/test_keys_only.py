"""The memory that a range needs for values that it does not return, on each route and backend."""

import os
import tracemalloc
from typing import Any

from twisted.trial.unittest import SkipTest

from tests.api.calls import APICase, FakeStream
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.api.methods import methods
from twistedetcd.apply import ranges
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.mvcc import write_buffer
from twistedetcd.pb.rpc_pb2 import (
    PutRequest,
    RangeRequest,
    RangeResponse,
    RangeStreamResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)

KV = "/etcdserverpb.KV/"
KEYS = [b"k%03d" % number for number in range(200)]
VALUE_BYTES = 20_000
BUFFER_BYTES = 2 * VALUE_BYTES
HEAP_BYTES_MAX = len(KEYS) * VALUE_BYTES // 6


def keys_only(**fields: Any) -> RangeRequest:
    return RangeRequest(key=b"k", range_end=b"l", keys_only=True, **fields)


@extended
class LMDBKeysOnlyTests(APICase):
    """A store whose values, in descending order, are far larger than the member's read buffers."""

    def open_backend(self, directory: str) -> Any:
        return LMDBBackend(directory)

    def setUp(self) -> None:
        self.patch(write_buffer, "KEYS_ONLY_BYTES_PER_READ_MAX", BUFFER_BYTES)
        self.patch(ranges, "SLICE_BYTES", BUFFER_BYTES)
        directory = self.mktemp()
        os.mkdir(directory)
        backend = self.open_backend(directory)
        self.addCleanup(backend.close)
        self.running = MemberHarness(backend=backend).start()
        self.member = self.running.member
        self.methods = methods(self.member, txn_operations_max=3)
        for number, key in enumerate(KEYS):
            self.running.put(key, (len(KEYS) - number).to_bytes(VALUE_BYTES, "big"))
        self.running.end_turn()
        self.successResultOf(self.member.committer.flush())
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)

    def finish(self, call: Any) -> Any:
        """Run the member until the call ends, and check the peak size of the heap."""
        for _ in range(1000):
            if call.replied or call.done:
                break
            self.running.end_turn()
            self.running.pump(0.00001)
        self.assertLess(tracemalloc.get_traced_memory()[1], HEAP_BYTES_MAX)
        tracemalloc.clear_traces()  # What earlier calls leave, such as their responses, would add up.
        return call

    def range(self, **fields: Any) -> RangeResponse:
        return RangeResponse.FromString(self.finish(self.begin(f"{KV}Range", keys_only(**fields))).replied)

    def assert_keys(self, expected: list[bytes], *responses: RangeResponse) -> None:
        found = [(item.key, item.value) for response in responses for item in response.kvs]
        self.assertEqual([(key, b"") for key in expected], found)

    def test_range_holds_no_values(self) -> None:
        self.assert_keys(KEYS, self.range())
        self.assert_keys(KEYS[:-1], self.range(revision=len(KEYS)))
        self.assert_keys(KEYS[1:], self.range(min_mod_revision=3))
        self.assert_keys(
            KEYS[::-1], self.range(sort_target=RangeRequest.MOD, sort_order=RangeRequest.DESCEND)
        )

        get, put = RequestOp(request_range=keys_only()), RequestOp(request_put=PutRequest(key=b"other"))
        for operations in ([get], [put, get]):
            call = self.finish(self.begin(f"{KV}Txn", TxnRequest(success=operations)))
            self.assert_keys(KEYS, TxnResponse.FromString(call.replied).responses[-1].response_range)

        stream: Any = FakeStream()
        stream.receiver = self.methods[f"{KV}RangeStream".encode()].stream(stream)  # type: ignore[misc]
        stream.receiver.message_received(keys_only().SerializeToString())
        chunks = map(RangeStreamResponse.FromString, self.finish(stream).messages())
        self.assert_keys(KEYS, *(chunk.range_response for chunk in chunks))

    def test_sorted_or_filtered_range_drops_the_values_that_it_does_not_return(self) -> None:
        self.patch(write_buffer, "SLICE_BYTES", BUFFER_BYTES)
        cases: list[dict[str, Any]] = [
            {"limit": 1, "sort_order": order, "sort_target": target, "revision": revision}
            for order in (RangeRequest.ASCEND, RangeRequest.DESCEND)
            for target in RangeRequest.SortTarget.values()
            for revision in (0, len(KEYS))
        ]
        for fields in [*cases, {"limit": 1, "min_mod_revision": 1}, {"max_create_revision": 2}]:
            request = RangeRequest(key=b"k", range_end=b"l", **fields)
            [item] = RangeResponse.FromString(self.finish(self.begin(f"{KV}Range", request)).replied).kvs
            self.assertEqual(VALUE_BYTES, len(item.value))

    def test_sort_by_value_holds_a_bounded_number_of_values(self) -> None:
        self.patch(write_buffer, "RECORD_CACHE_BYTES_MAX", BUFFER_BYTES)
        self.assert_keys(KEYS[::-1], self.range(sort_target=RangeRequest.VALUE))


@extended
class BerkeleyDBKeysOnlyTests(LMDBKeysOnlyTests):
    def open_backend(self, directory: str) -> Any:
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        return berkeleydb.BerkeleyDBBackend(directory, berkeleydb.CACHE_BYTES_MIN)
