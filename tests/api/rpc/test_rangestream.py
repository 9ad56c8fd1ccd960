"""The RangeStream RPC."""

from random import Random
from typing import Any

from tests.api.calls import APICase, FakeStream
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RangeStreamResponse,
)

KV = "/etcdserverpb.KV/"
KEYS = 300


class RangeStreamTests(APICase):
    """A member with some keys."""

    def setUp(self) -> None:
        super().setUp()
        for number in range(KEYS):
            self.call(f"{KV}Put", PutRequest(key=b"%04d" % number, value=b"x" * number), PutResponse)

    def begin_stream(self, request: RangeRequest) -> Any:
        call: Any = FakeStream()
        call.receiver = self.methods[f"{KV}RangeStream".encode()].stream(call)  # type: ignore[misc]
        call.receiver.message_received(request.SerializeToString())
        return call

    def chunks(self, call: Any) -> list[RangeResponse]:
        """Run the stream to its end and return its chunks."""
        for _ in range(200):
            if call.done:
                break
            self.running.end_turn()
            self.running.pump(0.001)
        self.assertTrue(call.finished, call.status)
        return [RangeStreamResponse.FromString(message).range_response for message in call.messages()]

    def test_merged_range_stream_chunks_equal_the_range_response(self) -> None:
        """Only the last chunk has a header."""
        random = Random(5)
        for _ in range(40):
            request = RangeRequest(
                key=b"%04d" % random.randrange(KEYS),
                range_end=random.choice((b"", b"\0", b"%04d" % random.randrange(KEYS))),
                limit=random.choice((0, 0, 1, 10, 30, 150)),
                revision=random.choice((0, 0, random.randrange(2, KEYS))),
                keys_only=random.random() < 0.2,
                count_only=random.random() < 0.2,
                serializable=random.random() < 0.5,
            )
            whole = self.call(f"{KV}Range", request, RangeResponse)
            chunks = self.chunks(self.begin_stream(request))
            self.assertEqual([False] * (len(chunks) - 1), [chunk.HasField("header") for chunk in chunks[:-1]])
            merged = RangeResponse()
            for chunk in chunks:
                merged.MergeFrom(chunk)
            self.assertEqual(whole, merged, request)

    def test_each_range_stream_chunk_doubles_in_key_count(self) -> None:
        chunks = self.chunks(self.begin_stream(RangeRequest(key=b"0", range_end=b"1")))
        self.assertEqual([10, 20, 40, 80, 150], [len(chunk.kvs) for chunk in chunks])

    def test_range_stream_reads_one_revision_and_fails_if_it_is_compacted(self) -> None:
        call = self.begin_stream(RangeRequest(key=b"0", range_end=b"1"))
        self.running.end_turn()
        revision = self.call(f"{KV}Put", PutRequest(key=b"0299", value=b"new"), PutResponse).header.revision
        self.assertNotIn(b"new", [kv.value for chunk in self.chunks(call) for kv in chunk.kvs])
        call = self.begin_stream(RangeRequest(key=b"0", range_end=b"1", revision=revision - 1))
        call.window = 0
        self.running.end_turn()
        self.call(f"{KV}Compact", CompactionRequest(revision=revision), CompactionResponse)
        call.open()
        call.receiver.writable()
        for _ in range(50):
            self.running.end_turn()
            self.running.pump(0.001)
        self.assertEqual(Code.OUT_OF_RANGE, call.status[0])

    def test_range_stream_rejects_sorting_filters_and_an_empty_key(self) -> None:
        for request in (
            RangeRequest(key=b"a", sort_order=RangeRequest.DESCEND),
            RangeRequest(key=b"a", sort_order=RangeRequest.ASCEND, sort_target=RangeRequest.VALUE),
            RangeRequest(key=b"a", sort_target=RangeRequest.CREATE, limit=1),
            RangeRequest(key=b"a", min_mod_revision=3),
        ):
            call = self.begin_stream(request)
            feature = "revision filters" if request.min_mod_revision else "custom sort orders"
            self.assertEqual((Code.UNIMPLEMENTED, f"RangeStream does not support {feature}"), call.status)
        self.assertEqual(Code.INVALID_ARGUMENT, self.begin_stream(RangeRequest()).status[0])
