"""
The ``json`` and ``protobuf`` output formats, matching how etcd's Go client serializes its structs.

This is not the protobuf JSON mapping: fields keep their ``.proto`` names, integers are unquoted, and zero
values are omitted.  The Go client has its own structs for lease and watch responses, reproduced here.
"""

from __future__ import annotations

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

_HTML = str.maketrans(
    {"<": r"\u003c", ">": r"\u003e", "&": r"\u0026", "\u2028": r"\u2028", "\u2029": r"\u2029"}
)


def to_json(answer: Any, is_hex: bool = False) -> str:
    """
    Serialize a response as JSON.

    Args:
        answer: A message, or dictionaries and lists containing messages.
        is_hex: Whether IDs are hexadecimal strings.  Affects only the member list.
    """
    if is_hex and isinstance(answer, MemberListResponse):
        return _dumped(_members_in_hex(answer))
    return _dumped(_plain(answer))


def to_bytes(answer: Message) -> bytes:
    """Serialize a response as protobuf.  Like ``etcdctl``, keep only the header of a lease response."""
    if isinstance(answer, _LEASES):
        answer = answer.header
    elif isinstance(answer, WatchResponse):
        shown = WatchResponse(
            header=answer.header,
            events=answer.events,
            compact_revision=answer.compact_revision,
            canceled=answer.canceled,
            created=answer.created,
        )
        return shown.SerializeToString()
    return answer.SerializeToString()


def _dumped(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).translate(_HTML)


def _plain(value: Any) -> Any:
    if isinstance(value, Message):
        special = _SPECIAL.get(type(value))
        return special(value) if special else _fields(value)
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, Mapping):
        return {name: _plain(item) for name, item in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, str):
        return [_plain(item) for item in value]
    return value


def _fields(message: Message) -> dict[str, Any]:
    """Return a message's populated fields in declaration order."""
    found: dict[str, Any] = {}
    for field, value in sorted(message.ListFields(), key=lambda item: item[0].index):
        choice = field.containing_oneof
        if choice is None:
            found[field.name] = _plain(value)
        else:
            found[choice.name.title()] = {field.name: _plain(value)}
    return found


def _granted(answer: LeaseGrantResponse) -> dict[str, Any]:
    return {**_fields(answer.header), "ID": answer.ID, "TTL": answer.TTL, "Error": answer.error}


def _kept(answer: LeaseKeepAliveResponse) -> dict[str, Any]:
    return {**_fields(answer.header), "ID": answer.ID, "TTL": answer.TTL}


def _time_to_live(answer: LeaseTimeToLiveResponse) -> dict[str, Any]:
    return {
        **_fields(answer.header),
        "id": answer.ID,
        "ttl": answer.TTL,
        "granted-ttl": answer.grantedTTL,
        "keys": _plain(answer.keys) or None,
    }


def _leases(answer: LeaseLeasesResponse) -> dict[str, Any]:
    return {**_fields(answer.header), "leases": [{"id": lease.ID} for lease in answer.leases]}


def _watched(answer: WatchResponse) -> dict[str, Any]:
    return {
        "Header": _fields(answer.header),
        "Events": _plain(answer.events) if answer.HasField("header") else None,
        "CompactRevision": answer.compact_revision,
        "Canceled": answer.canceled,
        "Created": answer.created,
    }


_LEASES = (LeaseGrantResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, LeaseLeasesResponse)
_SPECIAL: Mapping[type[Message], Callable[[Any], dict[str, Any]]] = {
    LeaseGrantResponse: _granted,
    LeaseKeepAliveResponse: _kept,
    LeaseTimeToLiveResponse: _time_to_live,
    LeaseLeasesResponse: _leases,
    WatchResponse: _watched,
}


def _members_in_hex(answer: MemberListResponse) -> dict[str, Any]:
    header = answer.header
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
            for member in answer.members
        ],
    }
