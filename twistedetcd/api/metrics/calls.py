"""Metrics of clients' gRPC calls, under the names of grpc-go's middleware."""

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import counter, counters
from twistedetcd.errors import Code
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.pb.services import METHODS, Method
from twistedetcd.protocols.grpc import Request
from twistedetcd.protocols.grpc.counting import CallCounters

CLIENT_VERSION_LENGTH_MAX = 40
_STATUS_CODE_LABELS = {
    code: {Code.OK: "OK", Code.CANCELLED: "Canceled"}.get(code, code.name.title().replace("_", ""))
    for code in Code
}
_STREAM_KIND_BY_METHOD = {"Watch": "watch", "LeaseKeepAlive": "lease-keepalive"}
_WRITE_PATHS = frozenset(
    PATH_BY_NAME[f"{service}/{method}"]
    for service, methods in (
        ("KV", ["Put", "DeleteRange", "Txn", "Compact"]),
        ("Lease", ["LeaseGrant", "LeaseRevoke"]),
        ("Cluster", ["MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"]),
        ("Maintenance", ["Alarm"]),
        ("Auth", ["AuthEnable", "AuthDisable"]),
        ("Auth", ["UserAdd", "UserDelete", "UserChangePassword", "UserGrantRole", "UserRevokeRole"]),
        ("Auth", ["RoleAdd", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission"]),
    )
    for method in methods
)


class CallCounterKey(NamedTuple):
    """The key under which gRPC calls are counted."""

    path: str
    client_version: str


def label(request: Request) -> CallCounterKey | None:
    """Return a request's counter key, or ``None`` for an invalid request or unknown method."""
    path = (request.metadata(b":path") or b"").decode("latin-1")
    if path not in METHODS or request.refusal is not None:
        return None
    version = (request.metadata(b"client-api-version") or b"unknown").decode(errors="replace")
    return CallCounterKey(path, version[:CLIENT_VERSION_LENGTH_MAX])


def collect(counters_: CallCounters) -> Iterator[Metric]:
    started: Counter[str] = Counter()
    received: Counter[str] = Counter()
    sent: Counter[str] = Counter()
    handled: Counter[tuple[str, Code]] = Counter({(path, Code.OK): 0 for path in METHODS})
    versions: Counter[tuple[str, str]] = Counter()
    for key, totals in counters_.totals().items():
        assert isinstance(key, CallCounterKey), "these counters have other labels"
        path, method = key.path, METHODS[key.path]
        started[path] += totals.started
        unary = _grpc_type_label(method) == "unary"
        received[path] += totals.started if unary or not method.client_streaming else totals.received
        sent[path] += totals.handled[Code.OK] if unary else totals.sent
        versions["unary" if unary else "stream", key.client_version] += totals.started
        for code, count in totals.handled.items():
            handled[path, _reported_code(path, code)] += count
    labels = {path: grpc_method_labels(method) for path, method in METHODS.items()}
    for name, text, values in (
        ("grpc_server_started_total", "gRPC calls started.", started),
        ("grpc_server_msg_received_total", "gRPC messages received from clients.", received),
        ("grpc_server_msg_sent_total", "gRPC messages sent to clients.", sent),
    ):
        yield counters(name, text, [(labels[path], values[path]) for path in METHODS])
    yield counters(
        "grpc_server_handled_total",
        "gRPC calls completed, by status code.",
        [
            ({**labels[path], "grpc_code": _STATUS_CODE_LABELS[code]}, count)
            for (path, code), count in handled.items()
        ],
    )
    yield counters(
        "etcd_server_client_requests_total",
        "gRPC calls by client API version.",
        [
            ({"type": kind, "client_api_version": version}, count)
            for (kind, version), count in versions.items()
        ],
    )
    yield counters(
        "etcd_network_server_stream_failures_total",
        "Watch and lease keepalive streams that failed.",
        [
            ({"Type": "receive", "API": _STREAM_KIND_BY_METHOD[METHODS[path].name]}, count)
            for (path, code), count in handled.items()
            if path in ("/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive")
            and code not in (Code.OK, Code.CANCELLED)
        ],
    )
    yield counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Protobuf bytes received in gRPC and JSON calls.",
        counters_.received_bytes,
    )
    yield counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Protobuf bytes sent in gRPC and JSON calls.",
        counters_.sent_bytes,
    )


def _reported_code(path: str, code: Code) -> Code:
    """
    Return the status under which etcd counts a call that has ended with ``code``.

    A client that times out cancels its call. etcd counts a cancelled write as ``Unknown``, and its alert on
    failed requests relies on that, because the alert ignores ``Canceled``. Our counters know only the method,
    so unlike in etcd, a read-only transaction counts as a write.
    """
    if code is Code.CANCELLED and path in _WRITE_PATHS:
        return Code.UNKNOWN
    return code


def _grpc_type_label(method: Method) -> str:
    if method.client_streaming:
        return "bidi_stream" if method.server_streaming else "client_stream"
    return "server_stream" if method.server_streaming else "unary"


def grpc_method_labels(method: Method) -> dict[str, str]:
    """The labels that grpc-go's middleware gives a method."""
    return {"grpc_type": _grpc_type_label(method), "grpc_service": method.service, "grpc_method": method.name}
