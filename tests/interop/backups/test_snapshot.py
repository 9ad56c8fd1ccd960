"""``etcdctl snapshot save`` from a running member, and restoring the result with Go etcd."""

import json
import subprocess
from pathlib import Path
from signal import SIGKILL, SIGTERM
from threading import Event, Thread
from typing import Any

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.interop.servers import (
    ENVIRONMENT,
    Server,
    etcdctls,
    open_channel,
    our_server,
    reference_server,
    reference_tool,
    reference_version,
    run,
    script,
)
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    HashKVRequest,
    HashKVResponse,
    LeaseGrantRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    SnapshotRequest,
    SnapshotResponse,
)

KV, LEASE = "/etcdserverpb.KV/", "/etcdserverpb.Lease/"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
VALUE = bytes(range(256)) * 400
LARGE = 150  # enough large values for a snapshot to take a while
WRITERS = 4
RESTORE_FLAGS = ("name", "initial-cluster", "initial-advertise-peer-urls")


class Writers:
    """Clients that keep putting keys while the context is open."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._stop = Event()
        self.counts = [0] * WRITERS
        self._threads = [Thread(target=self._write, args=(number,)) for number in range(WRITERS)]

    def __enter__(self) -> Writers:
        self._server.connect()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self, number: int) -> None:
        while not self._stop.is_set():
            count = self.counts[number]
            key = b"w%d-%d" % (number, count % 100)
            self._server.call(f"{KV}Put", PutRequest(key=key, value=b"%d" % count))
            self.counts[number] = count + 1


class SaveTests(SynchronousTestCase):
    """A snapshot that is saved under load is the store at one revision."""

    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)

    def fill(self, *flags: str) -> None:
        """Start a member with history, leases and large values."""
        self.server.start(*flags)
        call = self.server.call
        call(f"{LEASE}LeaseGrant", LeaseGrantRequest(ID=77, TTL=100_000))
        for number in range(300):
            call(f"{KV}Put", PutRequest(key=b"s%d" % (number % 50), value=b"%d" % number, lease=77))
        for number in range(LARGE):
            call(f"{KV}Put", PutRequest(key=b"large%d" % number, value=VALUE))
        call(f"{KV}Compact", CompactionRequest(revision=200, physical=True))

    def hash(self, server: Server, revision: int = 0) -> tuple[int, int]:
        """Return the hash up to a revision, and the compact revision."""
        request = HashKVRequest(revision=revision)
        response: HashKVResponse = server.call("/etcdserverpb.Maintenance/HashKV", request)
        return response.hash, response.compact_revision

    def revision(self) -> int:
        """Return our member's current revision."""
        found: int = self.server.call(f"{KV}Range", RangeRequest(key=b"-")).header.revision
        return found

    def test_lmdb_snapshot_saved_under_load_by_each_etcdctl_restores_in_etcd(self) -> None:
        self.fill("--unsafe-no-fsync")
        programs = etcdctls()
        if not programs:
            raise SkipTest("needs etcdctl")
        for version, etcdctl in sorted(programs.items()):
            self.check_saved(version, etcdctl)

    @if_long
    def test_memory_backend_snapshot_saved_under_load_restores_in_etcd(self) -> None:
        self.fill("--unsafe-no-fsync", "--backend=memory")
        self.check_saved("memory", reference_tool("etcdctl"))

    def check_saved(self, name: str, etcdctl: str) -> None:
        """Save a snapshot under load, and assert that etcd serves our data at its revision."""
        path = str(self.server.directory / f"saved-{name}")
        with Writers(self.server) as writers:
            while min(writers.counts) < 20:
                self.revision()
            before = self.revision()
            run(etcdctl, f"--endpoints={self.server.endpoint}", "snapshot", "save", path)
            after = self.revision()
        etcdutl = reference_tool("etcdutl")
        status = json.loads(run(etcdutl, "snapshot", "status", path, "-w", "json"))
        if run(etcdctl, "version").split()[2] < "3.6":  # later versions leave this command to etcdutl
            other = json.loads(run(etcdctl, "snapshot", "status", path, "-w", "json"))
            if reference_version() >= (3, 6):  # which adds the version, and counts only the live keys
                other |= {"version": "3.6.0", "totalKey": status["totalKey"]}
            self.assertEqual(status, other)
        self.assertEqual(Path(path).stat().st_size, status["totalSize"] + 32)
        revision = status["revision"]
        self.assertLessEqual(before, revision)
        self.assertLessEqual(revision, after)
        etcd = reference_server(self.mktemp())
        self.addCleanup(etcd.clean_up)
        flags = [f"--data-dir={etcd.data}", *[f"--{flag}={etcd.flag(flag)}" for flag in RESTORE_FLAGS]]
        run(etcdutl, "snapshot", "restore", path, *flags)
        etcd.start("--unsafe-no-fsync")
        self.assertEqual(self.hash(self.server, revision), self.hash(etcd))
        everything = RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        ours, theirs = (server.call(f"{KV}Range", everything) for server in (self.server, etcd))
        self.assertEqual(list(ours.kvs), list(theirs.kvs))
        lease = etcd.call(f"{LEASE}LeaseTimeToLive", LeaseTimeToLiveRequest(ID=77, keys=True))
        self.assertEqual(50, len(lease.keys))
        etcd.call(f"{KV}Put", PutRequest(key=b"next", value=b"one"))
        etcd.stop()


class InterruptedSnapshotTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()
        for number in range(30):
            self.server.call(f"{KV}Put", PutRequest(key=b"%d" % number, value=VALUE))

    def snapshot(self, channel: grpc.Channel | None = None) -> Any:
        """Start a snapshot call."""
        begin = (channel or self.server.channel).unary_stream(
            SNAPSHOT,
            request_serializer=SnapshotRequest.SerializeToString,
            response_deserializer=SnapshotResponse.FromString,
        )
        return begin(SnapshotRequest())

    def partly_read_snapshot(self, channel: grpc.Channel | None = None) -> Any:
        """Start a snapshot call and read its first chunk."""
        call = self.snapshot(channel)
        self.assertTrue(next(call).blob)
        return call

    def assert_complete_snapshot(self) -> None:
        """Assert that a new call receives a complete snapshot."""
        self.assertGreater(sum(len(response.blob) for response in self.snapshot()), 30 * len(VALUE))

    def cancel_snapshots(self) -> None:
        """Cancel many snapshot calls after their first chunk."""
        for _ in range(20):
            self.partly_read_snapshot().cancel()

    def test_cancelled_snapshot_calls_do_not_block_later_ones_or_shutdown(self) -> None:
        self.cancel_snapshots()
        self.assert_complete_snapshot()
        self.assertEqual(-SIGTERM, self.server.stop())

    @if_long
    def test_stalled_snapshot_call_fails_and_does_not_block_shutdown(self) -> None:
        self.cancel_snapshots()
        self.assert_signal_fails_snapshot(SIGTERM)

    def assert_signal_fails_snapshot(self, number: int) -> None:
        """Assert that a signal to the member fails a snapshot in flight with UNAVAILABLE."""
        # A window that grows could hold the whole snapshot, and the call would end before the signal.
        channel = open_channel(self.server.endpoint, ("grpc.http2.bdp_probe", 0))
        self.addCleanup(channel.close)
        in_flight = self.partly_read_snapshot(channel)
        self.assertEqual(-number, self.server.stop(number))
        error = self.assertRaises(grpc.RpcError, list, in_flight)
        self.assertEqual(grpc.StatusCode.UNAVAILABLE, error.code())

    def test_member_killed_during_a_snapshot_fails_the_call_and_keeps_its_data(self) -> None:
        self.assert_signal_fails_snapshot(SIGKILL)
        self.server.start()
        self.server.connect()
        self.assert_complete_snapshot()
        self.assertEqual(30, self.server.call(f"{KV}Range", RangeRequest(key=b"\0", range_end=b"\0")).count)


class QuorumLossTests(ClusterCase):
    def test_our_tool_warns_only_if_the_member_cannot_catch_up(self) -> None:
        members = self.create_cluster(flags=FAST_ELECTIONS, tls=False)
        members.start()
        command = [script("twistedetcdctl"), f"--endpoints={members['m1'].endpoint}", "snapshot", "save"]
        for stopped, is_warned in (("m2", False), ("m3", True)):
            members.stop(stopped)
            if not is_warned:
                members.leader()
            done = subprocess.run([*command, self.mktemp()], capture_output=True, text=True, env=ENVIRONMENT)
            self.assertEqual((0, is_warned), (done.returncode, "may lack" in done.stderr), done.stderr)
