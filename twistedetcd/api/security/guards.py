"""
The access policy of every gRPC method, and the guard that enforces it.

`twistedetcd.api.methods.methods` passes each handler through `guard`, which has no default: a member does not
start with a method that is not in `RPC_POLICIES`.  gRPC, the JSON gateway and the in-process client share
the resulting table.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from types import MappingProxyType

from twistedetcd.api.calls import check_call_metadata, fail_with_etcd_error, reject_on_learner
from twistedetcd.api.security.access import Access, CallAuthorizer
from twistedetcd.errors import EtcdError
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer


class AccessPolicy(Enum):
    """Which callers may use a method while authentication is enabled."""

    PUBLIC = auto()
    """Any caller, with or without credentials."""
    USER = auto()
    """Any authenticated user.  The handler may check permissions on keys as well."""
    ROOT = auto()
    """Users with the root role."""
    PER_REQUEST = auto()
    """
    The handler consults `Access` for each request message.  This is for streams, and for checks that depend
    on the request or that etcd makes only after validating it or after a linearizable read.
    """


_POLICIES_BY_SERVICE = {
    "etcdserverpb.KV": {
        AccessPolicy.PER_REQUEST: "Range RangeStream Put DeleteRange Txn",
        AccessPolicy.ROOT: "Compact",
    },
    "etcdserverpb.Watch": {AccessPolicy.PER_REQUEST: "Watch"},
    "etcdserverpb.Lease": {
        AccessPolicy.USER: "LeaseGrant LeaseRevoke LeaseTimeToLive",
        AccessPolicy.PER_REQUEST: "LeaseKeepAlive LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        AccessPolicy.USER: "MemberList",
        AccessPolicy.ROOT: "MemberRemove MemberUpdate MemberPromote",
        AccessPolicy.PER_REQUEST: "MemberAdd",
    },
    "etcdserverpb.Maintenance": {
        AccessPolicy.USER: "Status",
        AccessPolicy.ROOT: "Hash HashKV MoveLeader Downgrade Defragment",
        AccessPolicy.PER_REQUEST: "Alarm Snapshot",
    },
    "etcdserverpb.Auth": {
        AccessPolicy.PUBLIC: "Authenticate",
        AccessPolicy.ROOT: "AuthEnable AuthDisable UserDelete UserGrantRole UserRevokeRole "
        "RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission",
        AccessPolicy.PER_REQUEST: "AuthStatus UserAdd UserChangePassword UserGet UserList RoleGet RoleList",
    },
    "v3lockpb.Lock": {AccessPolicy.PER_REQUEST: "Lock Unlock"},
    "v3electionpb.Election": {AccessPolicy.PER_REQUEST: "Campaign Proclaim Leader Observe Resign"},
    "grpc.health.v1.Health": {AccessPolicy.PUBLIC: "Check List Watch"},
    "twistedetcdpb.Inspect": {
        AccessPolicy.USER: "Browse Changes Usage Times Overview",
        AccessPolicy.ROOT: "Top Warnings",
    },
    "twistedetcdpb.Backup": {AccessPolicy.ROOT: "Now"},
}

RPC_POLICIES: Mapping[str, AccessPolicy] = MappingProxyType(
    {
        f"/{service}/{name}": policy
        for service, policies in _POLICIES_BY_SERVICE.items()
        for policy, names in policies.items()
        for name in names.split()
    }
)
"""The policy of each method, by path."""

_METHODS_SERVED_BY_LEARNERS = {
    # A learner refuses by itself the proposals and linearizable reads of these methods.
    *("/etcdserverpb.KV/" + name for name in ("Range", "RangeStream", "Put")),
    *("/etcdserverpb.Maintenance/" + name for name in ("Status", "Snapshot")),
    "/twistedetcdpb.Backup/Now",
    "/twistedetcdpb.Inspect/Warnings",
}


def guard(member: EtcdServer, access: Access, path: str, handler: Method) -> Method:
    """
    Wrap the handler of a method in the learner check and the method's access policy.

    Raises:
        LookupError: The method has no policy.
    """
    if path not in RPC_POLICIES:
        raise LookupError(f"{path} has no access policy: add one to {__name__}")
    admit = {AccessPolicy.USER: access.require_user, AccessPolicy.ROOT: access.require_root}.get(
        RPC_POLICIES[path]
    )
    if admit is not None:
        handler = _wrap_in_access_check(member, admit, handler)
    return handler if path in _METHODS_SERVED_BY_LEARNERS else reject_on_learner(member, handler)


def _wrap_in_access_check(member: EtcdServer, admit: CallAuthorizer, handler: Method) -> Method:
    handle = handler.unary
    assert handle is not None, "a stream must check each request message"

    def unary(call: ServerCall, raw: bytes) -> None:
        try:
            if call.request.terms is not None:
                check_call_metadata(member, call.request.terms)  # etcd checks the metadata before the caller
        except EtcdError as error:
            fail_with_etcd_error(call, error)
        else:
            admit(call, lambda: handle(call, raw))

    return Method(unary=unary)
