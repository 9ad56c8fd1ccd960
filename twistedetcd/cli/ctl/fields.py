"""The ``fields`` output format: responses as ``"Name" : value`` lines."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any

from twistedetcd.cli.numbers import quoted
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.raft.describe import quoted as quoted_bytes


def format_as_fields(response: Any, is_hex_output: bool) -> Iterable[str] | None:
    """
    Format a response in the ``fields`` format.

    Returns:
        The lines, or ``None`` if ``etcdctl`` does not support the format for this response type.
    """
    format_body = _FORMATTER_BY_RESPONSE_TYPE.get(type(response))
    if format_body is None:
        return None
    return chain(header_field_lines(response.header, is_hex_output), format_body(response, is_hex_output))


def format_bool(value: bool) -> str:
    """Format a boolean in lower case, as Go does."""
    return "true" if value else "false"


def header_field_lines(response_header: Any, is_hex_output: bool) -> Iterator[str]:
    """Yield the lines for a response header: cluster ID, member ID, revision and Raft term."""
    yield f'"ClusterID" : {_format_member_or_cluster_id(response_header.cluster_id, is_hex_output)}'
    yield f'"MemberID" : {_format_member_or_cluster_id(response_header.member_id, is_hex_output)}'
    if response_header.revision > 0:
        yield f'"Revision" : {response_header.revision}'
    yield f'"RaftTerm" : {response_header.raft_term}'


def _format_member_or_cluster_id(number: int, is_hex_output: bool) -> str:
    return f"{number:x}" if is_hex_output else str(number)


def _format_lease_id(number: int, is_hex_output: bool) -> str:
    return f"{number:016x}" if is_hex_output else str(number)


def _key_value_lines(record: Any, is_hex_output: bool, prefix: str = "") -> Iterator[str]:
    yield f'"{prefix}Key" : {quoted_bytes(record.key)}'
    yield f'"{prefix}CreateRevision" : {record.create_revision}'
    yield f'"{prefix}ModRevision" : {record.mod_revision}'
    yield f'"{prefix}Version" : {record.version}'
    yield f'"{prefix}Value" : {quoted_bytes(record.value)}'
    yield f'"{prefix}Lease" : {_format_lease_id(record.lease, is_hex_output)}'


def _no_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    return iter(())


def _range_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for record in response.kvs:
        yield from _key_value_lines(record, is_hex_output)
    yield f'"More" : {format_bool(response.more)}'
    yield f'"Count" : {response.count}'


def _put_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    if response.HasField("prev_kv"):
        yield from _key_value_lines(response.prev_kv, is_hex_output, "Prev")


def _delete_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    yield f'"Deleted" : {response.deleted}'
    for record in response.prev_kvs:
        yield from _key_value_lines(record, is_hex_output, "Prev")


def _txn_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    yield f'"Succeeded" : {format_bool(response.succeeded)}'
    for operation in response.responses:
        yield from format_as_fields(getattr(operation, operation.WhichOneof("response")), is_hex_output) or ()


def _watch_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for event in response.events:
        yield f'"Type" : {Event.EventType.Name(event.type)}'
        if event.HasField("prev_kv"):
            yield from _key_value_lines(event.prev_kv, is_hex_output, "Prev")
        yield from _key_value_lines(event.kv, is_hex_output)


def _lease_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    yield f'"ID" : {_format_lease_id(response.ID, is_hex_output)}'
    yield f'"TTL" : {response.TTL}'


def _time_to_live_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    yield from _lease_response_lines(response, is_hex_output)
    yield f'"GrantedTTL" : {response.grantedTTL}'
    for key in response.keys:
        yield f'"Key" : {quoted_bytes(key)}'


def _lease_list_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for lease in response.leases:
        yield f'"ID" : {_format_lease_id(lease.ID, is_hex_output)}'


def _member_list_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for member in response.members:
        yield f'"ID" : {_format_member_or_cluster_id(member.ID, is_hex_output)}'
        yield f'"Name" : {quoted(member.name)}'
        for url in member.peerURLs:
            yield f'"PeerURL" : {quoted(url)}'
        for url in member.clientURLs:
            yield f'"ClientURL" : {quoted(url)}'
        yield f'"IsLearner" : {format_bool(member.isLearner)}'
        yield ""


def _alarm_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for alarm in response.alarms:
        yield f'"MemberID" : {_format_member_or_cluster_id(alarm.memberID, is_hex_output)}'
        yield f'"AlarmType" : {rpc.AlarmType.Name(alarm.alarm)}'
        yield ""


def _role_response_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    for permission in response.perm:
        yield f'"PermType" :  {Permission.Type.Name(permission.permType)}'
        yield f'"Key" : {quoted_bytes(permission.key)}'
        yield f'"RangeEnd" : {quoted_bytes(permission.range_end)}'


def _role_list_lines(response: Any, is_hex_output: bool) -> Iterator[str]:
    yield " ".join(['"Roles" :', *map(quoted, response.roles)])


_FORMATTER_BY_RESPONSE_TYPE: Mapping[type, Callable[[Any, bool], Iterator[str]]] = {
    rpc.RangeResponse: _range_response_lines,
    rpc.PutResponse: _put_response_lines,
    rpc.DeleteRangeResponse: _delete_response_lines,
    rpc.TxnResponse: _txn_response_lines,
    rpc.WatchResponse: _watch_response_lines,
    rpc.LeaseGrantResponse: _lease_response_lines,
    rpc.LeaseRevokeResponse: _no_lines,
    rpc.LeaseKeepAliveResponse: _lease_response_lines,
    rpc.LeaseTimeToLiveResponse: _time_to_live_lines,
    rpc.LeaseLeasesResponse: _lease_list_lines,
    rpc.MemberListResponse: _member_list_lines,
    rpc.AlarmResponse: _alarm_response_lines,
    rpc.AuthRoleAddResponse: _no_lines,
    rpc.AuthRoleDeleteResponse: _no_lines,
    rpc.AuthRoleGetResponse: _role_response_lines,
    rpc.AuthRoleListResponse: _role_list_lines,
    rpc.AuthRoleGrantPermissionResponse: _no_lines,
    rpc.AuthRoleRevokePermissionResponse: _no_lines,
    rpc.AuthUserAddResponse: _no_lines,
    rpc.AuthUserDeleteResponse: _no_lines,
    rpc.AuthUserChangePasswordResponse: _no_lines,
    rpc.AuthUserGrantRoleResponse: _no_lines,
    rpc.AuthUserRevokeRoleResponse: _no_lines,
}
