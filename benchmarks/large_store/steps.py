"""The timed operations. Each returns its figures, and leaves a running cluster for the next one."""

import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple

from benchmarks.harness.processes import BenchError, disk_read_bytes, memory_mib
from benchmarks.harness.programs import OURS
from benchmarks.harness.servers import LOG_ENTRIES, Server
from benchmarks.large_store.cluster import Cluster, status
from benchmarks.large_store.monitors import Writes, sampling
from twistedetcd.pb.rpc_pb2 import CompactionRequest

COMPACT, DEFRAGMENT = b"/etcdserverpb.KV/Compact", b"/etcdserverpb.Maintenance/Defragment"
PROBE_PUTS_PER_SECOND = 50
"""The light load under which the steps without a write load measure latency."""
OVERWRITTEN_KEY_STRIDE = 10
METRICS_POLL_SECONDS = 0.25
SNAPSHOT_FILE, BACKUP_DIRECTORY = "snapshot.db", "backups"
OUR_CTL, OUR_UTL = (Path(sys.executable).with_name(OURS + name) for name in ("ctl", "utl"))

Figures = dict[str, float]


def _write_figures(writes: Writes) -> Figures:
    return {
        "writes": len(writes.seconds),
        "failed_writes": len(writes.errors),
        "slowest_write_ms": 1000 * max(writes.seconds, default=0),
    }


def _read_metrics(member: Server, prefix: str) -> dict[str, float]:
    with closing(HTTPConnection("127.0.0.1", member.port, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return {name: float(value) for name, value in (line.split() for line in lines if line.startswith(prefix))}


def _wait_for_commit(cluster: Cluster, member: Server) -> None:
    """Wait until the backend's size includes all writes so far: one commit may be in flight without them."""
    name = "etcd_disk_backend_commit_duration_seconds_count"
    wanted = _read_metrics(member, name)[name] + 2

    def has_committed() -> bool:
        member.displace_log(1)  # An idle backend does not commit.
        cluster.count_writes(1)
        return _read_metrics(member, name)[name] >= wanted

    cluster.wait(has_committed, "a backend commit", METRICS_POLL_SECONDS)


def _fill(cluster: Cluster) -> Figures:
    member, dataset = cluster.start(cluster.new_config("m1")), cluster.settings.dataset
    started = time.monotonic()
    cluster.count_writes(dataset.put(member.port, range(dataset.keys)))
    seconds = time.monotonic() - started
    member.displace_log(entries := min(dataset.keys, LOG_ENTRIES))
    cluster.count_writes(entries)
    _wait_for_commit(cluster, member)
    return {"seconds": seconds, "store_mb": status(member).dbSizeInUse / 1e6}


def _restart_cold(cluster: Cluster) -> Figures:
    cluster.stop(member := cluster.leader())
    for path in filter(Path.is_file, member.config.data.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())  # dirty pages cannot be evicted
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    member = cluster.start(member.config)
    return {"seconds": member.start_seconds, "read_mb": disk_read_bytes(member.pid) / 1e6}


def _restart_warm(cluster: Cluster) -> Figures:
    cluster.stop(member := cluster.leader(), signal.SIGKILL)
    return {"seconds": cluster.start(member.config).start_seconds}


def _save_snapshot(cluster: Cluster) -> Figures:
    path, endpoint = cluster.directory / SNAPSHOT_FILE, cluster.leader().config.client_url
    started = time.monotonic()
    cluster.run_tool(cluster.settings.ctl, f"--endpoints={endpoint}", "snapshot", "save", path)
    return {"seconds": time.monotonic() - started, "file_mb": path.stat().st_size / 1e6}


def _restore(cluster: Cluster) -> Figures:
    path, config = cluster.directory / SNAPSHOT_FILE, cluster.new_config("restored")
    flags = [f"--name={config.name}", f"--data-dir={config.data}", f"--initial-cluster={config.cluster}"]
    flags.append(f"--initial-advertise-peer-urls={config.peer_url}")
    flags.append("--bump-revision=0")  # so that both programs keep the history
    if cluster.settings.utl == OUR_UTL:
        flags.append(f"--backend={cluster.settings.backend}")
    started = time.monotonic()
    cluster.run_tool(cluster.settings.utl, "snapshot", "restore", path, *flags, host=config.name)
    tool_seconds = time.monotonic() - started
    path.unlink()
    member = cluster.start(config)
    cluster.check_data(member)
    cluster.destroy(member)
    return {"seconds": tool_seconds + member.start_seconds, "tool_seconds": tool_seconds}


def _has_verified_backup(member: Server) -> bool:
    metrics = _read_metrics(member, "twistedetcd_backup_")
    if metrics["twistedetcd_backup_failures_total"]:
        raise BenchError("the member counted a failed or overdue backup operation")
    return metrics["twistedetcd_backup_last_snapshot_timestamp_seconds"] > 0


def _back_up(cluster: Cluster) -> Figures:
    cluster.stop(previous := cluster.leader())
    member = cluster.start(previous.config, f"--backup-to={cluster.directory / BACKUP_DIRECTORY}")
    started = time.monotonic()
    cluster.wait(lambda: _has_verified_backup(member), "the backup", METRICS_POLL_SECONDS)
    seconds = time.monotonic() - started
    cluster.stop(member)
    cluster.start(member.config)
    return {"seconds": seconds}


def _verify_backup(cluster: Cluster) -> Figures:
    started = time.monotonic()
    output = cluster.run_tool(OUR_UTL, "backup", "verify", cluster.directory / BACKUP_DIRECTORY)
    seconds = time.monotonic() - started
    if str(cluster.revisions[0]) not in output.replace(",", " ").replace(":", " ").split():
        raise BenchError(f"the backup does not end at revision {cluster.revisions[0]}: {output}")
    shutil.rmtree(cluster.directory / BACKUP_DIRECTORY)
    return {"seconds": seconds}


def _compact(cluster: Cluster) -> Figures:
    member, dataset = cluster.leader(), cluster.settings.dataset
    cluster.count_writes(dataset.put(member.port, range(0, dataset.keys, OVERWRITTEN_KEY_STRIDE)))
    member.displace_log(entries := min(dataset.keys, LOG_ENTRIES))
    cluster.count_writes(entries)
    _wait_for_commit(cluster, member)
    request = CompactionRequest(revision=cluster.revisions[0], physical=True)
    with cluster.under_writes(PROBE_PUTS_PER_SECOND) as writes:
        started = time.monotonic()
        cluster.call(member, COMPACT, request.SerializeToString())
        seconds = time.monotonic() - started
    return {"seconds": seconds, **_write_figures(writes)}


def _defragment(cluster: Cluster) -> Figures:
    member = cluster.leader()
    with cluster.under_writes(cluster.settings.puts_per_second) as writes:
        started = time.monotonic()
        cluster.call(member, DEFRAGMENT)
        seconds = time.monotonic() - started
    return {"seconds": seconds, "file_mb": status(member).dbSize / 1e6, **_write_figures(writes)}


def _join(cluster: Cluster, name: str, puts_per_second: float, replaces: Server | None = None) -> Figures:
    """Add a member under writes. ``seconds`` runs from its launch until it serves a serializable read."""
    leader, config, sent = cluster.leader(), cluster.new_config(name), cluster.snapshots_sent()
    with (
        sampling(lambda: memory_mib(leader.pid, "RssAnon")) as heap,
        sampling(lambda: cluster.disk_bytes(config.data)) as disk,
        cluster.under_writes(puts_per_second) as writes,
    ):
        if replaces is not None:
            cluster.remove_member(replaces)
        started = time.monotonic()
        member = cluster.add_member(config)
        voting_seconds = time.monotonic() - started
    cluster.check_data(member)
    return {
        "seconds": member.start_seconds,
        "voting_seconds": voting_seconds,
        "heap_growth_mib": heap.highest - heap.first,
        "receiver_disk_ratio": disk.highest / status(leader).dbSize,
        "snapshots_sent": cluster.snapshots_sent() - sent,
        **_write_figures(writes),
    }


def _replace(cluster: Cluster) -> Figures:
    leader = cluster.leader()
    follower = next(member for member in reversed(cluster.members) if member is not leader)
    figures = _join(cluster, "m4", cluster.settings.puts_per_second, follower)
    cluster.check_hashes(leader, cluster.members[-1])
    return figures


class Step(NamedTuple):
    """
    One operation on the store.

    Attributes:
        name: Its name in ``--steps`` and in reports.
        run: Performs it.
        copies: How many copies of the store exist at once during it, including those in transit.
        needs: The step that must run before it, if any.
        restarts: Whether it restarts the leader, which begins a new term.
        leaves: The name of a copy that only the step which needs this one uses, and deletes.
    """

    name: str
    run: Callable[[Cluster], Figures]
    copies: float
    needs: str = "fill"
    restarts: bool = False
    leaves: str = ""


STEPS = (
    Step("fill", _fill, 1, needs="", restarts=True),
    Step("cold-restart", _restart_cold, 1, restarts=True),
    Step("warm-restart", _restart_warm, 1, restarts=True),
    Step("snapshot", _save_snapshot, 2, leaves=SNAPSHOT_FILE),
    Step("restore", _restore, 3, needs="snapshot"),
    Step("backup", _back_up, 3, restarts=True, leaves=BACKUP_DIRECTORY),
    # Verifying makes four copies, but no writes enlarge them, so they need none of the budget's margin.
    Step("backup-verify", _verify_backup, 3.2, needs="backup"),
    Step("compaction", _compact, 1),
    Step("defragmentation", _defragment, 2),
    Step("new-member", lambda cluster: _join(cluster, "m2", PROBE_PUTS_PER_SECOND), 2),
    Step("third-member", lambda cluster: _join(cluster, "m3", PROBE_PUTS_PER_SECOND), 3, needs="new-member"),
    Step("replacement", _replace, 3, needs="third-member"),
)


def count_copies(steps: Iterable[Step]) -> float:
    """Return how many copies of the store the steps need at once."""
    return max(step.copies for step in steps)


OURS_ONLY = ("backup", "backup-verify")
