"""
The ``json`` and ``protobuf`` output formats, matching how etcd's Go client serializes its structs.

This is not the protobuf JSON mapping: fields keep their ``.proto`` names, integers are unquoted, and zero
values are omitted.  The Go client has its own structs for lease and watch responses, reproduced here.
"""

import json
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from google.protobuf.message import Message

from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    LeaseTimeToLiveResponse,
    MemberListResponse,
    WatchResponse,
)

_HTML_ESCAPE_TABLE = str.maketrans(
    {"<": r"\u003c", ">": r"\u003e", "&": r"\u0026", "\u2028": r"\u2028", "\u2029": r"\u2029"}
)


def to_json(response: Any, is_hex_output: bool = False) -> str:
    """
    Serialize a response as JSON.

    Args:
        response: A message, or dictionaries and lists containing messages.
        is_hex_output: Whether IDs are hexadecimal strings.  Affects only the member list.
    """
    if is_hex_output and isinstance(response, MemberListResponse):
        return _encode_compact_json(_member_list_with_hex_ids(response))
    return _encode_compact_json(_to_json_value(response))


def to_protobuf_bytes(response: Message) -> bytes:
    """Serialize a response as protobuf.  Like ``etcdctl``, keep only the header of a lease response."""
    if isinstance(response, _LEASE_RESPONSE_TYPES):
        response = response.header
    elif isinstance(response, WatchResponse):
        trimmed = WatchResponse(
            header=response.header,
            events=response.events,
            compact_revision=response.compact_revision,
            canceled=response.canceled,
            created=response.created,
        )
        return trimmed.SerializeToString()
    return response.SerializeToString()


def _encode_compact_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).translate(_HTML_ESCAPE_TABLE)


def _to_json_value(value: Any) -> Any:
    if isinstance(value, Message):
        serializer = _SERIALIZER_BY_MESSAGE_TYPE.get(type(value))
        return serializer(value) if serializer else _populated_message_fields(value)
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, Mapping):
        return {name: _to_json_value(item) for name, item in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str):
        return [_to_json_value(item) for item in value]
    return value


def _populated_message_fields(message: Message) -> dict[str, Any]:
    """Return a message's populated fields in declaration order."""
    fields: dict[str, Any] = {}
    for field, value in sorted(message.ListFields(), key=lambda item: item[0].index):
        choice = field.containing_oneof
        if choice is None:
            fields[field.name] = _to_json_value(value)
        else:
            fields[choice.name.title()] = {field.name: _to_json_value(value)}
    return fields


def _lease_grant_fields(response: LeaseGrantResponse) -> dict[str, Any]:
    return {
        **_populated_message_fields(response.header),
        "ID": response.ID,
        "TTL": response.TTL,
        "Error": response.error,
    }


def _keep_alive_fields(response: LeaseKeepAliveResponse) -> dict[str, Any]:
    return {**_populated_message_fields(response.header), "ID": response.ID, "TTL": response.TTL}


def _time_to_live_fields(response: LeaseTimeToLiveResponse) -> dict[str, Any]:
    return {
        **_populated_message_fields(response.header),
        "id": response.ID,
        "ttl": response.TTL,
        "granted-ttl": response.grantedTTL,
        "keys": _to_json_value(response.keys) or None,
    }


def _lease_list_fields(response: LeaseLeasesResponse) -> dict[str, Any]:
    return {
        **_populated_message_fields(response.header),
        "leases": [{"id": lease.ID} for lease in response.leases],
    }


def _watch_response_fields(response: WatchResponse) -> dict[str, Any]:
    return {
        "Header": _populated_message_fields(response.header),
        "Events": _to_json_value(response.events) if response.HasField("header") else None,
        "CompactRevision": response.compact_revision,
        "Canceled": response.canceled,
        "Created": response.created,
    }


_LEASE_RESPONSE_TYPES = (
    LeaseGrantResponse,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
    LeaseLeasesResponse,
)
_SERIALIZER_BY_MESSAGE_TYPE: Mapping[type[Message], Callable[[Any], dict[str, Any]]] = {
    LeaseGrantResponse: _lease_grant_fields,
    LeaseKeepAliveResponse: _keep_alive_fields,
    LeaseTimeToLiveResponse: _time_to_live_fields,
    LeaseLeasesResponse: _lease_list_fields,
    WatchResponse: _watch_response_fields,
}


def _member_list_with_hex_ids(response: MemberListResponse) -> dict[str, Any]:
    header = response.header
    return {
        "header": {
            "cluster_id": f"{header.cluster_id:x}",
            "member_id": f"{header.member_id:x}",
            "raft_term": header.raft_term,
        },
        "members": [
            {
                "ID": f"{member.ID:x}",
                "name": member.name,
                "peerURLs": list(member.peerURLs),
                "clientURLs": list(member.clientURLs) or None,
            }
            for member in response.members
        ],
    }
