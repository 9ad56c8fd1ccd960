"""
Build protobuf responses from already encoded records, without parsing them.

A response is the concatenation of its encoded fields. Field numbers come from etcdserverpb's rpc.proto.
"""

from collections.abc import Sequence

from twistedetcd.util.varint import varint

_HEADER_TAG = b"\x0a"  # field 1 of every response
_KVS_TAG = b"\x12"  # RangeResponse 2
_PREV_KV_TAG = b"\x12"  # PutResponse 2
_PREV_KVS_TAG = b"\x1a"  # DeleteRangeResponse 3
_TXN_RESPONSES_TAG = b"\x1a"  # TxnResponse 3

# ResponseOp's members
RESPONSE_RANGE_TAG = b"\x0a"
RESPONSE_PUT_TAG = b"\x12"
RESPONSE_DELETE_RANGE_TAG = b"\x1a"
RESPONSE_TXN_TAG = b"\x22"

# Prefixes of a header-only put ResponseOp, indexed by the length of the encoded revision.
_PUT_OPERATION_PREFIXES = tuple(
    RESPONSE_PUT_TAG + varint(length + 3) + _HEADER_TAG + varint(length + 1) + b"\x18" for length in range(11)
)

_PUT_RESPONSE_PREFIXES = tuple(
    _TXN_RESPONSES_TAG + varint(len(start) + length) + start
    for length, start in enumerate(_PUT_OPERATION_PREFIXES)
)
"""Encoded prefixes of a put response nested in a ``TxnResponse``, by length."""

_TXN_OP_HEADER_PREFIXES = tuple(_HEADER_TAG + varint(length + 1) + b"\x18" for length in range(11))

_UINT64_MASK = (1 << 64) - 1  # mask for two's complement encoding

_VARINT_BY_LENGTH = tuple(varint(length) for length in range(1 << 12))
_KVS_PREFIX_TABLE_SIZE = 1 << 12
_LARGE_RECORD_BYTES = 1 << 14
_KVS_CHUNK_BYTES = 15_000
"""Target chunk size for small records; with field prefixes, most chunks fit in one HTTP/2 frame."""
_KVS_TAG_AND_LENGTH = tuple(_KVS_TAG + varint(length) for length in range(_KVS_PREFIX_TABLE_SIZE))


class Header:
    """The encoder of one member's ``ResponseHeader``."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._cluster_and_member_id_fields = (
            b"\x08" + varint(cluster_id) + b"\x10" + varint(member_id) + b"\x18"
        )
        self._cached_term = -1
        self._encoded_term_field = b""
        self._header_prefixes_by_length: list[bytes] = []
        self._cached_read_header = (-1, -1, b"")

    def field(self, revision: int, term: int) -> bytes:
        """Encode a response's header field from the store revision and the last applied entry's term."""
        if term != self._cached_term:
            self._cached_term = term
            self._encoded_term_field = b"\x20" + varint(term)
            # Header prefixes, indexed by the length of the encoded revision.
            fixed = len(self._cluster_and_member_id_fields) + len(self._encoded_term_field)
            self._header_prefixes_by_length = [
                _HEADER_TAG + varint(fixed + length) + self._cluster_and_member_id_fields
                for length in range(11)
            ]
        encoded = varint(revision)
        return self._header_prefixes_by_length[len(encoded)] + encoded + self._encoded_term_field

    def encode_cached_read_header(self, revision: int, term: int) -> bytes:
        """Return the encoded header for a read, cached while the revision and term are unchanged."""
        last_revision, last_term, header = self._cached_read_header
        if revision != last_revision or term != last_term:
            header = self.field(revision, term)
            self._cached_read_header = revision, term, header
        return header


def encode_txn_op_header(revision: int) -> bytes:
    """Encode the revision-only header of an operation inside a transaction."""
    encoded = varint(revision)
    return _TXN_OP_HEADER_PREFIXES[len(encoded)] + encoded


EMPTY_HEADER_FIELD = b"\x0a\x00"  # used by nested transactions


def encode_get_response_op(revision: int, record: bytes | None) -> bytes:
    """Encode the ``ResponseOp`` of a single-key range."""
    return encode_length_delimited(
        RESPONSE_RANGE_TAG, encode_get_response(encode_txn_op_header(revision), record)
    )


def encode_length_delimited(tag: bytes, payload: bytes) -> bytes:
    length = len(payload)
    return b"%b%b%b" % (tag, _VARINT_BY_LENGTH[length] if length < 4096 else varint(length), payload)


def encode_range_kvs(records: Sequence[bytes]) -> bytes:
    """Encode records as the ``kvs`` field of a ``RangeResponse``."""
    return b"".join(encode_kvs_chunks(records))


def encode_kvs_chunks(records: Sequence[bytes]) -> list[bytes]:
    """
    Encode records as the ``kvs`` field of a ``RangeResponse``, in chunks suited to HTTP/2 frames.

    A large record is its own chunk, to avoid copying it. Small records are joined in groups.
    """
    lengths = list(map(len, records))
    if len(records) > 1 and max(lengths) < _KVS_PREFIX_TABLE_SIZE:
        parts = [*records, *records]  # slice assignment interleaves without a Python loop
        parts[::2] = map(_KVS_TAG_AND_LENGTH.__getitem__, lengths)
        parts[1::2] = records
        parts_per_chunk = 2 * max(1, _KVS_CHUNK_BYTES * len(records) // sum(lengths))
        return [
            b"".join(parts[offset : offset + parts_per_chunk])
            for offset in range(0, len(parts), parts_per_chunk)
        ]
    pieces: list[bytes] = []
    small: list[bytes] = []
    for record, length in zip(records, lengths, strict=True):
        if length < _LARGE_RECORD_BYTES:
            small.append(encode_length_delimited(_KVS_TAG, record))
        else:
            pieces += (b"".join([*small, _KVS_TAG, varint(length)]), record)
            small = []
    return [*pieces, b"".join(small)]


def encode_get_response(header: bytes, record: bytes | None) -> bytes:
    """Encode a single-key ``RangeResponse``; ``record`` is ``None`` if the key does not exist."""
    if record is None:
        return header
    length = len(record)
    start = _KVS_TAG_AND_LENGTH[length] if length < _KVS_PREFIX_TABLE_SIZE else _KVS_TAG + varint(length)
    return b"%b%b%b\x20\x01" % (header, start, record)


def range_response_chunks(header: bytes, kvs: Sequence[bytes], more: bool, count: int) -> list[bytes]:
    """Encode a ``RangeResponse`` as a list of chunks; ``kvs`` comes from `encode_kvs_chunks`."""
    parts = [header, *kvs]
    if more:
        parts.append(b"\x18\x01")
    if count:
        parts += (b"\x20", varint(count))
    return parts


def range_response(header: bytes, kvs: Sequence[bytes], more: bool, count: int) -> bytes:
    """Encode a ``RangeResponse`` as one byte string."""
    return b"".join(range_response_chunks(header, kvs, more, count))


def put_response(header: bytes, previous: bytes | None) -> bytes:
    """Encode a ``PutResponse``, with ``previous`` as its ``prev_kv`` if given."""
    return header if previous is None else header + encode_length_delimited(_PREV_KV_TAG, previous)


def delete_range_response(header: bytes, deleted: int, previous: Sequence[bytes]) -> bytes:
    parts = [header]
    if deleted:
        parts += (b"\x10", varint(deleted))
    parts += [encode_length_delimited(_PREV_KVS_TAG, record) for record in previous]
    return b"".join(parts)


def lease_response(header: bytes, lease_id: int, ttl_seconds: int) -> bytes:
    """Encode a ``LeaseGrantResponse`` or ``LeaseKeepAliveResponse``, which share these fields."""
    ttl = b"\x18" + varint(ttl_seconds) if ttl_seconds else b""
    return b"%b\x10%b%b" % (header, varint(lease_id & _UINT64_MASK), ttl)


def txn_response_chunks(header: bytes, succeeded: bool, responses: Sequence[bytes]) -> list[bytes]:
    """Encode a ``TxnResponse`` as a list of chunks, from encoded ``ResponseOp`` messages."""
    parts = [header, b"\x10\x01" if succeeded else b""]
    parts += [encode_length_delimited(_TXN_RESPONSES_TAG, response) for response in responses]
    return parts


def txn_put_response(header: bytes, succeeded: bool, revision: int, puts: int = 1) -> bytes:
    """Encode the ``TxnResponse`` for a branch that has only puts without ``prev_kv``."""
    encoded = varint(revision)
    return (
        header + (b"\x10\x01" if succeeded else b"") + (_PUT_RESPONSE_PREFIXES[len(encoded)] + encoded) * puts
    )


def txn_response(header: bytes, succeeded: bool, responses: Sequence[bytes]) -> bytes:
    """Encode a ``TxnResponse`` as one byte string."""
    if len(responses) == 1:  # the common case
        return b"%b%b%b" % (
            header,
            b"\x10\x01" if succeeded else b"",
            encode_length_delimited(_TXN_RESPONSES_TAG, responses[0]),
        )
    return b"".join(txn_response_chunks(header, succeeded, responses))
