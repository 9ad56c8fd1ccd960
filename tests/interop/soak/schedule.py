"""
What the soak does when.

Its time is counted in batches, of which one is due each second.  A slow machine therefore takes longer,
but does the same work in the same order.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

import grpc

from tests.interop.clusters import HASH_KV, RANGE
from tests.interop.drills.cluster import PASSWORD, USER
from tests.interop.servers import call, wait_until
from tests.interop.soak import rule
from tests.interop.soak.churn import REGISTRY, Watcher, Writer
from tests.interop.soak.cluster import MeasuredCluster
from twistedetcd.pb import rpc_pb2 as pb

MINUTE = 60
VISIT_INTERVAL = 10
MAINTENANCE_INTERVAL = 200
FAILED_SHARE_MAX = 0.01
"""Calls may time out on a busy machine.  Which calls may fail is the subject of the drills."""
LIST = pb.RangeRequest(**REGISTRY)
COLUMNS = "minute", "writes", "member", *rule.Sample._fields


def print_row(cells: Iterable[object]) -> None:
    print("".join(f"{cell:>12}" for cell in cells), flush=True)


class Soak:
    def __init__(self, cluster: MeasuredCluster, channels: Sequence[grpc.Channel], minutes: int) -> None:
        self._cluster = cluster
        self._writer = Writer(channels)
        self._watchers = [Watcher(channel) for channel in channels]
        self._samples: dict[str, list[rule.Sample]] = {name: [] for name in cluster.live}
        self._batches = batches = minutes * MINUTE
        # The outage ends well before the middle, so that the backups are in a steady state again by then.
        self._outage = range(batches // 20, batches // 20 + batches // 3)
        self._compacted_revision = self._last_minute_revision = 0

    def run(self) -> list[str]:
        """Return the exceeded bounds.  Raises `AssertionError` if copies of the data disagree."""
        print_row(COLUMNS)
        print_row(["bound", "", "", *rule.SAMPLE_MAX])
        for name in self._samples:  # The log lines of the start do not count against a bound.
            print_row([0, 0, name, *self._cluster.sample(name)])
        middle = self._run_half(range(self._batches // 2))
        end = self._run_half(range(self._batches // 2, self._batches))
        failures = []
        for name, samples in self._samples.items():
            checkpoints = middle[name], end[name]
            leak = rule.leak_bytes_per_write(*checkpoints)
            garbage = rule.outage_garbage_bytes_per_write(*checkpoints)
            print(f"{name}, in bytes per write: heap growth {leak:.2f}, garbage of the outage {garbage:.0f}.")
            failures += [f"{name}: {text}" for text in rule.exceeded_bounds(samples, *checkpoints)]
        if any(checkpoint.writes < rule.LEAK_WRITES_MIN for checkpoint in middle.values()):
            print(f"The growth is not checked, because that needs {2 * rule.LEAK_WRITES_MIN} writes.")
        writes, errors = self._writer.writes, self._writer.errors
        print(f"{writes} writes succeeded. Failed calls: {dict(errors) or 0}.", flush=True)
        if errors.total() > FAILED_SHARE_MAX * writes:
            failures.append(f"over {FAILED_SHARE_MAX:.0%} of the calls failed")
        self._compare_restored_backup()
        return failures

    def _run_half(self, batches: range) -> dict[str, rule.Checkpoint]:
        cluster, began = self._cluster, time.monotonic()
        for seconds, batch in enumerate(batches):
            time.sleep(max(0, began + seconds - time.monotonic()))
            if batch == self._outage.start:
                cluster.begin_outage()
                print("The backup target refuses writes.", flush=True)
            if batch == self._outage.stop:
                cluster.end_outage()
                print("The backup target accepts writes again.", flush=True)
            with self._counting_errors():
                self._writer.write_batch(batch)
            # No interval is a multiple of three, so the members take turns.
            name, done = cluster.live[batch % len(cluster.live)], batch + 1
            with self._counting_errors():
                if done % VISIT_INTERVAL == 0:
                    self._visit(name)
                if done % MAINTENANCE_INTERVAL == MINUTE:
                    self._maintain(name)
            if done % MINUTE == 0:
                self._end_minute(done // MINUTE)
        return self._take_checkpoints()

    @contextmanager
    def _counting_errors(self) -> Iterator[None]:
        try:
            yield
        except grpc.RpcError as error:
            self._writer.errors[error.details()] += 1

    def _visit(self, name: str) -> None:
        """Do what short-lived clients do."""
        self._cluster.get(name, "/readyz")
        self._cluster.get(name, "/metrics")
        with self._cluster.open_channel(name) as channel:
            call(
                channel,
                "/etcdserverpb.Auth/Authenticate",
                pb.AuthenticateRequest(name=USER, password=PASSWORD),
            )
            call(channel, RANGE, pb.RangeRequest(**REGISTRY, limit=500))
        for watcher in self._watchers:
            watcher.watch_briefly()

    def _maintain(self, name: str) -> None:
        self._cluster.renew_certificates(name)
        self._cluster[name].call("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest())
        self._cluster.move_leader(name)

    def _end_minute(self, minute: int) -> None:
        for name, samples in self._samples.items():
            samples.append(self._cluster.sample(name))
            print_row([minute, self._writer.writes, name, *samples[-1]])
        with self._counting_errors():
            self._compact(self._last_minute_revision)
            self._last_minute_revision = self._cluster.status(self._cluster.leader()).header.revision

    def _compact(self, revision: int) -> None:
        for watcher in self._watchers:
            watcher.wait_for(revision)
        if revision > self._compacted_revision:
            request = pb.CompactionRequest(revision=revision, physical=True)
            self._cluster[self._cluster.leader()].call("/etcdserverpb.KV/Compact", request)
            self._compacted_revision = revision

    def _take_checkpoints(self) -> dict[str, rule.Checkpoint]:
        """Measure in the same state each time: the same leader, and no leases, history or queued uploads."""
        cluster = self._cluster
        first = cluster.live[0]
        cluster.move_leader(first)
        for lease in cluster[first].call("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases:
            try:
                cluster[first].call("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID))
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.NOT_FOUND:  # It may have expired meanwhile.
                    raise
        self._compact(self._compare_members_and_watchers())
        cluster.wait_for_backups()
        checkpoints = cluster.checkpoints(self._writer.writes)
        for name, (_, live_bytes, garbage_bytes) in checkpoints.items():
            print(f"{name} has {live_bytes} live bytes, and has left {garbage_bytes} of garbage.", flush=True)
        return checkpoints

    def _compare_members_and_watchers(self) -> int:
        """Return the revision at which they agree."""
        servers = self._cluster.servers.values()
        listed, *others = [server.call(RANGE, LIST) for server in servers]
        assert all(other.kvs == listed.kvs for other in others), "the members' keys differ"
        revision = listed.header.revision
        hashes = {server.call(HASH_KV, pb.HashKVRequest(revision=revision)).hash for server in servers}
        assert len(hashes) == 1, f"the members' hashes differ at revision {revision}"
        expected = {kv.key: kv.mod_revision for kv in listed.kvs}
        for watcher in self._watchers:
            watcher.wait_for(revision)
        wait_until(lambda: all(one.revisions == expected for one in self._watchers), "the watchers to agree")
        print(f"Hashes and watchers agree on {listed.count} keys at revision {revision}.", flush=True)
        return revision

    def _compare_restored_backup(self) -> None:
        cluster = self._cluster
        expected = cluster[cluster.leader()].call(RANGE, LIST)
        assert cluster.restore().call(RANGE, LIST).kvs == expected.kvs, "the restored keys differ"
        print("The restored backup has the same keys.", flush=True)
