"""RangeStream: the pieces of a range, put together, are the range."""

from __future__ import annotations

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
        """Ask for a range."""
        call: Any = FakeStream()
        call.receiver = self.methods[f"{KV}RangeStream".encode()].stream(call)  # type: ignore[misc]
        call.receiver.message_received(request.SerializeToString())
        return call

    def pieces(self, call: Any) -> list[RangeResponse]:
        """All that comes."""
        for _ in range(200):
            if call.done:
                break
            self.running.end_turn()
            self.running.pump(0.001)
        self.assertTrue(call.finished, call.status)
        return [RangeStreamResponse.FromString(message).range_response for message in call.messages()]

    def test_same(self) -> None:
        """Whatever is asked for, merged it is what Range answers; only the last piece has a header."""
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
            pieces = self.pieces(self.begin_stream(request))
            self.assertEqual([False] * (len(pieces) - 1), [piece.HasField("header") for piece in pieces[:-1]])
            merged = RangeResponse()
            for piece in pieces:
                merged.MergeFrom(piece)
            self.assertEqual(whole, merged, request)

    def test_pieces_grow(self) -> None:
        """Each piece has twice as many keys as the one before, so that a short range is quick."""
        pieces = self.pieces(self.begin_stream(RangeRequest(key=b"0", range_end=b"1")))
        self.assertEqual([10, 20, 40, 80, 150], [len(piece.kvs) for piece in pieces])

    def test_one_revision(self) -> None:
        """What is written meanwhile is not seen; a compaction ends it."""
        call = self.begin_stream(RangeRequest(key=b"0", range_end=b"1"))
        self.running.end_turn()
        revision = self.call(f"{KV}Put", PutRequest(key=b"0299", value=b"new"), PutResponse).header.revision
        self.assertNotIn(b"new", [kv.value for piece in self.pieces(call) for kv in piece.kvs])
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

    def test_refused(self) -> None:
        """An order or a filter would need all keys at once."""
        for request in (
            RangeRequest(key=b"a", sort_order=RangeRequest.DESCEND),
            RangeRequest(key=b"a", sort_order=RangeRequest.ASCEND, sort_target=RangeRequest.VALUE),
            RangeRequest(key=b"a", min_mod_revision=3),
        ):
            call = self.begin_stream(request)
            self.assertEqual(Code.UNIMPLEMENTED, call.status[0])
        self.assertEqual(Code.INVALID_ARGUMENT, self.begin_stream(RangeRequest()).status[0])
