"""
The membership as etcd stores it in a Raft snapshot: a JSON dump of its legacy v2 store.

When starting from a ``.snap`` file, etcd reads the members, removed members and cluster version from this
dump, which holds no v3 keys.  The tree:

    /0/members/<id>/raftAttributes    {"peerURLs":[...],"isLearner":true}
    /0/members/<id>/attributes        {"name":"...","clientURLs":[...]}, once the member has published them
    /0/removed_members/<id>           nothing
    /0/version                        3.6.0
    /1                                an empty directory

The format matches files written by etcd 3.5, without the event history, which is not needed.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from twistedetcd.cluster.member import Member

_GO_ZERO_TIMESTAMP = "0001-01-01T00:00:00Z"
_V2_STORE_FORMAT_VERSION = 2  # of the format

V2Tree = dict[str, "str | V2Tree"]


class Membership(NamedTuple):
    """The membership and cluster version decoded from a v2 store dump."""

    members: list[Member]
    """The members, sorted by ID."""
    removed: list[int]
    """The sorted IDs of removed members."""
    version: str
    """The cluster version; empty if not yet decided."""


def encode_membership(members: Sequence[Member], removed: Sequence[int], version: str) -> bytes:
    """Encode the membership and cluster version as a v2 store dump."""
    tree: V2Tree = {"members": {f"{member.id:x}": _member_attributes_tree(member) for member in members}}
    if removed:
        tree["removed_members"] = {f"{member_id:x}": "" for member_id in removed}
    if version:
        tree["version"] = version
    dump = {
        "Root": _build_v2_node("/", {"0": tree, "1": {}}),
        "CurrentIndex": 0,
        "CurrentVersion": _V2_STORE_FORMAT_VERSION,
    }
    return _encode_compact_json(dump).encode()


def _member_attributes_tree(member: Member) -> V2Tree:
    raft: dict[str, Any] = {"peerURLs": list(member.peer_urls)}
    if member.is_learner:
        raft["isLearner"] = True
    tree: V2Tree = {"raftAttributes": _encode_compact_json(raft)}
    published: dict[str, Any] = {}
    if member.name:
        published["name"] = member.name
    if member.client_urls:
        published["clientURLs"] = list(member.client_urls)
    if published:
        tree["attributes"] = _encode_compact_json(published)
    return tree


def _encode_compact_json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def _build_v2_node(path: str, content: str | V2Tree) -> dict[str, object]:
    """Build a v2 store node: a file for a string, or a directory for a subtree."""
    value, children = "", None
    if isinstance(content, str):
        value = content
    else:
        children = {
            name: _build_v2_node(f"{path.rstrip('/')}/{name}", child) for name, child in content.items()
        }
    return {
        "Path": path,
        "CreatedIndex": 0,
        "ModifiedIndex": 0,
        "ExpireTime": _GO_ZERO_TIMESTAMP,
        "Value": value,
        "Children": children,
    }


def decode_membership(data: bytes) -> Membership:
    """
    Decode the membership from a v2 store dump written by etcd or twistedetcd.

    Raises:
        ValueError: The dump is malformed.
    """
    try:
        top = _v2_child_nodes(json.loads(data)["Root"])
        tree = _v2_child_nodes(top["0"]) if "0" in top else {}
        members = [_decode_member(name, node) for name, node in _subdirectory_nodes(tree, "members").items()]
        removed = sorted(int(name, 16) for name in _subdirectory_nodes(tree, "removed_members"))
        version = str(tree["version"]["Value"]) if "version" in tree else ""
    except (KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"malformed v2 store membership dump: {error!r}") from error
    return Membership(sorted(members), removed, version)


def _v2_child_nodes(node: Mapping[str, Any]) -> Mapping[str, Any]:
    children = node["Children"]
    if not isinstance(children, dict):
        raise ValueError(f"v2 store node {node['Path']} is not a directory")
    return children


def _subdirectory_nodes(tree: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    return _v2_child_nodes(tree[name]) if name in tree else {}


def _decode_member(name: str, node: Mapping[str, Any]) -> Member:
    """Decode a member's v2 store node; a partly removed or unstarted member lacks some attributes."""
    fields: dict[str, Any] = {"id": int(name, 16), "peerURLs": []}
    for part in _v2_child_nodes(node).values():
        fields |= json.loads(part["Value"])
    return Member.from_json_fields(fields)
