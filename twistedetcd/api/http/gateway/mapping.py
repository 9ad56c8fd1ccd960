"""
Protobuf's JSON, as etcd's gateway reads and writes it.

The protobuf library is unsuitable: it decodes invalid base64 as empty and writes different field names.
"""

import json
import re
from binascii import Error as Base64Error
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Mapping
from decimal import Decimal, InvalidOperation
from functools import cache
from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from twistedetcd.api.http.gateway.sliced_json import SlicedJSONParser
from twistedetcd.interfaces import Work
from twistedetcd.util.descriptors import is_repeated
from twistedetcd.util.work import SliceBudget

_TOO_DEEP_MESSAGE = "proto: JSON is nested too deep"
_INTEGER_BOUNDS_BY_TYPE = {
    FieldDescriptor.TYPE_INT32: ("int32", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: ("uint32", 0, (1 << 32) - 1),
    FieldDescriptor.TYPE_INT64: ("int64", -(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: ("uint64", 0, (1 << 64) - 1),
}
# JSON's numbers have 53 bits.
_QUOTED_INTEGER_TYPES = {FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64}
_JSON_WHITESPACE = " \t\r\n"
_SURROGATE_PATTERN = re.compile("[\ud800-\udfff]")
JSON_SLICE_BYTES = 128 * 1024
"""Bytes encoded or parsed per time slice: about 3 ms with small keys."""


class JSONMappingError(ValueError):
    """The JSON does not represent the expected message. The wording follows Go's protobuf library."""


class _JSONObjectPairs(list[tuple[str, Any]]):
    """A JSON object stored as name-value pairs, so that duplicate names can be detected."""

    __slots__ = ()


def _reject_nan_or_infinity(text: str) -> None:
    raise JSONMappingError(f"proto: syntax error: unexpected token {text}")


_JSON_DECODER = json.JSONDecoder(
    object_pairs_hook=_JSONObjectPairs, parse_float=Decimal, parse_constant=_reject_nan_or_infinity
)


def parse_json_document(body: bytes) -> Work[Any]:
    """Parse the first JSON document in a body; raise `JSONMappingError` if it is malformed."""
    try:
        text = body.decode()
        if len(text) <= JSON_SLICE_BYTES:
            return _JSON_DECODER.raw_decode(text.lstrip(_JSON_WHITESPACE))[0]
        return (yield from SlicedJSONParser(_JSON_DECODER, text, JSON_SLICE_BYTES).parse_value())
    except UnicodeDecodeError as error:
        raise JSONMappingError(f"proto: invalid UTF-8 in JSON: {error.reason}") from error
    except json.JSONDecodeError as error:
        raise JSONMappingError(f"proto: syntax error in JSON: {error}") from error
    except RecursionError:
        raise JSONMappingError(_TOO_DEEP_MESSAGE) from None
    except JSONMappingError:
        raise
    except ValueError, InvalidOperation:  # Python limits the digits and exponents of numbers
        raise JSONMappingError("proto: a JSON number is too long or too large") from None


# Decoding.


class _FieldParser(NamedTuple):
    descriptor: FieldDescriptor
    read: Callable[[Any], Any]
    """Converts a JSON value; ``None`` leaves the field unset."""


@cache
def _field_parsers_by_name(message: Descriptor) -> Mapping[str, _FieldParser]:
    """Index a message type's fields by their protobuf and JSON names."""
    fields_by_name = {}
    for field in message.fields:
        fields_by_name[field.name] = fields_by_name[field.camelcase_name] = fields_by_name[
            field.json_name
        ] = _FieldParser(field, _build_field_parser(field))
    return fields_by_name


def decode(document: Any, message: Message) -> Work[None]:
    """
    Populate a protobuf message from a JSON document, ignoring unknown fields.

    Raises:
        JSONMappingError: The document is no object, or a value does not fit its field.
    """
    try:
        yield from _decode_message(document, message, SliceBudget())
    except RecursionError:  # the JSON parser accepts deeper nesting than this recursion does
        raise JSONMappingError(_TOO_DEEP_MESSAGE) from None


def _decode_message(document: Any, message: Message, pace: SliceBudget) -> Work[None]:
    if not isinstance(document, _JSONObjectPairs):
        raise JSONMappingError(f"proto: syntax error: unexpected token {_excerpt(document, 20)}")
    fields: Mapping[str, _FieldParser] = _field_parsers_by_name(message.DESCRIPTOR)
    seen: set[Any] = set()
    for name, value in document:
        field = fields.get(name)
        if field is None:
            # Only these can be many, because a known field must not be repeated.
            if pace.exhausted():
                yield
            pace.spend(1)
            continue
        number: Any = field.descriptor.number
        if number in seen:
            raise JSONMappingError(f"proto: duplicate field {name}")
        seen.add(number)
        if value is None:
            continue
        if (group := field.descriptor.containing_oneof) is not None:
            if group.name in seen:
                raise JSONMappingError(f"proto: error parsing {name}, oneof {group.full_name} is already set")
            seen.add(group.name)
        if is_repeated(field.descriptor):
            yield from _decode_repeated_field(message, field, value, pace)
        elif field.descriptor.message_type is not None:
            yield from _decode_message_field(message, field, value, pace)
        elif (read := field.read(value)) is not None:
            setattr(message, field.descriptor.name, read)


def _decode_message_field(message: Message, field: _FieldParser, value: Any, pace: SliceBudget) -> Work[None]:
    inner = getattr(message, field.descriptor.name)
    inner.SetInParent()
    yield from _decode_message(value, inner, pace)


def _decode_repeated_field(
    message: Message, field: _FieldParser, value: Any, pace: SliceBudget
) -> Work[None]:
    if not isinstance(value, list) or isinstance(value, _JSONObjectPairs):
        raise _build_invalid_value_error(field.descriptor, value)
    repeated_field = getattr(message, field.descriptor.name)
    for item in value:
        if pace.exhausted():
            yield
        pace.spend(1)
        if field.descriptor.message_type is not None:
            yield from _decode_message(item, repeated_field.add(), pace)
        elif (read := field.read(item)) is not None:
            repeated_field.append(read)


def _build_invalid_value_error(field: FieldDescriptor, value: Any) -> JSONMappingError:
    kind = _INTEGER_BOUNDS_BY_TYPE[field.type][0] if field.type in _INTEGER_BOUNDS_BY_TYPE else field.type
    names = {
        FieldDescriptor.TYPE_BYTES: "bytes",
        FieldDescriptor.TYPE_BOOL: "bool",
        FieldDescriptor.TYPE_STRING: "string",
    }
    excerpt = _excerpt(value, 40)
    return JSONMappingError(
        f"proto: invalid value for {names.get(field.type, kind)} field {field.json_name}: {excerpt}"
    )


def _excerpt(value: Any, length: int) -> str:
    """Return the beginning of a value as JSON, without visiting all of its members."""
    text = ""
    for piece in json.JSONEncoder(default=str).iterencode(value):
        text += piece
        if len(text) >= length:
            break
    return text[:length]


def _build_field_parser(field: FieldDescriptor) -> Callable[[Any], Any]:
    kind = field.type
    if kind in _INTEGER_BOUNDS_BY_TYPE:
        _, lowest, highest = _INTEGER_BOUNDS_BY_TYPE[kind]
        return lambda value: _parse_integer(field, value, lowest, highest)
    if kind == FieldDescriptor.TYPE_BYTES:
        return lambda value: _parse_base64(field, value)
    if kind == FieldDescriptor.TYPE_ENUM:
        return lambda value: _parse_enum(field, value)
    is_valid = _is_bool if kind == FieldDescriptor.TYPE_BOOL else _is_valid_string

    def read(value: Any) -> Any:
        if not is_valid(value):
            raise _build_invalid_value_error(field, value)
        return value

    return read


def _is_bool(value: Any) -> bool:
    return type(value) is bool


def _is_valid_string(value: Any) -> bool:
    """Return whether a value is a string without unpaired surrogates."""
    return type(value) is str and (value.isascii() or _SURROGATE_PATTERN.search(value) is None)


def _parse_integer(field: FieldDescriptor, value: Any, lowest: int, highest: int) -> int:
    number = value
    if type(number) is str:
        try:
            number = int(number) if number.isdecimal() and number.isascii() else Decimal(number)
        except InvalidOperation, ValueError:
            raise _build_invalid_value_error(field, value) from None
        if value != value.strip() or value[:1] == "+" or "_" in value:
            raise _build_invalid_value_error(field, value)
    if (
        type(number) is Decimal
        and number.is_finite()
        and abs(number.adjusted()) < 30
        and number == int(number)
    ):
        number = int(number)
    if type(number) is not int or not lowest <= number <= highest:
        raise _build_invalid_value_error(field, value)
    return number


def _parse_base64(field: FieldDescriptor, value: Any) -> bytes:
    """Decode standard or URL-safe base64 with optional padding, as Go's protobuf library does."""
    if type(value) is not str or not value.isascii():
        raise _build_invalid_value_error(field, value)
    text = value
    if "-" in text or "_" in text:
        if "+" in text or "/" in text:
            raise _build_invalid_value_error(field, value)
        text = text.replace("-", "+").replace("_", "/")
    if len(text) % 4:
        if "=" in text:
            raise _build_invalid_value_error(field, value)
        text = text.replace("\r", "").replace("\n", "")
        text += "=" * (-len(text) % 4)
    elif "\r" in text or "\n" in text:
        text = text.replace("\r", "").replace("\n", "")
    try:
        return a2b_base64(text, strict_mode=True)
    except Base64Error:
        raise _build_invalid_value_error(field, value) from None


def _parse_enum(field: Any, value: Any) -> int | None:
    if type(value) is str:
        enum_value = field.enum_type.values_by_name.get(value) if value.isascii() else None
        return None if enum_value is None else int(enum_value.number)
    return _parse_integer(field, value, -(1 << 31), (1 << 31) - 1)


# Encoding.


@cache
def _build_field_encoder(field: Any) -> tuple[bytes, Callable[[Any], bytes]]:
    """Return a field's JSON key prefix and value encoder."""
    encode_value: Callable[[Any], bytes]
    if field.message_type is not None:
        encode_value = encode
    elif field.type == FieldDescriptor.TYPE_BYTES:
        encode_value = _encode_base64
    elif field.type in _QUOTED_INTEGER_TYPES:
        encode_value = b'"%d"'.__mod__
    elif field.type == FieldDescriptor.TYPE_ENUM:
        names = {
            number: encode_compact_json(enum_value.name)
            for number, enum_value in field.enum_type.values_by_number.items()
        }
        encode_value = lambda value: names.get(value) or b"%d" % value  # noqa: E731
    else:
        encode_value = encode_compact_json
    write = (
        (lambda values: b"[%b]" % b",".join(map(encode_value, values)))
        if is_repeated(field)
        else encode_value
    )
    return b'"%b":' % field.name.encode(), write


def _encode_base64(value: bytes) -> bytes:
    return b'"%b"' % b2a_base64(value, newline=False)


def encode(message: Message) -> bytes:
    """Encode a message as JSON with its ``.proto`` field names, omitting unset fields."""
    parts = []
    for field, value in message.ListFields():
        name, write = _build_field_encoder(field)
        parts.append(name + write(value))
    return b"{%b}" % b",".join(parts)


def encode_in_slices(message: Message) -> Work[list[bytes]]:
    """Encode a large message in time slices and return the JSON chunks."""
    chunks = [b"{"]
    length = 0
    separator = b""
    for field, value in message.ListFields():
        name, write = _build_field_encoder(field)
        chunks.append(separator + name)
        separator = b","
        if field.message_type is None:
            chunks.append(write(value))
            continue
        start = b"[" if is_repeated(field) else b""
        for element in value if is_repeated(field) else (value,):
            chunks.append(start)
            start = b","
            if element.ByteSize() > JSON_SLICE_BYTES:
                chunks += yield from encode_in_slices(element)
                continue
            chunks.append(encode(element))
            length += len(chunks[-1])
            if length > JSON_SLICE_BYTES:
                length = 0
                yield
        if is_repeated(field):
            chunks.append(b"]")
    chunks.append(b"}")
    return chunks


def encode_compact_json(document: Any) -> bytes:
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode(errors="replace")
