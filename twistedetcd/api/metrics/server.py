"""Metrics of Raft, requests, leases and watches."""

from collections.abc import Iterator, Sequence

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import counter, counters, gauge, gauges, histogram, histograms
from twistedetcd.api.rpc.watch import STREAM_KIND
from twistedetcd.apply import request as kinds
from twistedetcd.cluster.alarms import alarm_name
from twistedetcd.config.gates import FEATURE_GATES
from twistedetcd.server.leader_change.stalls import BACKEND_STALL, WAL_STALL
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.warning_list import WarningKind
from twistedetcd.version import __version__

_OP_LABEL_BY_REQUEST_KIND = {kind: kind.title().replace("_", "") for kind in kinds.SUPPORTED_KINDS}
"""etcd's ``op`` label for each request kind, which is the kind in camel case."""


def collect(member: EtcdServer, feature_gates: Sequence[str]) -> Iterator[Metric]:
    """Yield the server metrics. ``feature_gates`` lists the non-default gate settings."""
    yield from _raft_metrics(member)
    yield from _request_metrics(member)
    yield from _overload_metrics(member)
    yield from _automatic_action_metrics(member)
    yield from _warning_metrics(member)
    yield from _lease_metrics(member)
    yield from _watch_metrics(member)
    yield from _version_metrics(member)
    yield gauge("etcd_debugging_auth_revision", "Counts changes of users and roles.", member.auth.revision)
    if alarms := member.alarms.active():
        yield gauges(
            "etcd_debugging_server_alarms",
            "Active alarms.",
            [
                ({"server_id": f"{alarm.memberID:x}", "alarm_type": alarm_name(alarm.alarm)}, 1)
                for alarm in alarms
            ],
        )
    changed = {gate.partition("=")[0]: gate.endswith("=true") for gate in feature_gates}
    yield gauges(
        "etcd_server_feature_enabled",
        "1 if the feature gate is enabled.",
        [
            ({"name": name, "stage": gate.stage}, changed.get(name, gate.enabled_by_default))
            for name, gate in FEATURE_GATES.items()
        ],
    )


def _raft_metrics(member: EtcdServer) -> Iterator[Metric]:
    node = member.node
    raft, leadership = node.raft.status(), node.leadership
    learners = raft.configuration.learners
    is_running = not member.has_failed  # Raft keeps its last state, and an application keeps the port open.
    has_leader = is_running and bool(raft.soft_state.lead)
    yield gauge("etcd_server_has_leader", "Whether a leader is known.", has_leader)
    yield gauge("etcd_server_is_leader", "1 if this member is the leader.", is_running and node.is_leader)
    yield gauge("etcd_server_is_learner", "1 if this member is a learner.", raft.id in learners)
    yield counter(
        "etcd_server_leader_changes_seen_total", "Leader changes observed.", leadership.leader_change_count
    )
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member sent late as leader.",
        leadership.late_heartbeat_count,
    )
    yield gauge("etcd_server_proposals_committed_total", "Raft commit index.", raft.hard_state.commit)
    yield gauge("etcd_server_proposals_applied_total", "Last applied Raft index.", member.applied_index)
    yield gauge("etcd_server_proposals_pending", "Proposals in flight.", member.writes.pending_count)
    yield counter(
        "etcd_server_proposals_failed_total",
        "Proposals that timed out.",
        member.writes.failed_count,
    )
    yield counter("etcd_server_read_indexes_failed_total", "ReadIndex timeouts.", node.reads.failed_count)
    yield counter("etcd_server_slow_read_indexes_total", "ReadIndex retries.", node.reads.retry_count)
    membership = member.clustering.membership
    yield counter("etcd_server_learner_promote_successes", "Learners promoted.", membership.promotion_count)
    yield counters(
        "etcd_server_learner_promote_failures",
        "Failed learner promotions, by reason.",
        [({"Reason": reason}, count) for reason, count in membership.promotion_failures.items()],
    )


def _request_metrics(member: EtcdServer) -> Iterator[Metric]:
    times = member.apply_loop.apply_latency
    yield histograms(
        "etcd_server_apply_duration_seconds",
        "Time to apply a committed request, averaged per batch.",
        [
            (
                {
                    "version": "v3",
                    "op": _OP_LABEL_BY_REQUEST_KIND.get(kind, kind),
                    "success": str(succeeded).lower(),
                },
                durations,
            )
            for (kind, succeeded), durations in sorted(times.histograms.items())
        ],
    )
    yield counter(
        "etcd_server_slow_apply_total", "Requests that took longer than 100 ms.", times.slow_request_count
    )
    yield histograms(
        "etcd_server_range_duration_seconds",
        "Time to execute a linearizable read, averaged per batch.",
        [({"success": "true"}, member.node.reads.latency_histogram)],
    )


def _overload_metrics(member: EtcdServer) -> Iterator[Metric]:
    stalls = member.stall_monitor
    yield gauges(
        "twistedetcd_storage_stalled",
        "1 while a write to the WAL or the backend is stalled.",
        [
            ({"resource": name.lower()}, name in stalls.stalled_resources)
            for name in (WAL_STALL, BACKEND_STALL)
        ],
    )
    yield counter(
        "twistedetcd_stall_leader_transfers_total",
        "Leadership transfers because of a stalled backend.",
        stalls.leader_transfer_count,
    )
    yield counters(
        "twistedetcd_requests_refused_total",
        "Requests refused for load, by limit.",
        [({"limit": limit}, count) for limit, count in sorted(member.overload_rejections.counts.items())],
    )


def _automatic_action_metrics(member: EtcdServer) -> Iterator[Metric]:
    actions = member.automatic_actions
    yield counters(
        "twistedetcd_automatic_actions_total",
        "Actions that this member took without a command.",
        [({"action": action}, count) for action, count in sorted(actions.counts.items())],
    )
    yield gauges(
        "twistedetcd_automatic_action_pending",
        "1 while this member is waiting to take the action.",
        [({"action": action}, action in actions.pending) for action in sorted(actions.counts)],
    )


def _warning_metrics(member: EtcdServer) -> Iterator[Metric]:
    listed = [warning.kind for warning in member.warnings.current()]
    yield gauges(
        "twistedetcd_warnings",
        "Current warnings of this member, by kind.",
        [({"kind": kind.value}, listed.count(kind)) for kind in WarningKind],
    )
    yield gauges(
        "twistedetcd_disk_free_bytes",
        "Free space on the file system of the backend or the WAL.",
        [({"resource": name}, free) for name, free in member.free_space.latest.free_bytes.items()],
    )


def _lease_metrics(member: EtcdServer) -> Iterator[Metric]:
    times, lessor = member.apply_loop.apply_latency, member.leases.lessor
    granted, revoked = times.count(kinds.LEASE_GRANT), times.count(kinds.LEASE_REVOKE)
    yield counter("etcd_debugging_lease_granted_total", "Leases granted.", granted)
    yield counter("etcd_debugging_lease_revoked_total", "Leases revoked.", revoked)
    yield counter(
        "etcd_debugging_server_lease_expired_total",
        "Leases expired while leader.",
        member.leases.expired_count,
    )
    yield counter("etcd_debugging_lease_renewed_total", "Lease renewals as leader.", lessor.renewed)
    yield histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases.", lessor.ttls)


def _watch_metrics(member: EtcdServer) -> Iterator[Metric]:
    watches = member.watches
    streams = member.streams.count(STREAM_KIND)
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", streams)
    yield gauge("etcd_debugging_mvcc_watcher_total", "Active watches.", watches.count)
    yield gauge(
        "etcd_debugging_mvcc_slow_watcher_total", "Watches that lag behind.", watches.lagging_watch_count
    )
    yield counter(
        "etcd_debugging_mvcc_events_total", "Events delivered to watches.", watches.delivered_event_count
    )
    waiting = watches.unpublished_revision_count
    yield gauge("etcd_debugging_mvcc_pending_events_total", "Watch events awaiting delivery.", waiting)


def _version_metrics(member: EtcdServer) -> Iterator[Metric]:
    server_id = f"{member.identity.id:x}"
    yield gauges("etcd_server_id", "The ID of this member.", [({"server_id": server_id}, 1)])
    advertised = {"server_version": member.clustering.versions.server_version}
    yield gauges("etcd_server_version", "etcd version implemented.", [(advertised, 1)])
    info = {"version": __version__, "appliers": member.cluster.appliers}
    yield gauges("twistedetcd_server_info", "Release, and the cluster's applier plugins.", [(info, 1)])
    if member.cluster.version:
        version = ".".join(member.cluster.version.split(".")[:2])
        yield gauges("etcd_cluster_version", "Agreed cluster version.", [({"cluster_version": version}, 1)])
