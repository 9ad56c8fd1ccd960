"""Metrics of peer connections and snapshot transfers."""

from collections.abc import Iterator, Mapping

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import (
    counters,
    gauge,
    gauges,
    histogram,
    histograms,
    histograms_from_buckets,
)
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.storage.snapshot_stats import SnapshotStats, merge_histograms


def collect(member: EtcdServer) -> Iterator[Metric]:
    local_id, cluster = f"{member.identity.id:x}", member.cluster
    known = dict.fromkeys(cluster.removed, 0) | {peer.id: 1 for peer in cluster.members}
    yield gauges(
        "etcd_network_known_peers",
        "1 for a member, 0 for one that was removed.",
        [
            ({"Local": local_id, "Remote": f"{member_id:x}"}, is_member)
            for member_id, is_member in known.items()
        ],
    )
    yield from _peer_traffic_metrics(member, local_id)
    yield from _snapshot_transfer_metrics("send", "To", member.snapshot_sender.stats)
    yield from _snapshot_transfer_metrics("receive", "From", member.snapshot_transfer.snapshot_receive_stats)
    received = merge_histograms(member.snapshot_transfer.snapshot_receive_stats.values())
    yield histogram("etcd_snap_db_save_total_duration_seconds", "Snapshot receive time.", received)
    yield histogram("etcd_snap_db_fsync_duration_seconds", "Time to receive and fsync a snapshot.", received)
    yield histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Time to stream a snapshot to a client.",
        member.snapshot_transfer.download_duration_histogram,
    )
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a database snapshot is being installed.",
        member.snapshot_transfer.is_installing_snapshot,
    )


def _peer_traffic_metrics(member: EtcdServer, local_id: str) -> Iterator[Metric]:
    peers = {f"{member_id:x}": peer for member_id, peer in member.clustering.peers.statistics().items()}
    pair_labels = {name: {"Local": local_id, "Remote": name} for name in peers}
    yield gauges(
        "etcd_network_active_peers",
        "1 if the peer is connected.",
        [(pair_labels[name], peer.active) for name, peer in peers.items()],
    )
    yield counters(
        "etcd_network_peer_sent_bytes_total",
        "Bytes sent to each peer.",
        [({"To": name}, peer.sent_bytes) for name, peer in peers.items()],
    )
    yield counters(
        "etcd_network_peer_received_bytes_total",
        "Bytes received from each peer.",
        [({"From": name}, peer.received_bytes) for name, peer in peers.items()],
    )
    yield counters(
        "etcd_network_peer_sent_failures_total",
        "Dropped sends to each peer.",
        [({"To": name}, peer.sent_failures) for name, peer in peers.items()],
    )
    yield counters(
        "etcd_network_disconnected_peers_total",
        "Disconnections from each peer.",
        [(pair_labels[name], peer.disconnections) for name, peer in peers.items() if peer.disconnections],
    )
    yield counters(
        "etcd_network_peer_received_failures_total",
        "Truncated or malformed transmissions from each peer.",
        [({"From": name}, peer.received_failures) for name, peer in peers.items() if peer.received_failures],
    )
    yield histograms_from_buckets(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to each peer.",
        [({"To": name}, peer.round_trips, peer.round_trip_seconds) for name, peer in peers.items()],
    )


def _snapshot_transfer_metrics(
    direction: str, label: str, transfers: Mapping[int, SnapshotStats]
) -> Iterator[Metric]:
    prefix = f"etcd_network_snapshot_{direction}"
    labelled_stats = [({label: f"{member_id:x}"}, stats) for member_id, stats in transfers.items()]
    running = [(labels, stats.in_flight) for labels, stats in labelled_stats]
    yield counters(
        f"{prefix}_success",
        "Snapshots transferred.",
        [(labels, stats.succeeded) for labels, stats in labelled_stats],
    )
    yield counters(
        f"{prefix}_failures",
        "Failed snapshot transfers.",
        [(labels, stats.failed) for labels, stats in labelled_stats],
    )
    yield gauges(f"{prefix}_inflights_total", "Snapshot transfers in flight.", running)
    yield histograms(
        f"{prefix}_total_duration_seconds",
        "Snapshot transfer time.",
        [(labels, stats.duration_histogram) for labels, stats in labelled_stats],
    )
