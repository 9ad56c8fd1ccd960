"""Metrics of the MVCC store, backend, WAL and snapshots."""

import time
from collections.abc import Iterator

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import counter, gauge, histogram
from twistedetcd.interfaces import ILogObservatory
from twistedetcd.server.member import EtcdServer


def collect(member: EtcdServer) -> Iterator[Metric]:
    yield from _key_metrics(member)
    yield from _backend_metrics(member)
    yield from _defragmentation_metrics(member)
    yield from _wal_metrics(member)
    yield from _compaction_metrics(member)


def _key_metrics(member: EtcdServer) -> Iterator[Metric]:
    store = member.store
    compacted = store.compact_revision
    yield gauge("etcd_debugging_mvcc_current_revision", "The revision of the store.", store.revision)
    yield gauge("etcd_debugging_mvcc_compact_revision", "Last compacted revision.", compacted)
    yield gauge("etcd_debugging_mvcc_keys_total", "Current number of keys.", store.count(b"", b""))
    yield counter("etcd_mvcc_put_total", "Keys put.", store.puts)
    yield counter("etcd_mvcc_delete_total", "Keys deleted.", store.deletes)
    yield counter("etcd_mvcc_range_total", "Ranges read.", store.ranges)
    yield counter("etcd_mvcc_txn_total", "Transactions with multiple writes.", store.transactions)
    yield gauge("etcd_mvcc_db_open_read_transactions", "Open read transactions.", store.reading)
    yield counter("etcd_debugging_mvcc_db_compaction_keys_total", "Records compacted.", store.compacted)
    yield gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Total bytes put.", store.put_bytes)
    yield histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Time to hash the keys.",
        member.store_hasher.duration_histogram,
    )
    yield histogram(
        "etcd_mvcc_hash_duration_seconds",
        "Time to hash the store.",
        member.store_hasher.state_duration_histogram,
    )


def _backend_metrics(member: EtcdServer) -> Iterator[Metric]:
    write_buffer = member.write_buffer
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the backend file.", write_buffer.size_bytes())
    yield gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes", "Backend bytes in use.", write_buffer.size_in_use_bytes()
    )
    yield gauge("etcd_server_quota_backend_bytes", "Backend size quota.", member.quota.reported_quota_bytes)
    times = member.committer.commit_duration_histogram
    yield histogram("etcd_disk_backend_commit_duration_seconds", "Backend commit latency.", times)
    yield histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds", "Backend commit latency.", times
    )


def _defragmentation_metrics(member: EtcdServer) -> Iterator[Metric]:
    job = member.defragmentation
    yield gauge("etcd_disk_defrag_inflight", "Whether the backend is being defragmented.", job.running)
    yield histogram(
        "etcd_disk_backend_defrag_duration_seconds", "Time to defragment the backend.", job.duration_histogram
    )


def _wal_metrics(member: EtcdServer) -> Iterator[Metric]:
    wal = member.node.wal
    if ILogObservatory.providedBy(wal):
        yield histogram("etcd_disk_wal_write_duration_seconds", "WAL write latency.", wal.write_seconds)
        yield histogram("etcd_disk_wal_fsync_duration_seconds", "WAL fsync latency.", wal.sync_seconds)
        yield gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.", wal.written_bytes)
    yield gauge(
        "twistedetcd_raft_retained_log_bytes",
        "Applied entries kept for other members, in memory and on disk.",
        member.node.log_trimmer.retained_bytes,
    )
    times = member.snapshots.save_duration_histogram
    yield histogram("etcd_snap_fsync_duration_seconds", "Time to write and sync raft's snapshots.", times)
    yield histogram("etcd_debugging_snap_save_total_duration_seconds", "Time to save a Raft snapshot.", times)


def _compaction_metrics(member: EtcdServer) -> Iterator[Metric]:
    compactions = member.compactions
    finished = compactions.last_finished_at
    # Convert monotonic time to Unix time.
    finished_unix_time = 0.0 if finished is None else time.time() - member.clock.seconds() + finished
    yield gauge(
        "etcd_debugging_mvcc_db_compaction_last", "Unix time of the last compaction.", finished_unix_time
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Duration of one compaction batch.",
        compactions.slice_ms_histogram,
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of a compaction, including pauses.",
        compactions.duration_ms_histogram,
    )
