"""The ``fields`` output format: responses as ``"Name" : value`` lines."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from twistedetcd.cli.numbers import quoted
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.raft.describe import quoted as quoted_bytes


def to_fields(answer: Any, is_hex: bool) -> Iterable[str] | None:
    """
    Format a response in the ``fields`` format.

    Args:
        answer: The response message.
        is_hex: Whether to print IDs in hexadecimal.

    Returns:
        The lines, or ``None`` if ``etcdctl`` does not support the format for this response type.
    """
    lines = _LINES.get(type(answer))
    return None if lines is None else lines(answer, is_hex)


def boolean(value: bool) -> str:
    """Format a boolean in lower case, as Go does."""
    return "true" if value else "false"


def header(found: Any, is_hex: bool) -> Iterator[str]:
    """Yield the lines for a response header: cluster ID, member ID, revision and Raft term."""
    yield f'"ClusterID" : {_id(found.cluster_id, is_hex)}'
    yield f'"MemberID" : {_id(found.member_id, is_hex)}'
    if found.revision > 0:
        yield f'"Revision" : {found.revision}'
    yield f'"RaftTerm" : {found.raft_term}'


def _id(number: int, is_hex: bool) -> str:
    return f"{number:x}" if is_hex else str(number)


def _lease_id(number: int, is_hex: bool) -> str:
    return f"{number:016x}" if is_hex else str(number)


def _record(record: Any, is_hex: bool, prefix: str = "") -> Iterator[str]:
    yield f'"{prefix}Key" : {quoted_bytes(record.key)}'
    yield f'"{prefix}CreateRevision" : {record.create_revision}'
    yield f'"{prefix}ModRevision" : {record.mod_revision}'
    yield f'"{prefix}Version" : {record.version}'
    yield f'"{prefix}Value" : {quoted_bytes(record.value)}'
    yield f'"{prefix}Lease" : {_lease_id(record.lease, is_hex)}'


def _only_header(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)


def _range(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for record in answer.kvs:
        yield from _record(record, is_hex)
    yield f'"More" : {boolean(answer.more)}'
    yield f'"Count" : {answer.count}'


def _put(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    if answer.HasField("prev_kv"):
        yield from _record(answer.prev_kv, is_hex, "Prev")


def _delete(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    yield f'"Deleted" : {answer.deleted}'
    for record in answer.prev_kvs:
        yield from _record(record, is_hex, "Prev")


def _txn(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    yield f'"Succeeded" : {boolean(answer.succeeded)}'
    for operation in answer.responses:
        yield from to_fields(getattr(operation, operation.WhichOneof("response")), is_hex) or ()


def _watch(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for event in answer.events:
        yield f'"Type" : {Event.EventType.Name(event.type)}'
        if event.HasField("prev_kv"):
            yield from _record(event.prev_kv, is_hex, "Prev")
        yield from _record(event.kv, is_hex)


def _lease(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    yield f'"ID" : {_lease_id(answer.ID, is_hex)}'
    yield f'"TTL" : {answer.TTL}'


def _time_to_live(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from _lease(answer, is_hex)
    yield f'"GrantedTTL" : {answer.grantedTTL}'
    for key in answer.keys:
        yield f'"Key" : {quoted_bytes(key)}'


def _leases(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for lease in answer.leases:
        yield f'"ID" : {_lease_id(lease.ID, is_hex)}'


def _members(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for member in answer.members:
        yield f'"ID" : {_id(member.ID, is_hex)}'
        yield f'"Name" : {quoted(member.name)}'
        for url in member.peerURLs:
            yield f'"PeerURL" : {quoted(url)}'
        for url in member.clientURLs:
            yield f'"ClientURL" : {quoted(url)}'
        yield f'"IsLearner" : {boolean(member.isLearner)}'
        yield ""


def _alarms(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for alarm in answer.alarms:
        yield f'"MemberID" : {_id(alarm.memberID, is_hex)}'
        yield f'"AlarmType" : {rpc.AlarmType.Name(alarm.alarm)}'
        yield ""


def _role(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    for permission in answer.perm:
        yield f'"PermType" :  {Permission.Type.Name(permission.permType)}'
        yield f'"Key" : {quoted_bytes(permission.key)}'
        yield f'"RangeEnd" : {quoted_bytes(permission.range_end)}'


def _roles(answer: Any, is_hex: bool) -> Iterator[str]:
    yield from header(answer.header, is_hex)
    yield " ".join(['"Roles" :', *map(quoted, answer.roles)])


_LINES: Mapping[type, Callable[[Any, bool], Iterator[str]]] = {
    rpc.RangeResponse: _range,
    rpc.PutResponse: _put,
    rpc.DeleteRangeResponse: _delete,
    rpc.TxnResponse: _txn,
    rpc.WatchResponse: _watch,
    rpc.LeaseGrantResponse: _lease,
    rpc.LeaseRevokeResponse: _only_header,
    rpc.LeaseKeepAliveResponse: _lease,
    rpc.LeaseTimeToLiveResponse: _time_to_live,
    rpc.LeaseLeasesResponse: _leases,
    rpc.MemberListResponse: _members,
    rpc.AlarmResponse: _alarms,
    rpc.AuthRoleAddResponse: _only_header,
    rpc.AuthRoleDeleteResponse: _only_header,
    rpc.AuthRoleGetResponse: _role,
    rpc.AuthRoleListResponse: _roles,
    rpc.AuthRoleGrantPermissionResponse: _only_header,
    rpc.AuthRoleRevokePermissionResponse: _only_header,
    rpc.AuthUserAddResponse: _only_header,
    rpc.AuthUserDeleteResponse: _only_header,
    rpc.AuthUserChangePasswordResponse: _only_header,
    rpc.AuthUserGrantRoleResponse: _only_header,
    rpc.AuthUserRevokeRoleResponse: _only_header,
}
