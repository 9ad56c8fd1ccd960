"""Entries that only Go etcd writes. They keep their bytes in the log and are translated when applied."""

from __future__ import annotations

import json
import re

from twistedetcd.pb.etcdserver_pb2 import Request
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest

NO_EFFECT = frozenset(
    {
        "range",
        "auth_status",
        "auth_user_get",
        "auth_user_list",
        "auth_role_get",
        "auth_role_list",
        "downgrade_version_test",
        "v2",
    }
)
"""Request kinds that etcd logs although they leave the v3 state unchanged."""

is_bare_v2 = re.compile(rb"\x08[\x80-\xff]*[\0-\x7f]\x12[\x03-\x06](PUT|POST|DELETE|Q?GET|HEAD|SYNC)").match
"""Matches a v2 request that is not wrapped in an ``InternalRaftRequest``, as etcd 3.5 writes it."""

_ATTRIBUTES = re.compile(r"/0/members/([0-9a-fA-F]{1,16})/attributes").fullmatch


def is_etcd_id(request_id: int) -> bool:
    """
    Return whether Go etcd chose a request id.

    Ours have bit 47 clear. In etcd's it is bit 39 of the Unix time in milliseconds, which is set from April
    2022 to September 2039. Only the entry is consulted, so all members agree.
    """
    return bool(request_id >> 47 & 1)


def from_v2(request: Request) -> InternalRaftRequest:
    """
    Return the v3 equivalent of a v2 request; only member attributes and the cluster version have one.

    Raises:
        ValueError: The attributes are malformed.
    """
    if request.Method == "PUT" and request.Path == "/0/version":
        return InternalRaftRequest(cluster_version_set={"ver": request.Val})
    member = _ATTRIBUTES(str(request.Path))
    if request.Method != "PUT" or member is None:
        return InternalRaftRequest(v2=request)
    try:
        values = json.loads(request.Val)
        attributes = {"name": values.get("name"), "client_urls": values.get("clientURLs")}
        change = {"member_ID": int(member[1], 16), "member_attributes": attributes}
        return InternalRaftRequest(cluster_member_attr_set=change)
    except (AttributeError, TypeError) as error:
        raise ValueError(f"malformed member attributes: {error}") from error
