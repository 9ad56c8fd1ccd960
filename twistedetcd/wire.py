"""
Conversion between Raft data types and their raftpb encoding.

The bytes are those that etcd writes: fields in the order of their numbers, scalars even when zero, bytes only
when not empty. Entries, hard states and messages are on the hot path, so their usual shapes are handled by
hand; everything else goes through the generated classes.  Decoding all messages with protobuf would take
7% more CPU time for a put through a follower, and much more without its C extension, as on musl.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from google.protobuf import message as protobuf
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.pb import etcdserver_pb2, raft_pb2, record_pb2, snap_pb2
from twistedetcd.raft.types import (
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)
from twistedetcd.raft.types import SnapshotRecord as SnapshotRecord
from twistedetcd.util.varint import (
    LOW_14_BITS_MASK,
    SMALL_VARINTS,
    TWO_BYTE_VARINT_LIMIT,
    TWO_BYTE_VARINT_PREFIXES,
    read_varint,
    varint,
)

_WIRE_TYPE_VARINT, _WIRE_TYPE_DELIMITED = 0, 2
_MESSAGE_ENTRIES_FIELD_TAG = 7 << 3 | _WIRE_TYPE_DELIMITED
_MESSAGE_CONTEXT_FIELD_TAG = 12 << 3 | _WIRE_TYPE_DELIMITED
_FIELD_NUMBER_BY_TAG = {number << 3: number for number in (1, 2, 3, 4, 5, 6, 8, 10, 11, 13)}
"""The field numbers of a Raft message's varint fields, by their one-byte tags."""
_MESSAGE_TYPE_BY_NUMBER = tuple(MessageType)
_MESSAGE_PREFIX_PATTERN = re.compile(
    b"".join(tag + rb"[\x80-\xff]{0,9}[\0-\x7f]" for tag in (b"\x08", rb"\x10", rb"\x18", rb"\x20", rb"\x28"))
)
"""Matches the usual leading fields of a Raft message: type, to, from, term and log term."""


def encode_entry(entry: Entry) -> bytes:
    return encode_entries((entry,))[0]


def encode_entries(entries: Sequence[Entry]) -> list[bytes]:
    """
    Encode Raft log entries, returning one byte string per entry.

    Raises:
        ValueError: A number is negative or has more than 64 bits.
    """
    encoded: list[bytes] = []
    append, join = encoded.append, b"".join
    varints, parts = SMALL_VARINTS, TWO_BYTE_VARINT_PREFIXES
    run_term = run_type = run_high = -1
    head = high_bits = b""
    for term, index, data, kind in entries:
        high = index >> 14
        if high != run_high or term != run_term or kind != run_type:
            # Reuse the encoded type, term and high index bits,
            # which change rarely (the latter once in 16384 entries).
            head = b"\x08" + varint(kind) + b"\x10" + varint(term) + b"\x18"
            high_bits = varint(high) if high else b""
            run_term, run_type, run_high = term, kind, high
        number = parts[index & LOW_14_BITS_MASK] if high else varints[index]
        if data:
            size = len(data)
            length = varints[size] if size < TWO_BYTE_VARINT_LIMIT else varint(size)
            append(join((head, number, high_bits, b"\x22", length, data)))
        else:
            append(head + number + high_bits)
    return encoded


def decode_entry(data: bytes) -> Entry:
    """
    Decode an entry.

    Raises:
        ValueError: The bytes are not an entry; the text says what is wrong.
    """
    # Fast path for canonical field order, since startup decodes the whole WAL.
    if data[:1] == b"\x08" and data[2:3] == b"\x10" and data[1] < 0x80:
        term, position = read_varint(data, 3, "entry")
        if data[position : position + 1] == b"\x18":
            index, position = read_varint(data, position + 1, "entry")
            if position == len(data):
                return Entry(term, index, b"", data[1])
            if data[position] == 0x22:
                size, position = read_varint(data, position + 1, "entry")
                if position + size == len(data):
                    return Entry(term, index, data[position:], data[1])
    return _entry_from_protobuf(_parse_protobuf(raft_pb2.Entry, data, "entry"))


def _entry_from_protobuf(entry: raft_pb2.Entry) -> Entry:
    return Entry(entry.Term, entry.Index, entry.Data, entry.Type)


class SequentialEntryDecoder:
    """
    A decoder optimized for consecutive WAL entries.

    Most are normal entries with the previous entry's term and the next index, so their prefix can be
    predicted and compared instead of parsed.
    """

    def __init__(self) -> None:
        self._previous_index = self._previous_term = 0
        self._expected_entry_prefix = self._index_varint_suffix = b""

    def decode(self, data: bytes) -> tuple[Entry, bool]:
        """
        Decode the next entry.

        Returns:
            The entry, and whether it matched the predicted type, term and index.

        Raises:
            ValueError: The bytes are not a valid entry.
        """
        index = self._previous_index + 1
        low = index & LOW_14_BITS_MASK
        if low and self._index_varint_suffix:
            expected_prefix = (
                self._expected_entry_prefix + TWO_BYTE_VARINT_PREFIXES[low] + self._index_varint_suffix
            )
            if data.startswith(expected_prefix):
                size, start = _read_size_varint(data, len(expected_prefix))
                if start + size == len(data):
                    self._previous_index = index
                    return tuple.__new__(Entry, (self._previous_term, index, data[start:], 0)), True
        entry = decode_entry(data)
        self._previous_term, self._previous_index, _, kind = entry
        self._expected_entry_prefix = b"\x08\x00\x10" + varint(self._previous_term) + b"\x18"
        high = self._previous_index >> 14
        self._index_varint_suffix = b"" if kind or not high else varint(high) + b"\x22"
        return entry, False


def _decode_entries(data: bytes, position: int, entries: list[Entry]) -> int:
    """
    Append a message's consecutive entries to ``entries`` and return the offset after them.

    Most have the previous entry's term and type, and the next index or, in a proposal, none. Their prefix can
    thus be predicted and compared instead of parsed.
    """
    append, new, end = entries.append, tuple.__new__, len(data)
    term = kind = index = step = 0
    head = b""
    while position < end and data[position] == _MESSAGE_ENTRIES_FIELD_TAG:
        size, position = _read_size_varint(data, position + 1)
        stop = position + size
        if stop > end:
            raise ValueError(
                f"message: field 7 has {size} bytes of entry data, but only {end - position} are left"
            )
        if head:
            index += step
            expected_prefix = head + varint(index) + b"\x22"
            if data.startswith(expected_prefix, position, stop):
                size, start = _read_size_varint(data, position + len(expected_prefix))
                if start + size == stop:
                    append(new(Entry, (term, index, data[start:stop], kind)))
                    position = stop
                    continue
        entry = decode_entry(data[position:stop])
        append(entry)
        position = stop
        if position == end or data[position] != _MESSAGE_ENTRIES_FIELD_TAG:
            break  # the last one: no next entry to prepare for
        term, index, _, kind = entry
        head = b"\x08" + varint(kind) + b"\x10" + varint(term) + b"\x18"
        step = 1 if 0 < index < 1 << 63 else 0  # a prediction must fit in 64 bits
    return position


def _read_size_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return a varint and the offset after it, with a fast path for one or two bytes."""
    if position + 1 < len(data):
        low, high = data[position], data[position + 1]
        if low < 0x80:
            return low, position + 1
        if high < 0x80:
            return low & 0x7F | high << 7, position + 2
    return read_varint(data, position, "message")


def encode_hard_state(state: HardState) -> bytes:
    """Encode term, vote and commit index."""
    return b"\x08" + varint(state.term) + b"\x10" + varint(state.vote) + b"\x18" + varint(state.commit)


def decode_hard_state(data: bytes) -> HardState:
    """
    Decode a hard state.

    Raises:
        ValueError: The bytes are not a hard state.
    """
    state = _parse_protobuf(raft_pb2.HardState, data, "hard state")
    return HardState(state.term, state.vote, state.commit)


def _conf_state_from_protobuf(state: raft_pb2.ConfState) -> ConfState:
    voters, learners = tuple(state.voters), tuple(state.learners)
    return ConfState(
        voters, learners, tuple(state.voters_outgoing), tuple(state.learners_next), state.auto_leave
    )


def encode_snapshot(snapshot: Snapshot) -> bytes:
    """Encode a snapshot with its data."""
    index, term, conf_state, data = snapshot
    metadata = raft_pb2.SnapshotMetadata(conf_state=conf_state._asdict(), index=index, term=term)
    return raft_pb2.Snapshot(data=data or None, metadata=metadata).SerializeToString()


def decode_snapshot(data: bytes) -> Snapshot:
    """
    Decode a snapshot.

    Raises:
        ValueError: The bytes are not a snapshot.
    """
    return _snapshot_from_protobuf(_parse_protobuf(raft_pb2.Snapshot, data, "snapshot"))


def _snapshot_from_protobuf(snapshot: raft_pb2.Snapshot) -> Snapshot:
    metadata = snapshot.metadata
    return Snapshot(
        metadata.index, metadata.term, _conf_state_from_protobuf(metadata.conf_state), snapshot.data
    )


_DEFAULT_TRAILING_FIELDS = (None, False, 0, b"", 0)
"""The default values of a message's fields from ``snapshot`` through ``vote``."""
_ENCODED_DEFAULT_TRAILING_FIELDS = b"\x50\x00\x58\x00\x68\x00"
"""The encoding of a Raft message's trailing fields when all have default values, as most do."""


@lru_cache(256)
def _encode_message_prefix(kind: int, to: int, sender: int, term: int, log_term: int) -> bytes:
    """Encode a Raft message's leading fields, which rarely change and are cached."""
    numbers = (b"\x08", kind), (b"\x10", to), (b"\x18", sender), (b"\x20", term), (b"\x28", log_term)
    return b"".join([tag + varint(number) for tag, number in numbers])


@lru_cache(256)
def _decode_message_prefix(head: bytes) -> tuple[int, ...]:
    """Decode a Raft message's type, recipient, sender, term and log term."""
    return _decode_message_with_protobuf(head)[:5]


def encode_entry_fields(entries: Sequence[Entry]) -> list[bytes]:
    """
    Encode Raft entries in advance, for the ``entry_fields`` argument of `encode_message`.

    Raises:
        ValueError: A number is negative or has more than 64 bits.
    """
    return [b"\x3a" + varint(len(entry)) + entry for entry in encode_entries(entries)]


def encode_message(message: Message, entry_fields: Sequence[bytes] | None = None) -> bytes:
    """
    Encode a Raft message for a peer, omitting the local-only ``responses`` field.

    Args:
        message: The message.
        entry_fields: Its entries, if `encode_entry_fields` has encoded them already.

    Raises:
        ValueError: A number is negative or has more than 64 bits.
    """
    parts = [
        _encode_message_prefix(message.type, message.to, message.sender, message.term, message.log_term),
        b"\x30" + varint(message.index),
    ]
    if message.entries:
        parts += encode_entry_fields(message.entries) if entry_fields is None else entry_fields
    parts.append(b"\x40" + varint(message.commit))
    if message[8:13] == _DEFAULT_TRAILING_FIELDS:
        parts.append(_ENCODED_DEFAULT_TRAILING_FIELDS)
        return b"".join(parts)
    if message.snapshot is not None:
        parts.append(_encode_delimited_field(b"\x4a", encode_snapshot(message.snapshot)))
    parts.append(b"\x50\x01" if message.reject else b"\x50\x00")
    parts.append(b"\x58" + varint(message.reject_hint))
    if message.context:
        parts.append(_encode_delimited_field(b"\x62", message.context))
    parts.append(b"\x68" + varint(message.vote))
    return b"".join(parts)


def decode_message(data: bytes) -> Message:
    """
    Decode a Raft message from a peer.

    Raises:
        ValueError: The bytes are not a message, or of a type that this version does not know.
    """
    values: list[int] = [0] * 14
    context = b""
    entries: list[Entry] = []
    # Fast path for messages with only varint fields, entries and a short context.
    position, end = 0, len(data)
    head = _MESSAGE_PREFIX_PATTERN.match(data)
    if head is not None:
        values[1:6] = _decode_message_prefix(head[0])
        position = head.end()
    while position + 1 < end:
        number = _FIELD_NUMBER_BY_TAG.get(data[position])
        if number is not None:
            value = data[position + 1]
            position += 2
            if value >= 0x80:
                value, position = read_varint(data, position - 1, "message")
            values[number] = value
            if (
                number == 8
                and end - position == len(_ENCODED_DEFAULT_TRAILING_FIELDS)
                and data.endswith(_ENCODED_DEFAULT_TRAILING_FIELDS)
            ):
                values[10] = values[11] = values[13] = 0  # also if these fields came before
                position = end
        elif data[position] == _MESSAGE_ENTRIES_FIELD_TAG:
            position = _decode_entries(data, position, entries)
        elif data[position] == _MESSAGE_CONTEXT_FIELD_TAG and data[position + 1] < 0x80:
            start = position + 2
            position = start + data[position + 1]
            context = data[start:position]
        else:
            break
    if position != end:
        return _decode_message_with_protobuf(data)
    _, kind, to, sender, term, log_term, index, _, commit, _, reject, reject_hint, _, vote = values
    # Keyword arguments would take twice as long.
    return Message(
        _MESSAGE_TYPE_BY_NUMBER[kind] if kind < len(_MESSAGE_TYPE_BY_NUMBER) else MessageType(kind),
        to,
        sender,
        term,
        log_term,
        index,
        tuple(entries),
        commit,
        None,
        bool(reject),
        reject_hint,
        context,
        vote,
    )


def _decode_message_with_protobuf(data: bytes) -> Message:
    message = _parse_protobuf(raft_pb2.Message, data, "message")
    return Message(
        MessageType(message.type),
        message.to,
        getattr(message, "from"),
        message.term,
        message.logTerm,
        message.index,
        tuple(map(_entry_from_protobuf, message.entries)),
        message.commit,
        _snapshot_from_protobuf(message.snapshot) if message.HasField("snapshot") else None,
        message.reject,
        message.rejectHint,
        message.context,
        message.vote,
    )


class SnapshotEnvelope(NamedTuple):
    """A snapshot file's content (snappb.snapshot): ``crc`` is CRC-32C of ``data``, an encoded snapshot."""

    crc: int
    data: bytes


def encode_snapshot_envelope(envelope: SnapshotEnvelope) -> bytes:
    """Encode the content of a snapshot file."""
    return snap_pb2.snapshot(crc=envelope.crc, data=envelope.data).SerializeToString()


def decode_snapshot_envelope(data: bytes) -> SnapshotEnvelope:
    """
    Decode the content of a snapshot file.

    Raises:
        ValueError: The bytes are not a valid snapshot file.
    """
    envelope = _parse_protobuf(snap_pb2.snapshot, data, "snapshot file")
    return SnapshotEnvelope(envelope.crc, envelope.data)


def encode_snapshot_record(record: SnapshotRecord) -> bytes:
    """
    Encode a WAL snapshot record.

    Raises:
        ValueError: The index is above 0 and there is no configuration.
    """
    index, term, state = record
    if index and state is None:
        raise ValueError(f"the record of snapshot {index} has no configuration")
    conf_state = None if state is None else state._asdict()
    return record_pb2.Snapshot(index=index, term=term, conf_state=conf_state).SerializeToString()


def decode_snapshot_record(data: bytes) -> SnapshotRecord:
    """
    Decode a WAL snapshot record.

    Raises:
        ValueError: The bytes are not a valid WAL snapshot record.
    """
    record = _parse_protobuf(record_pb2.Snapshot, data, "snapshot record")
    state = _conf_state_from_protobuf(record.conf_state) if record.HasField("conf_state") else None
    return SnapshotRecord(record.index, record.term, state)


_RESTORE_ID_TAG = varint(1000 << 3 | 2)  # field 1000, far from those that etcd may add


class Metadata(NamedTuple):
    """The IDs of the member and cluster that own a WAL, repeated in every segment."""

    node_id: int
    cluster_id: int


def encode_metadata(metadata: Metadata, restore_id: bytes = b"") -> bytes:
    """Encode a WAL metadata record.  ``restore_id`` goes into a field that every parser skips."""
    ids = etcdserver_pb2.Metadata(NodeID=metadata.node_id, ClusterID=metadata.cluster_id).SerializeToString()
    return ids + _encode_delimited_field(_RESTORE_ID_TAG, restore_id) if restore_id else ids


def decode_metadata(data: bytes) -> Metadata:
    """
    Decode a WAL metadata record.

    Raises:
        ValueError: The bytes are not metadata.
    """
    metadata = _parse_protobuf(etcdserver_pb2.Metadata, data, "metadata")
    return Metadata(metadata.NodeID, metadata.ClusterID)


def _encode_delimited_field(tag: bytes, data: bytes) -> bytes:
    return tag + varint(len(data)) + data


def _parse_protobuf[ProtobufMessageT: protobuf.Message](
    message_class: type[ProtobufMessageT], data: bytes, type_name: str
) -> ProtobufMessageT:
    try:
        message = message_class.FromString(data)
    except protobuf.DecodeError as error:
        raise ValueError(f"{type_name}: {error}") from error
    _reject_malformed_known_fields(message, type_name)
    return message


def _reject_malformed_known_fields(message: protobuf.Message, type_name: str) -> None:
    """Reject undefined enum values and mistyped fields, for which protobuf would return the default."""
    unknown_fields: Any = UnknownFieldSet(message)
    for field in unknown_fields:
        number = field.field_number
        if (
            field.wire_type in (_WIRE_TYPE_VARINT, _WIRE_TYPE_DELIMITED)
            and number in message.DESCRIPTOR.fields_by_number
        ):
            raise ValueError(f"{type_name}: field {number} has the wrong wire type or an undefined value")
    for known_field, value in message.ListFields():
        if known_field.message_type is not None:
            for child in [value] if isinstance(value, protobuf.Message) else value:
                _reject_malformed_known_fields(child, type_name)
