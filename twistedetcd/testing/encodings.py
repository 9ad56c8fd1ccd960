"""Generators of protobuf messages and of their unusual or malformed encodings, for testing decoders."""

from random import Random
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.util.varint import varint

VARINT_BOUNDARY_LENGTHS = (
    0,
    1,
    2,
    *(2**bits + offset for bits in (7, 8, 14, 15, 21) for offset in (-1, 0, 1)),
)
"""Lengths on both sides of each varint boundary, up to 2 MiB."""
VARINT_BOUNDARY_NUMBERS = (
    0,
    1,
    2,
    2**64 - 1,
    *(2**bits + offset for bits in range(7, 64, 7) for offset in (-1, 0)),
)
"""Unsigned numbers on both sides of each varint boundary."""

_WIRE_TYPE_VARINT, _WIRE_TYPE_FIXED64, _WIRE_TYPE_DELIMITED, _WIRE_TYPE_FIXED32 = 0, 1, 2, 5
_UNKNOWN_FIELD_NUMBERS = (15, 77, 3000)
_SAMPLE_STRINGS = ("", "root", "a", "é", "\0", "3.5", "http://10.0.0.9:2380", "http://[", "{}", "n" * 600)


def random_message[MessageT: Message](
    random: Random, message_class: type[MessageT], bytes_max: int = 300, depth: int = 4
) -> MessageT:
    """
    Return a message whose fields are random, with a preference for boundary values.

    Args:
        random: The source of randomness.
        message_class: The class of the message.
        bytes_max: The maximum length of a ``bytes`` field.
        depth: The maximum number of nested levels.
    """
    message = message_class()
    _fill_random_fields(
        random, message, [size for size in VARINT_BOUNDARY_LENGTHS if size <= bytes_max], depth
    )
    return message


def _fill_random_fields(random: Random, message: Any, sizes: list[int], depth: int) -> None:
    density = random.choice((0.4, 0.8, 1.0))
    for field in message.DESCRIPTOR.fields:
        if random.random() > density or (field.message_type and not depth):
            continue
        current = getattr(message, field.name)
        if isinstance(current, Message):
            current.SetInParent()
            _fill_random_fields(random, current, sizes, depth - 1)
        elif field.message_type:
            for _ in range(random.randrange(4)):
                _fill_random_fields(random, current.add(), sizes, depth - 1)
        elif hasattr(current, "extend"):
            current.extend([_random_scalar(random, field, sizes) for _ in range(random.randrange(4))])
        else:
            setattr(message, field.name, _random_scalar(random, field, sizes))


def _random_scalar(random: Random, field: Any, sizes: list[int]) -> object:
    number = random.choice(random.choice((VARINT_BOUNDARY_NUMBERS, (0, 1, 2))))
    match field.type:
        case FieldDescriptor.TYPE_BYTES:
            return random.choice((b"\0", b"\x12", b"\xff")) * random.choice(random.choice((sizes, [1])))
        case FieldDescriptor.TYPE_STRING:
            return random.choice(_SAMPLE_STRINGS)
        case FieldDescriptor.TYPE_BOOL:
            return random.random() < 0.3
        case FieldDescriptor.TYPE_ENUM:
            undefined = [] if field.enum_type.is_closed else [random.choice((-1, 99))]
            return random.choice([*sorted(field.enum_type.values_by_number), *undefined])
        case FieldDescriptor.TYPE_INT64:
            return number - (number >> 63 << 64)
        case FieldDescriptor.TYPE_UINT64:
            return number
    return number % 2**31


def noncanonical_encoding(random: Random, message: Message) -> bytes:
    """
    Return a valid, usually non-canonical encoding of a message.

    At any depth it may have padded varints, reordered fields, duplicate fields, unknown fields, and known
    fields of the wrong wire type. Protobuf reads it as ``message`` plus unknown fields.
    """
    return _encode_noncanonically(
        random, message.SerializeToString(), message.DESCRIPTOR, random.choice((0.05, 0.3))
    )


def _encode_noncanonically(random: Random, data: bytes, descriptor: Any, probability: float) -> bytes:
    def should_encode_noncanonically() -> bool:
        return random.random() < probability

    def encode(number: int, value: int | bytes) -> bytes:
        if isinstance(value, int):
            return padded_varint(number << 3, should_encode_noncanonically()) + padded_varint(
                value, should_encode_noncanonically()
            )
        return (
            padded_varint(number << 3 | _WIRE_TYPE_DELIMITED, should_encode_noncanonically())
            + padded_varint(len(value), should_encode_noncanonically())
            + value
        )

    defaults = GetMessageClass(descriptor)()
    by_number: dict[int, list[bytes]] = {}
    fields: Any = UnknownFieldSet(Empty.FromString(data))
    for field in fields:
        number, value = field.field_number, field.data
        known = descriptor.fields_by_number[number]
        parts = by_number.setdefault(number, [])
        if known.message_type:
            value = _encode_noncanonically(random, value, known.message_type, probability)
        singular = not hasattr(getattr(defaults, known.name), "extend")
        if singular and should_encode_noncanonically():
            # The last occurrence of a scalar wins; occurrences of a message are merged.
            parts.append(encode(number, 1 if isinstance(value, int) else b"" if known.message_type else b"x"))
        parts.append(encode(number, value))
        if singular and known.message_type and should_encode_noncanonically():
            parts.append(encode(number, b""))
        if singular and should_encode_noncanonically():
            parts.append(_encode_wrong_type_field(random, number, field.wire_type))
    groups = [b"".join(parts) for parts in by_number.values()]
    if should_encode_noncanonically():
        groups.append(_encode_wrong_type_field(random, random.choice(_UNKNOWN_FIELD_NUMBERS), None))
    if should_encode_noncanonically():
        random.shuffle(groups)
    return b"".join(groups)


def _encode_wrong_type_field(random: Random, number: int, excluded_type: int | None) -> bytes:
    """Encode a protobuf field with this number and a random wire type other than ``excluded_type``."""
    bodies = {
        _WIRE_TYPE_VARINT: b"\x01",
        _WIRE_TYPE_FIXED64: bytes(8),
        _WIRE_TYPE_DELIMITED: b"\x01x",
        _WIRE_TYPE_FIXED32: bytes(4),
    }
    wire_type = random.choice([body for body in bodies if body != excluded_type])
    return varint(number << 3 | wire_type) + bodies[wire_type]


def padded_varint(number: int, pad: bool = True) -> bytes:
    """Encode a varint, with one redundant byte if ``pad`` is true and the ten-byte limit allows it."""
    encoded = varint(number)
    return encoded[:-1] + bytes((encoded[-1] | 0x80, 0)) if pad and len(encoded) < 10 else encoded


def encoding_variants(random: Random, message: Message, count: int = 4) -> list[bytes]:
    """
    Return valid and malformed encodings of a message; the first is the canonical one.

    The canonical encoding and ``count`` unusual ones each appear whole, truncated, and with a trailing byte.
    """
    found = []
    for data in (
        message.SerializeToString(),
        *(noncanonical_encoding(random, message) for _ in range(count)),
    ):
        cut = random.randint(0, min(len(data), random.choice((12, len(data)))))
        found += [data, data[:-1], data[:-2], data[:cut], data + random.randbytes(1)]
    return found
