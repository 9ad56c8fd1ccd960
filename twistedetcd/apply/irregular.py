"""
Log entries that a plain protobuf parser would decode differently from their proposer.

These entries were acknowledged to a client, so every member must apply them, with the same result.
"""

from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.pb.raft_internal_pb2 import EmptyResponse, InternalRaftRequest
from twistedetcd.pb.rpc_pb2 import RequestOp, TxnRequest

_WIRE_TYPE_DELIMITED = 2
_LEGACY_MISPARSE_SIZES = range(16 * 1024, 64 * 1024)
"""A misread value has 16 to 32 KiB; the remainder allows for the key and the header."""


def parse_legacy_misread_put(data: bytes) -> InternalRaftRequest | None:
    """
    Reproduce release 0.1.0's misparsing of a put entry; return ``None`` if the entry is unaffected.

    That release read at most two bytes of a value's length, and accepted the put if that length reached the
    end of the request. That is never the case for a canonical encoding.

    Raises:
        google.protobuf.message.DecodeError: The entry around the put is malformed.
    """
    if len(data) not in _LEGACY_MISPARSE_SIZES:
        return None
    internal = InternalRaftRequest()
    fields = dict(_split_submessages(internal, data))
    raw = fields.get("put", b"")
    if len(raw) not in _LEGACY_MISPARSE_SIZES or raw[0] != 0x0A or raw[1] > 0x7F:
        return None
    offset = raw[1] + 2
    tag, low, high = raw[offset : offset + 3]
    if tag != 0x12 or low < 0x80 or high < 0x80 or offset + 3 + (low & 0x7F | high << 7) != len(raw):
        return None
    internal.header.ParseFromString(fields.get("header", b""))
    internal.put.key, internal.put.value = raw[2:offset], raw[offset + 3 :]
    return internal


def parse_deeply_nested_request(data: bytes) -> InternalRaftRequest:
    """
    Parse a log entry piece by piece, because as a whole it exceeds protobuf's nesting limit.

    The request could still be accepted on arrival, because the entry adds one nesting level and release
    0.1.0 parsed a transaction's operations separately.

    Raises:
        google.protobuf.message.DecodeError: The entry is malformed.
    """
    internal = InternalRaftRequest()
    _parse_submessages(internal, data, (TxnRequest, RequestOp))
    return internal


def _parse_submessages(message: Message, data: bytes, containers: tuple[type[Message], ...]) -> None:
    """Parse each submessage separately; ``containers`` lists the types that may be split further."""
    for name, part in _split_submessages(message, data):
        field = getattr(message, name)
        child = field if isinstance(field, Message) else field.add()
        child.SetInParent()
        if name in ("auth_user_get", "auth_role_get"):
            continue  # a read changes nothing, even if it names a user in invalid UTF-8
        try:
            child.ParseFromString(part)
        except DecodeError:
            if not isinstance(child, containers[:1]):
                raise
            child.Clear()
            _parse_submessages(child, part, containers[1:])


def _split_submessages(message: Message, data: bytes) -> list[tuple[str, bytes]]:
    """Return the name and the bytes of each submessage in an encoded message."""
    descriptors = message.DESCRIPTOR.fields_by_number
    fields: Any = UnknownFieldSet(EmptyResponse.FromString(data))
    return [
        (descriptors[number].name, field.data)
        for field in fields
        if (number := field.field_number) in descriptors
        and descriptors[number].message_type
        and field.wire_type == _WIRE_TYPE_DELIMITED
    ]
