"""Encoding and decoding of requests in Raft log entries."""

import contextlib
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import DecodeError
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import PlainPut, Request, RequestEncoder, decode, parse_put_request
from twistedetcd.apply.txn import messages, requests_in
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest

SETTINGS = settings(derandomize=True, database=None, max_examples=100)
MEMBER_BITS = 0x8E9E << 48
ids = st.one_of(
    st.integers(1 << 14, 2**64 - 40_000),
    st.sampled_from([MEMBER_BITS + offset for offset in (0, 127, 128, 16383, 16384, 2 << 20)]),
)


def internal_request(number: int, **field: Any) -> InternalRaftRequest:
    return InternalRaftRequest(header=RequestHeader(ID=number), **field)


class EncoderTests(SynchronousTestCase):
    @extended
    @SETTINGS
    @given(number=ids, key=st.binary(max_size=300), size=st.sampled_from([0, 1, 100, 127, 128, 20_000]))
    def test_entry_is_an_internal_raft_request_with_header_first(
        self, number: int, key: bytes, size: int
    ) -> None:
        encoder = RequestEncoder(number)
        put = PutRequest(key=key, value=b"v" * size)
        header = internal_request(number).SerializeToString()
        expected = header + InternalRaftRequest(put=put).SerializeToString()
        data = encoder.encode(kinds.PUT, put.SerializeToString())
        self.assertEqual(expected, data)
        self.assertEqual(internal_request(number, put=put), InternalRaftRequest.FromString(data))
        delete = DeleteRangeRequest(key=key)
        expected = internal_request(number + 1).SerializeToString()
        expected += InternalRaftRequest(delete_range=delete).SerializeToString()
        self.assertEqual(expected, encoder.encode(kinds.DELETE_RANGE, delete.SerializeToString()))

    @extended
    def test_request_ids_are_consecutive_across_varint_boundaries(self) -> None:
        for first in (1, MEMBER_BITS - 8000, 2**32 - 3):
            encoder = RequestEncoder(first)
            for number in range(first, first + 17_000):
                data = encoder.encode(kinds.TXN, b"")
                self.assertEqual(number, InternalRaftRequest.FromString(data).header.ID)

    def test_ids_taken_from_the_encoder_are_positive_and_not_reused_by_later_requests(self) -> None:
        encoder = RequestEncoder(MEMBER_BITS - 1)
        taken = [encoder.allocate_id() for _ in range(3)]
        self.assertTrue(all(0 < each < 2**63 for each in taken), taken)
        data = encoder.encode(kinds.TXN, b"")
        self.assertEqual(MEMBER_BITS + 2, InternalRaftRequest.FromString(data).header.ID)
        self.assertEqual([1, 2], [RequestEncoder(first).allocate_id() for first in (2**63, 2)])

    def test_every_request_kind_round_trips_even_when_empty(self) -> None:
        for field in InternalRaftRequest.DESCRIPTOR.fields:
            if field.name not in ("header", "ID"):
                data = RequestEncoder(MEMBER_BITS).encode(field.name, b"")
                self.assertTrue(InternalRaftRequest.FromString(data).HasField(field.name), field.name)
                self.assertEqual(field.name, decode(data).kind)


class PutTests(SynchronousTestCase):
    """The fast path for puts; ``tests.test_decoders`` compares it with protobuf."""

    def test_plain_put_is_parsed_without_protobuf(self) -> None:
        put = PutRequest(key=b"k", value=b"v" * 300)
        plain = parse_put_request(put.SerializeToString())
        self.assertIsInstance(plain, PlainPut)
        self.assertEqual([put], list(messages(plain)))


class DecodeTests(SynchronousTestCase):
    def test_decode_returns_the_request_and_its_user(self) -> None:
        put = PutRequest(key=b"k", value=b"v")
        header = RequestHeader(ID=5, username="alice", auth_revision=7)
        data = InternalRaftRequest(header=header, put=put).SerializeToString()
        self.assertEqual(Request(kinds.PUT, put, "alice", 7), decode(data))
        found = decode(RequestEncoder(MEMBER_BITS).encode(kinds.PUT, put.SerializeToString()))
        self.assertEqual([put], list(requests_in(*found[:2])))
        self.assertEqual(Request(kinds.PUT, found.message), found)

    def test_deepest_transaction_a_client_can_send_is_decodable(self) -> None:
        """The entry wraps it in one more level of nesting."""
        raw = b""
        deepest = None
        for depth in range(1, 60):
            raw = TxnRequest(success=[RequestOp.FromString(b"")]).SerializeToString()
            for _ in range(depth):
                operation = b"\x22" + _length(raw) + raw
                raw = b"\x12" + _length(operation) + operation
            try:
                deepest = TxnRequest.FromString(raw), raw
            except DecodeError:
                break
        assert deepest is not None
        message, raw = deepest
        self.assertEqual(
            Request(kinds.TXN, message), decode(RequestEncoder(MEMBER_BITS).encode(kinds.TXN, raw))
        )

    def test_entry_without_a_known_request_raises_value_error(self) -> None:
        for data in (
            b"",
            internal_request(5).SerializeToString(),
            InternalRaftRequest(ID=3).SerializeToString(),
        ):
            self.assertRaises(ValueError, decode, data)
        unknown = internal_request(5).SerializeToString() + b"\xfa\x7f\x01x"
        self.assertRaises(ValueError, decode, unknown)
        in_header = b"\xa2\x06\x06\x08\x01" + b'"\x02\n\x00'  # a put field, but inside the header
        self.assertRaises(ValueError, decode, in_header)

    def test_truncated_entry_never_decodes(self) -> None:
        data = RequestEncoder(MEMBER_BITS).encode(
            kinds.PUT, PutRequest(key=b"key", value=b"value").SerializeToString()
        )
        for length in range(len(data)):
            self.assertRaises((DecodeError, ValueError), decode, data[:length])

    @extended
    @SETTINGS
    @given(data=st.binary(max_size=60))
    def test_arbitrary_bytes_raise_only_documented_errors(self, data: bytes) -> None:
        with contextlib.suppress(DecodeError, ValueError):
            decode(data)

    def test_mutated_entry_decodes_to_a_known_kind_or_raises_a_documented_error(self) -> None:
        put = PutRequest(key=b"key", value=b"value")
        requests = {
            kinds.PUT: put,
            kinds.DELETE_RANGE: DeleteRangeRequest(key=b"a", range_end=b"b"),
            kinds.TXN: TxnRequest(success=[RequestOp(request_put=put)]),
        }
        for kind, request in requests.items():
            valid = RequestEncoder(MEMBER_BITS).encode(kind, request.SerializeToString())
            mutations, decoded_kinds = list(_mutations_of(valid)), []
            for data in mutations:
                with contextlib.suppress(DecodeError, ValueError):
                    decoded_kinds.append(decode(data).kind)
            self.assertTrue(0 < len(decoded_kinds) < len(mutations), f"only one outcome for {kind}")
            self.assertEqual(set(), set(decoded_kinds) - set(kinds.FIELD_TAG_BY_KIND))


def _mutations_of(data: bytes) -> Iterator[bytes]:
    """Yield the data with each byte dropped, with each byte doubled, and with each bit flipped."""
    for position, byte in enumerate(data):
        flipped = [[byte ^ (1 << bit)] for bit in range(8)]
        for replacement in ([], [byte, byte], *flipped):
            yield data[:position] + bytes(replacement) + data[position + 1 :]


def _length(data: bytes) -> bytes:
    length = len(data)
    return bytes((length,)) if length < 128 else bytes((length & 0x7F | 0x80, length >> 7))


class IdTests(SynchronousTestCase):
    """Reading the request ID from an entry's data."""

    @extended
    @SETTINGS
    @given(number=ids)
    def test_request_id_returns_the_id_the_encoder_assigned(self, number: int) -> None:
        data = RequestEncoder(number).encode(kinds.PUT, PutRequest(key=b"k").SerializeToString())
        self.assertEqual(number, kinds.request_id(data))

    def test_request_id_is_zero_for_an_entry_without_a_complete_leading_header(self) -> None:
        header_last = internal_request(5, put=PutRequest(key=b"k")).SerializeToString()
        put = PutRequest(key=b"k").SerializeToString()
        ours = RequestEncoder(5).encode(kinds.PUT, put)
        self.assertEqual(5, kinds.request_id(ours))
        for data in (b"", header_last, put, ours[:3], ours[:4], b"\xa2\x06\x01\x08\xff"):
            self.assertEqual(0, kinds.request_id(data))
