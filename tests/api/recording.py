"""
Generates calls by users with various permissions, and records a real etcd's responses to them.

    python -m tests.api.recording matrix 127.0.0.1:2379 > tests/api/recorded/auth_matrix.jsonl
    python -m tests.api.recording calls:3 127.0.0.1:2379 > tests/api/recorded/auth_calls.jsonl

The member must be fresh, with ``--bcrypt-cost=4``.  ``jwt`` instead of ``matrix`` needs `JWT` as its
``--auth-token``.  `tests.api.test_recorded_auth` replays them here.  Each line is a call: the method,
the user whose token was sent, and the response; the request follows from the seed.
"""

import json
import sys
from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

import grpc  # type: ignore[import-untyped]
from google.protobuf import text_format

from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb import v3election_pb2 as election
from twistedetcd.pb import v3lock_pb2 as lock
from twistedetcd.pb.auth_pb2 import Permission, UserAddOptions
from twistedetcd.pb.services import METHODS

JWT = "jwt,sign-method=HS256,priv-key=SECRET_FILE,ttl=10m"
SECRET = b"a secret of thirty-two letters.."
BAD_TOKEN = "bad.token"
CALL_SECONDS = 5.0


class Step(NamedTuple):
    """
    One call.

    Attributes:
        method: Its path without the package, such as ``KV/Put``.
        request: The request.
        user: The user whose latest token is sent; empty for none.
    """

    method: str
    request: Any
    user: str = ""

    @property
    def path(self) -> str:
        """The whole path."""
        package = {"Lock": "v3lockpb", "Election": "v3electionpb"}
        return f"/{package.get(self.method.partition('/')[0], 'etcdserverpb')}.{self.method}"


def op(**request: Any) -> pb.RequestOp:
    """An operation of a transaction."""
    return pb.RequestOp(**{f"request_{kind}": one for kind, one in request.items()})


# The matrix: every method, called by users with different permissions.

CALLERS = ("", "bad", "norole", "reader", "writer", "both", "parts", "other", "old", "root")
_PERMISSIONS_BY_USER = {  # what the roles of these users allow
    "reader": [(Permission.READ, b"a", b"c")],
    "writer": [(Permission.WRITE, b"a", b"c")],
    "both": [(Permission.READWRITE, b"a", b"c")],
    "parts": [(Permission.READWRITE, b"a", b"b"), (Permission.READWRITE, b"b", b"c")],
    "other": [(Permission.READWRITE, b"x", b"\0")],
    "old": [(Permission.READWRITE, b"a", b"c")],
}


def _setup_steps() -> Iterator[Step]:
    yield Step("Auth/RoleAdd", pb.AuthRoleAddRequest(name="root"))
    for name in ("root", "norole", *_PERMISSIONS_BY_USER):
        yield Step("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password=name))
    yield Step("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    for name, allowed in _PERMISSIONS_BY_USER.items():
        yield Step("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name))
        yield Step("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
        for kind, key, end in allowed:
            permission = Permission(permType=kind, key=key, range_end=end)  # type: ignore[arg-type]
            yield Step(
                "Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
            )
    for key in (b"a", b"b", b"x"):
        yield Step("KV/Put", pb.PutRequest(key=key, value=b"0"))
    for number, key in ((1, b"a1"), (2, b"x1"), (3, b"")):
        yield Step("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=number, TTL=10_000))
        if key:
            yield Step("KV/Put", pb.PutRequest(key=key, lease=number))
    yield Step("Election/Campaign", election.CampaignRequest(name=b"a/e", lease=1, value=b"v"))
    yield Step("Auth/AuthEnable", pb.AuthEnableRequest())
    for name in (*_PERMISSIONS_BY_USER, "norole", "root"):
        yield Step("Auth/Authenticate", pb.AuthenticateRequest(name=name, password=name))
    # From now on the user "old" has different permissions, but keeps its earlier token.
    revoke = pb.AuthRoleRevokePermissionRequest(role="old", key=b"a", range_end=b"c")
    yield Step("Auth/RoleRevokePermission", revoke, "root")
    permission = Permission(permType=Permission.READ, key=b"b")
    grant = pb.AuthRoleGrantPermissionRequest(name="old", perm=permission)
    yield Step("Auth/RoleGrantPermission", grant, "root")


def _steps_of_caller(caller: str) -> Iterator[Step]:
    """Yield calls of every method that do not change the other users' permissions."""
    name = caller.encode()
    ranges = [(b"a", end) for end in (b"", b"b", b"c", b"d", b"\0")]
    ranges += [(b"x", b""), (b"\0", b"\0")]
    if caller != "parts":  # whether a range that ends before it begins is denied then depends on etcd's tree
        ranges.append((b"b", b"a"))
    for key, end in ranges:
        yield Step("KV/Range", pb.RangeRequest(key=key, range_end=end))
        counted = pb.RangeRequest(key=key, range_end=end, serializable=True, count_only=True)
        yield Step("KV/Range", counted)
        yield Step("KV/DeleteRange", pb.DeleteRangeRequest(key=key + b"-", range_end=end and end + b"-"))
        create = pb.WatchCreateRequest(key=key, range_end=end)
        yield Step("Watch/Watch", pb.WatchRequest(create_request=create))
    yield Step("KV/DeleteRange", pb.DeleteRangeRequest(key=b"a-", prev_kv=True))
    options: list[dict[str, int]] = [{"lease": number} for number in (0, 1, 2, 3, 9)]
    for fields in (*options, {"prev_kv": True}, {"ignore_value": True}):
        yield Step("KV/Put", pb.PutRequest(key=b"a", **fields))  # type: ignore[arg-type]
    yield Step("KV/Put", pb.PutRequest(key=b"x"))
    for key in (b"a", b"x"):
        get, put = op(range=pb.RangeRequest(key=key)), op(put=pb.PutRequest(key=key))
        drop = op(delete_range=pb.DeleteRangeRequest(key=key + b"-", prev_kv=True))
        never = pb.Compare(key=b"a", target=pb.Compare.VERSION, result=pb.Compare.LESS, version=0)
        for request in (
            pb.TxnRequest(success=[get]),
            pb.TxnRequest(success=[get], failure=[get]),
            pb.TxnRequest(success=[put]),
            pb.TxnRequest(failure=[put]),
            pb.TxnRequest(success=[drop]),
            pb.TxnRequest(compare=[pb.Compare(key=key)], success=[op(put=pb.PutRequest(key=b"b"))]),
            pb.TxnRequest(compare=[pb.Compare(key=b"a", range_end=key + b"\0")]),
            pb.TxnRequest(compare=[never], success=[op(txn=pb.TxnRequest(failure=[get]))]),
            pb.TxnRequest(compare=[never], success=[op(txn=pb.TxnRequest(failure=[put]))]),
        ):
            yield Step("KV/Txn", request)
    yield Step("KV/Txn", pb.TxnRequest())
    yield Step("KV/Compact", pb.CompactionRequest(revision=1))
    yield Step("Watch/Watch", pb.WatchRequest(create_request=pb.WatchCreateRequest(start_revision=-1)))
    create = pb.WatchCreateRequest(key=b"x", prev_kv=True, filters=[pb.WatchCreateRequest.NOPUT])
    yield Step("Watch/Watch", pb.WatchRequest(create_request=create))
    yield Step("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=3, TTL=100))
    for number in (1, 2, 3, 9):
        yield Step("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=number))
        yield Step("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=number, keys=True))
    yield Step("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=2))
    yield Step("Lease/LeaseLeases", pb.LeaseLeasesRequest())
    yield Step("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=9))
    if caller not in ("both", "parts", "writer", "root"):
        yield Step("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=1))
    if caller not in ("other", "root"):
        yield Step("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=2))
    for key in (b"a/", b"x/"):
        yield Step("Lock/Lock", lock.LockRequest(name=key + name, lease=3))
        yield Step("Lock/Unlock", lock.UnlockRequest(key=key + name + b"/3"))
        yield Step("Election/Campaign", election.CampaignRequest(name=key + name, lease=3, value=b"v"))
        leader = election.LeaderKey(name=key + name, key=key + name + b"/3", rev=1, lease=3)
        yield Step("Election/Proclaim", election.ProclaimRequest(leader=leader, value=b"w"))
        yield Step("Election/Leader", election.LeaderRequest(name=key + name))
        yield Step("Election/Resign", election.ResignRequest(leader=leader))
        yield Step("Lock/Unlock", lock.UnlockRequest(key=key + name + b"/3"))
    yield Step("Election/Observe", election.LeaderRequest(name=b"a/e"))
    yield Step("Cluster/MemberList", pb.MemberListRequest())
    yield Step("Cluster/MemberList", pb.MemberListRequest(linearizable=True))
    yield Step("Cluster/MemberAdd", pb.MemberAddRequest())
    yield Step("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=5))
    yield Step("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=5, peerURLs=["http://m5:2380"]))
    yield Step("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=5))
    yield Step("Maintenance/Status", pb.StatusRequest())
    yield Step("Maintenance/Hash", pb.HashRequest())
    yield Step("Maintenance/HashKV", pb.HashKVRequest())
    yield Step("Maintenance/Snapshot", pb.SnapshotRequest())
    yield Step("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=5))
    yield Step("Maintenance/Downgrade", pb.DowngradeRequest(version="x"))
    yield Step("Maintenance/Alarm", pb.AlarmRequest())
    yield Step("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE))
    yield Step("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE))
    yield Step("Auth/Authenticate", pb.AuthenticateRequest(name="root", password="no"))
    yield Step("Auth/AuthStatus", pb.AuthStatusRequest())
    yield Step("Auth/AuthEnable", pb.AuthEnableRequest())
    for name_of_user in ("root", "norole", "nobody", caller):
        yield Step("Auth/UserGet", pb.AuthUserGetRequest(name=name_of_user))
        yield Step("Auth/RoleGet", pb.AuthRoleGetRequest(role=name_of_user))
    yield Step("Auth/UserList", pb.AuthUserListRequest())
    yield Step("Auth/RoleList", pb.AuthRoleListRequest())
    yield Step("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="x"))
    yield Step("Auth/UserAdd", pb.AuthUserAddRequest(name="long", password="x" * 73))
    yield Step("Auth/UserDelete", pb.AuthUserDeleteRequest(name="nobody"))
    yield Step("Auth/UserDelete", pb.AuthUserDeleteRequest(name="root"))
    yield Step("Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name="nobody", password="x"))
    yield Step("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="nobody", role="root"))
    yield Step("Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="root", role="root"))
    yield Step("Auth/RoleAdd", pb.AuthRoleAddRequest())
    yield Step("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role="root"))
    yield Step("Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="old"))
    yield Step("Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="old", key=b"?"))


def matrix() -> Iterator[Step]:
    """Every method by every caller."""
    yield from _setup_steps()
    for caller in CALLERS:
        for step in _steps_of_caller(caller):
            yield step._replace(user=caller)
    yield Step("Auth/AuthDisable", pb.AuthDisableRequest(), "reader")
    yield Step("Auth/AuthDisable", pb.AuthDisableRequest(), "root")
    yield Step("KV/Range", pb.RangeRequest(key=b"x"))


# Random calls that change users and roles while they are in use.


def calls(seed: int, count: int = 1500) -> Iterator[Step]:
    """Yield random calls generated from a seed."""
    rng = Random(seed)
    names, keys = ("root", "ann", "bob", "zoé"), (b"a", b"b", b"b1", b"c", b"d/", b"\xff")
    ends = (b"", b"", b"b", b"c", b"d0", b"\0")

    def random_auth_step() -> Step:
        name, role, key, end = rng.choice(names), rng.choice(names), rng.choice(keys), rng.choice(ends)
        permission = Permission(permType=rng.choice((0, 1, 2)), key=key, range_end=end)  # type: ignore[arg-type]
        requests = (
            ("UserAdd", pb.AuthUserAddRequest(name=name, password="pw")),
            ("UserAdd", pb.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True))),
            ("UserDelete", pb.AuthUserDeleteRequest(name=name)),
            ("UserChangePassword", pb.AuthUserChangePasswordRequest(name=name, password="pw")),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=role)),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=role)),
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name=name, role=role)),
            ("UserGet", pb.AuthUserGetRequest(name=name)),
            ("UserList", pb.AuthUserListRequest()),
            ("RoleAdd", pb.AuthRoleAddRequest(name=role)),
            ("RoleGet", pb.AuthRoleGetRequest(role=role)),
            ("RoleGet", pb.AuthRoleGetRequest(role=role)),
            ("RoleDelete", pb.AuthRoleDeleteRequest(role=role)),
            ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)),
            ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)),
            ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)),
            ("AuthStatus", pb.AuthStatusRequest()),
            ("AuthEnable", pb.AuthEnableRequest()),
        )
        method, request = rng.choice(requests)
        return Step(f"Auth/{method}", request)

    def random_key_step() -> Step:
        key, end, lease = rng.choice(keys), rng.choice(ends), rng.choice((0, 0, 1, 2))
        flag = rng.random() < 0.3
        put = pb.PutRequest(key=key, value=b"v", lease=lease, prev_kv=flag)
        get = pb.RangeRequest(key=key, range_end=end, serializable=flag)
        drop = pb.DeleteRangeRequest(key=key, range_end=end, prev_kv=flag)
        other = op(range=pb.RangeRequest(key=rng.choice(keys)))
        compare = pb.Compare(key=rng.choice(keys), target=pb.Compare.CREATE, create_revision=0)
        requests = (
            ("KV/Put", put),
            ("KV/Range", get),
            ("KV/DeleteRange", drop),
            ("KV/Txn", pb.TxnRequest(compare=[compare], success=[op(put=put)], failure=[other])),
            ("KV/Txn", pb.TxnRequest(success=[op(range=get), other])),
            ("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease or 1, TTL=10_000)),
            ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease or 2)),
            ("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease or 1, keys=True)),
            ("Lease/LeaseLeases", pb.LeaseLeasesRequest()),
            ("Watch/Watch", pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, range_end=end))),
        )
        return Step(*rng.choice(requests))

    yield Step("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="pw"))
    yield Step("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    for _ in range(count):
        user = rng.choice(("", "root", "root", *names, "nobody"))
        roll = rng.random()
        if roll < 0.15:
            password = rng.choice(("pw", "pw", "pw", "wrong", ""))
            log_in = pb.AuthenticateRequest(name=rng.choice(names), password=password)
            yield Step("Auth/Authenticate", log_in)
        elif roll < 0.16:
            yield Step("Auth/AuthDisable", pb.AuthDisableRequest(), user)
        else:
            yield (random_auth_step() if roll < 0.5 else random_key_step())._replace(user=user)


def steps(kind: str) -> Iterator[Step]:
    """Return the calls of a recording, given the argument that it was recorded with."""
    name, _, seed = kind.partition(":")
    return calls(int(seed)) if name == "calls" else matrix()


def normalize(message: Any) -> Any:
    """Clear, in place, the fields of a response that differ between runs or backends."""
    kind = message.DESCRIPTOR.name
    if kind in ("MemberListResponse", "HashKVResponse", "HashResponse", "StatusResponse", "SnapshotResponse"):
        message.Clear()
    if message.DESCRIPTOR.fields_by_name.get("header") is not None:
        for field in ("cluster_id", "member_id", "raft_term"):
            message.header.ClearField(field)
    if kind == "AuthenticateResponse":
        message.token = ""
    if kind == "LeaseTimeToLiveResponse":
        message.TTL = message.grantedTTL if message.TTL > 0 else message.TTL
        message.keys.sort()
    if kind == "LeaseLeasesResponse":
        message.leases.sort(key=lambda lease: lease.ID)
    return message


def format_response(message: Any) -> str:
    """Format a normalized response as text."""
    return text_format.MessageToString(normalize(message), as_one_line=True)


def _call_etcd(channel: grpc.Channel, step: Step, token: str | None) -> tuple[Any, list[str]]:
    """Call a real server and return its response; for a stream, the first one."""
    known = METHODS[step.path]
    metadata = [("token", token)] if token is not None else []
    kind = (
        ("stream" if known.client_streaming else "unary")
        + "_"
        + ("stream" if known.server_streaming else "unary")
    )
    call = getattr(channel, kind)(
        step.path,
        request_serializer=known.request.SerializeToString,
        response_deserializer=known.response.FromString,
    )
    request = iter([step.request]) if known.client_streaming else step.request
    try:
        response = call(request, metadata=metadata, timeout=CALL_SECONDS)
        if known.server_streaming:
            streaming, response = response, next(response)
            streaming.cancel()
    except StopIteration:
        return None, ["OK", "the stream ended"]
    except grpc.RpcError as error:
        return None, [error.code().name, error.details()]
    return response, ["OK", format_response(type(response).FromString(response.SerializeToString()))]


def main(kind: str, endpoint: str) -> None:
    """Make the calls on a real etcd and print its responses."""
    tokens = {"bad": BAD_TOKEN, "nobody": BAD_TOKEN}
    with grpc.insecure_channel(endpoint) as channel:
        print(json.dumps({"about": kind}))
        for step in steps(kind):
            token = tokens.get(step.user, BAD_TOKEN) if step.user else None
            response, outcome = _call_etcd(channel, step, token)
            if response is not None and step.method == "Auth/Authenticate":
                tokens[step.request.name] = response.token
            print(json.dumps({"asks": step.method, "as": step.user, "gives": outcome}, ensure_ascii=False))


if __name__ == "__main__":
    main(*sys.argv[1:])
