"""Hand-encoded responses match protobuf's encoding byte for byte."""

from typing import Any

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.apply import responses
from twistedetcd.apply.responses import Header
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import (
    DeleteRangeResponse,
    PutResponse,
    RangeResponse,
    ResponseHeader,
    ResponseOp,
    TxnResponse,
)

SETTINGS = settings(derandomize=True, database=None, max_examples=60)
EDGES = [1, 127, 128, 16383, 16384, 2**28 - 1, 2**28, 2**63 - 1]
revisions = st.one_of(st.sampled_from(EDGES), st.integers(1, 2**63 - 1))
ids = st.one_of(st.sampled_from([*EDGES, 2**64 - 1]), st.integers(1, 2**64 - 1))
items = st.builds(
    KeyValue,
    key=st.binary(min_size=1, max_size=20),
    create_revision=revisions,
    mod_revision=revisions,
    version=revisions,
    value=st.one_of(st.binary(max_size=20), st.sampled_from([bytes(127), bytes(4080), bytes(20_000)])),
    lease=st.integers(-(2**63), 2**63 - 1),
)
headers = st.builds(ResponseHeader, cluster_id=ids, member_id=ids, revision=revisions, raft_term=revisions)


def encoded(header: ResponseHeader) -> bytes:
    return Header(header.cluster_id, header.member_id).field(header.revision, header.raft_term)


def records(kvs: list[KeyValue]) -> list[bytes]:
    return [item.SerializeToString() for item in kvs]


@extended
class ResponseTests(SynchronousTestCase):
    @SETTINGS
    @given(header=headers, updates=st.lists(st.tuples(revisions, revisions), max_size=5))
    def test_header_matches_protobuf_as_revision_and_term_change(
        self, header: ResponseHeader, updates: list[tuple[int, int]]
    ) -> None:
        encoder = Header(header.cluster_id, header.member_id)
        for revision, term in [(header.revision, header.raft_term), *updates]:
            header.revision, header.raft_term = revision, term
            self.assertEqual(PutResponse(header=header).SerializeToString(), encoder.field(revision, term))

    @SETTINGS
    @given(header=headers, kvs=st.lists(items, max_size=4), more=st.booleans(), count=st.integers(0, 2**40))
    def test_range_response_matches_protobuf(
        self, header: ResponseHeader, kvs: list[KeyValue], more: bool, count: int
    ) -> None:
        expected = RangeResponse(header=header, kvs=kvs, more=more, count=count)
        for cut in range(len(kvs) + 1):
            pieces = [
                responses.encode_range_kvs(records(kvs)[:cut]),
                responses.encode_range_kvs(records(kvs)[cut:]),
            ]
            actual = responses.range_response(encoded(header), pieces, more, count)
            self.assertEqual(expected.SerializeToString(), actual)

    @SETTINGS
    @given(header=headers, item=st.one_of(st.none(), items))
    def test_single_key_response_matches_protobuf(
        self, header: ResponseHeader, item: KeyValue | None
    ) -> None:
        expected = RangeResponse(header=header, kvs=[item] if item else [], count=int(item is not None))
        actual = responses.encode_get_response(encoded(header), item and item.SerializeToString())
        self.assertEqual(expected.SerializeToString(), actual)

    @SETTINGS
    @given(header=headers, previous=st.one_of(st.none(), items))
    def test_put_response_matches_protobuf(self, header: ResponseHeader, previous: KeyValue | None) -> None:
        expected = PutResponse(header=header, prev_kv=previous)
        actual = responses.put_response(encoded(header), previous and previous.SerializeToString())
        self.assertEqual(expected.SerializeToString(), actual)

    @SETTINGS
    @given(header=headers, deleted=st.integers(0, 2**40), kvs=st.lists(items, max_size=4))
    def test_delete_range_response_matches_protobuf(
        self, header: ResponseHeader, deleted: int, kvs: list[KeyValue]
    ) -> None:
        expected = DeleteRangeResponse(header=header, deleted=deleted, prev_kvs=kvs)
        actual = responses.delete_range_response(encoded(header), deleted, records(kvs))
        self.assertEqual(expected.SerializeToString(), actual)

    @SETTINGS
    @given(header=headers, succeeded=st.booleans(), revision=revisions, kvs=st.lists(items, max_size=3))
    def test_nested_txn_response_matches_protobuf(
        self, header: ResponseHeader, succeeded: bool, revision: int, kvs: list[KeyValue]
    ) -> None:
        inner = ResponseHeader(revision=revision)
        messages: list[Any] = [
            ResponseOp(response_range=RangeResponse(header=inner, kvs=kvs, count=len(kvs))),
            ResponseOp(response_put=PutResponse(header=inner, prev_kv=kvs[0] if kvs else None)),
            ResponseOp(response_delete_range=DeleteRangeResponse(header=inner, prev_kvs=kvs)),
        ]
        nested = TxnResponse(header=ResponseHeader(), succeeded=not succeeded, responses=messages)
        expected = TxnResponse(header=header, succeeded=succeeded)
        expected.responses.extend([*messages, ResponseOp(response_txn=nested)])

        field, stored = responses.encode_txn_op_header(revision), records(kvs)
        found = responses.range_response(field, [responses.encode_range_kvs(stored)], False, len(kvs))
        put = responses.put_response(field, stored[0] if stored else None)
        deleted = responses.delete_range_response(field, 0, stored)
        actual = [
            responses.encode_length_delimited(responses.RESPONSE_RANGE_TAG, found),
            responses.encode_length_delimited(responses.RESPONSE_PUT_TAG, put),
            responses.encode_length_delimited(responses.RESPONSE_DELETE_RANGE_TAG, deleted),
        ]
        inside = responses.txn_response(responses.EMPTY_HEADER_FIELD, not succeeded, actual)
        actual.append(responses.encode_length_delimited(responses.RESPONSE_TXN_TAG, inside))
        serialized = responses.txn_response(encoded(header), succeeded, actual)
        self.assertEqual(expected.SerializeToString(), serialized)
