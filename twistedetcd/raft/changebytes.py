"""
Protobuf encoding of membership changes in log entries: raftpb.ConfChange and raftpb.ConfChangeV2.

Raft reads the changes in its own log (a leader checks them before it appends them), so these two messages,
and no others, are read and written here.
"""

from collections.abc import Iterator

from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.types import ConfChange, ConfChangeSingle, ConfChangeV2, Entry, EntryType
from twistedetcd.util.varint import read_varint, varint

_WIRE_TYPE_VARINT, _WIRE_TYPE_BYTES = 0, 2


def encode_conf_change(change: ConfChange | ConfChangeV2) -> tuple[EntryType, bytes]:
    """Encode a configuration change as a log entry's type and data."""
    if isinstance(change, ConfChange):
        data = (
            _encode_varint_field(1, change.id)
            + _encode_varint_field(2, change.type)
            + _encode_varint_field(3, change.node_id)
        )
        return EntryType.CONF_CHANGE, data + _encode_bytes_field(4, change.context)
    data = _encode_varint_field(1, change.transition)
    for single in change.changes:
        body = _encode_varint_field(1, single.type) + _encode_varint_field(2, single.node_id)
        data += _encode_field_tag(2, _WIRE_TYPE_BYTES) + varint(len(body)) + body
    return EntryType.CONF_CHANGE_V2, data + _encode_bytes_field(3, change.context)


def decode_conf_change(entry: Entry) -> ConfChange | ConfChangeV2:
    """
    Decode the configuration change in a log entry.

    Args:
        entry: Of type CONF_CHANGE or CONF_CHANGE_V2.  Empty data reads as the empty change.

    Raises:
        ConfChangeError: The entry is not a valid configuration change.
    """
    varint_fields: dict[int, int] = {}
    bytes_fields: dict[int, list[bytes]] = {}
    for field, value in _decode_protobuf_fields(entry.data):
        if isinstance(value, int):
            varint_fields[field] = value
        else:
            bytes_fields.setdefault(field, []).append(value)
    if entry.type == EntryType.CONF_CHANGE:
        context = bytes_fields.get(4, [b""])[-1]
        return ConfChange(varint_fields.get(1, 0), varint_fields.get(2, 0), varint_fields.get(3, 0), context)
    if entry.type != EntryType.CONF_CHANGE_V2:
        raise ConfChangeError(f"entry {entry.index} is not a configuration change")
    singles = tuple(_decode_conf_change_single(body) for body in bytes_fields.get(2, ()))
    return ConfChangeV2(varint_fields.get(1, 0), singles, bytes_fields.get(3, [b""])[-1])


def _decode_conf_change_single(body: bytes) -> ConfChangeSingle:
    varint_fields = {field: value for field, value in _decode_protobuf_fields(body) if isinstance(value, int)}
    return ConfChangeSingle(varint_fields.get(1, 0), varint_fields.get(2, 0))


def _encode_field_tag(field: int, wire_type: int) -> bytes:
    return varint(field << 3 | wire_type)


def _encode_varint_field(field: int, value: int) -> bytes:
    return _encode_field_tag(field, _WIRE_TYPE_VARINT) + varint(value)


def _encode_bytes_field(field: int, value: bytes) -> bytes:
    return _encode_field_tag(field, _WIRE_TYPE_BYTES) + varint(len(value)) + value if value else b""


def _decode_protobuf_fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    offset = 0
    while offset < len(data):
        try:
            tag, offset = read_varint(data, offset, "field tag")
            value, offset = read_varint(data, offset, "field value")
        except ValueError as error:
            raise ConfChangeError("configuration change has a malformed varint") from error
        if tag & 7 == _WIRE_TYPE_VARINT:
            yield tag >> 3, value
        elif tag & 7 == _WIRE_TYPE_BYTES:
            if offset + value > len(data):
                raise ConfChangeError("configuration change is truncated")
            yield tag >> 3, data[offset : offset + value]
            offset += value
        else:
            raise ConfChangeError(f"configuration change has unsupported wire type {tag & 7}")
