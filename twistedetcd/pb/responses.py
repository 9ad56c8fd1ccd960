"""Parses the responses of RPCs, including those that exceed the protobuf library's nesting limit."""

from collections.abc import Callable
from typing import Any

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.pb.rpc_pb2 import AuthEnableRequest, TxnResponse

_MessageWithoutFields = AuthEnableRequest


def response_parser(response_class: type[Message]) -> Callable[[bytes], Any]:
    """Return the function that parses responses of a class, and raises ``DecodeError`` if it cannot."""
    return parse_txn_response if response_class is TxnResponse else response_class.FromString


def parse_txn_response(data: bytes) -> TxnResponse:
    """
    Parse the response to any transaction that a member accepts.

    An operation's response has a header or records, so it is one level deeper than its request.  If the
    request was at the library's limit, parsing each top-level result separately saves that level.

    Raises:
        google.protobuf.message.DecodeError: The response is malformed, or is nested deeper still.
    """
    try:
        return TxnResponse.FromString(data)
    except DecodeError:
        fields: Any = UnknownFieldSet(_MessageWithoutFields.FromString(data))
    response = TxnResponse()
    for field in fields:
        match field.field_number, field.data:
            case TxnResponse.HEADER_FIELD_NUMBER, bytes(header):
                response.header.MergeFromString(header)
            case TxnResponse.SUCCEEDED_FIELD_NUMBER, int(succeeded):
                response.succeeded = bool(succeeded)
            case TxnResponse.RESPONSES_FIELD_NUMBER, bytes(result):
                response.responses.add().MergeFromString(result)
    return response
