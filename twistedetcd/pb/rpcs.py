"""
What the ``.proto`` files do not say about each RPC, for both the client and the server.

No column has a default, and this module cannot be imported while an RPC lacks its row.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, NamedTuple

from twistedetcd.pb.rpc_pb2 import AlarmRequest, LeaseGrantRequest, TxnRequest
from twistedetcd.pb.services import METHODS

PATH_BY_NAME: Mapping[str, str] = MappingProxyType({path.rpartition(".")[2]: path for path in METHODS})
"""The gRPC path of each RPC, by a name such as ``KV/Range``."""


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
    The handler consults ``Access`` for each request message.  This is for streams, and for checks that depend
    on the request or that etcd makes only after validating it or after a linearizable read.
    """


class ServedBy(Enum):
    """Which members serve a method."""

    VOTERS = auto()
    ANY_MEMBER = auto()
    """Learners too."""


class Rpc(NamedTuple):
    """
    One row of the table.

    Attributes:
        name: The service, without its package, and the method.
        access: Who may call it.
        may_repeat: Returns whether a client may send a request again although it may have been executed, as
            it may a read. Streams are resumed by their callers instead.
        served_by: Whether a learner serves it.
        routes: Its paths in the JSON API, after ``/v3/``.
    """

    name: str
    access: AccessPolicy
    may_repeat: Callable[[Any], bool]
    served_by: ServedBy
    routes: Sequence[str]


def _always(request: object) -> bool:
    return True


def _never(request: object) -> bool:
    return False


def _if_only_reads(request: TxnRequest) -> bool:
    return all(
        operation.HasField("request_range")
        or (operation.HasField("request_txn") and _if_only_reads(operation.request_txn))
        for operation in (*request.success, *request.failure)
    )


def _if_without_id(request: LeaseGrantRequest) -> bool:
    return not request.ID  # an unused lease simply expires


def _if_listing(request: AlarmRequest) -> bool:
    return request.action == AlarmRequest.GET


PUBLIC = AccessPolicy.PUBLIC
USER = AccessPolicy.USER
ROOT = AccessPolicy.ROOT
PER_REQUEST = AccessPolicy.PER_REQUEST
VOTERS = ServedBy.VOTERS
ANY_MEMBER = ServedBy.ANY_MEMBER

_TABLE = (
    # Name, access, may_repeat, served_by, routes.
    # A learner refuses by itself the proposals and linearizable reads of the KV methods that it serves.
    Rpc("KV/Range", PER_REQUEST, _always, ANY_MEMBER, ["kv/range"]),
    Rpc("KV/RangeStream", PER_REQUEST, _never, ANY_MEMBER, []),
    Rpc("KV/Put", PER_REQUEST, _never, ANY_MEMBER, ["kv/put"]),
    Rpc("KV/DeleteRange", PER_REQUEST, _never, VOTERS, ["kv/deleterange"]),
    Rpc("KV/Txn", PER_REQUEST, _if_only_reads, VOTERS, ["kv/txn"]),
    Rpc("KV/Compact", ROOT, _never, VOTERS, ["kv/compaction"]),
    Rpc("Watch/Watch", PER_REQUEST, _never, VOTERS, ["watch"]),
    Rpc("Lease/LeaseGrant", USER, _if_without_id, VOTERS, ["lease/grant"]),
    Rpc("Lease/LeaseRevoke", USER, _never, VOTERS, ["lease/revoke", "kv/lease/revoke"]),
    Rpc("Lease/LeaseKeepAlive", PER_REQUEST, _always, VOTERS, ["lease/keepalive"]),
    Rpc("Lease/LeaseTimeToLive", USER, _always, VOTERS, ["lease/timetolive", "kv/lease/timetolive"]),
    Rpc("Lease/LeaseLeases", PER_REQUEST, _always, VOTERS, ["lease/leases", "kv/lease/leases"]),
    Rpc("Cluster/MemberAdd", PER_REQUEST, _never, VOTERS, ["cluster/member/add"]),
    Rpc("Cluster/MemberRemove", ROOT, _never, VOTERS, ["cluster/member/remove"]),
    Rpc("Cluster/MemberUpdate", ROOT, _never, VOTERS, ["cluster/member/update"]),
    Rpc("Cluster/MemberList", USER, _always, VOTERS, ["cluster/member/list"]),
    Rpc("Cluster/MemberPromote", ROOT, _never, VOTERS, ["cluster/member/promote"]),
    Rpc("Maintenance/Alarm", PER_REQUEST, _if_listing, VOTERS, ["maintenance/alarm"]),
    Rpc("Maintenance/Status", USER, _always, ANY_MEMBER, ["maintenance/status"]),
    Rpc("Maintenance/Defragment", ROOT, _never, VOTERS, ["maintenance/defragment"]),
    Rpc("Maintenance/Hash", ROOT, _always, VOTERS, ["maintenance/hash"]),
    Rpc("Maintenance/HashKV", ROOT, _always, VOTERS, ["maintenance/hashkv"]),
    Rpc("Maintenance/Snapshot", PER_REQUEST, _never, ANY_MEMBER, ["maintenance/snapshot"]),
    Rpc("Maintenance/MoveLeader", ROOT, _never, VOTERS, ["maintenance/transfer-leadership"]),
    Rpc("Maintenance/Downgrade", ROOT, _never, VOTERS, ["maintenance/downgrade"]),
    Rpc("Auth/AuthEnable", ROOT, _never, VOTERS, ["auth/enable"]),
    Rpc("Auth/AuthDisable", ROOT, _never, VOTERS, ["auth/disable"]),
    Rpc("Auth/AuthStatus", PER_REQUEST, _always, VOTERS, ["auth/status"]),
    # An unused token is harmless.
    Rpc("Auth/Authenticate", PUBLIC, _always, VOTERS, ["auth/authenticate"]),
    Rpc("Auth/UserAdd", PER_REQUEST, _never, VOTERS, ["auth/user/add"]),
    Rpc("Auth/UserGet", PER_REQUEST, _always, VOTERS, ["auth/user/get"]),
    Rpc("Auth/UserList", PER_REQUEST, _always, VOTERS, ["auth/user/list"]),
    Rpc("Auth/UserDelete", ROOT, _never, VOTERS, ["auth/user/delete"]),
    Rpc("Auth/UserChangePassword", PER_REQUEST, _never, VOTERS, ["auth/user/changepw"]),
    Rpc("Auth/UserGrantRole", ROOT, _never, VOTERS, ["auth/user/grant"]),
    Rpc("Auth/UserRevokeRole", ROOT, _never, VOTERS, ["auth/user/revoke"]),
    Rpc("Auth/RoleAdd", ROOT, _never, VOTERS, ["auth/role/add"]),
    Rpc("Auth/RoleGet", PER_REQUEST, _always, VOTERS, ["auth/role/get"]),
    Rpc("Auth/RoleList", PER_REQUEST, _always, VOTERS, ["auth/role/list"]),
    Rpc("Auth/RoleDelete", ROOT, _never, VOTERS, ["auth/role/delete"]),
    Rpc("Auth/RoleGrantPermission", ROOT, _never, VOTERS, ["auth/role/grant"]),
    Rpc("Auth/RoleRevokePermission", ROOT, _never, VOTERS, ["auth/role/revoke"]),
    Rpc("Lock/Lock", PER_REQUEST, _never, VOTERS, ["lock/lock"]),
    Rpc("Lock/Unlock", PER_REQUEST, _never, VOTERS, ["lock/unlock"]),
    Rpc("Election/Campaign", PER_REQUEST, _never, VOTERS, ["election/campaign"]),
    Rpc("Election/Proclaim", PER_REQUEST, _never, VOTERS, ["election/proclaim"]),
    Rpc("Election/Leader", PER_REQUEST, _always, VOTERS, ["election/leader"]),
    Rpc("Election/Observe", PER_REQUEST, _never, VOTERS, ["election/observe"]),
    Rpc("Election/Resign", PER_REQUEST, _never, VOTERS, ["election/resign"]),
    Rpc("Health/Check", PUBLIC, _always, VOTERS, []),
    Rpc("Health/List", PUBLIC, _always, VOTERS, []),
    Rpc("Health/Watch", PUBLIC, _never, VOTERS, []),
    Rpc("Inspect/Browse", USER, _always, VOTERS, ["inspect/browse"]),
    Rpc("Inspect/Changes", USER, _always, VOTERS, ["inspect/changes"]),
    Rpc("Inspect/Usage", USER, _always, VOTERS, ["inspect/usage"]),
    Rpc("Inspect/Times", USER, _always, VOTERS, ["inspect/times"]),
    Rpc("Inspect/Top", ROOT, _always, VOTERS, ["inspect/top"]),
    Rpc("Inspect/Overview", USER, _always, VOTERS, ["inspect/overview"]),
    Rpc("Inspect/Warnings", ROOT, _always, ANY_MEMBER, ["inspect/warnings"]),
    Rpc("Backup/Now", ROOT, _never, ANY_MEMBER, ["backup/now"]),
)


def index_by_path(rows: Sequence[Rpc]) -> dict[str, Rpc]:
    """
    Return the rows by gRPC path.

    Raises:
        LookupError: An RPC does not have exactly one row, or a route is used twice.
    """
    if unmatched := PATH_BY_NAME.keys() ^ {row.name for row in rows}:
        raise LookupError(
            f"{sorted(unmatched)} must have a row in {__name__}, and be defined by `make proto`"
        )
    counts = Counter(name for row in rows for name in (row.name, *row.routes))
    if repeated := [name for name, count in counts.items() if count > 1]:
        raise LookupError(f"{repeated} must appear only once in {__name__}")
    return {PATH_BY_NAME[row.name]: row for row in rows}


RPCS: Mapping[str, Rpc] = MappingProxyType(index_by_path(_TABLE))
"""The row of each RPC, by gRPC path."""
