"""Importing members and snapshots from Go etcd, and exporting them back."""

import signal
from itertools import count, takewhile
from threading import Event, Thread
from typing import Any

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SynchronousTestCase

from benchmarks.client.blocking import Client
from tests.interop.servers import (
    Server,
    call,
    open_channel,
    our_server,
    reference_series,
    reference_server,
    reference_tool,
    run,
    script,
    wait_until,
)
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    DowngradeRequest,
    HashKVRequest,
    LeaseGrantRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)

KV = "/etcdserverpb.KV/"
LEASE = "/etcdserverpb.Lease/"


class EtcdImportTests(SynchronousTestCase):
    """Starts a Go etcd with some history, a lease and a user."""

    def setUp(self) -> None:
        self.etcd = reference_server(self.mktemp())
        self.addCleanup(self.etcd.clean_up)
        self.etcd.start("--snapshot-count=20", "--unsafe-no-fsync")
        self.etcd.call(f"{LEASE}LeaseGrant", LeaseGrantRequest(ID=7, TTL=10_000))
        for number in range(70):
            key = b"k%d" % (number % 30)
            self.etcd.call(f"{KV}Put", PutRequest(key=key, value=b"%d" % number, lease=7 * (number == 69)))
        self.etcd.call(f"{KV}Compact", CompactionRequest(revision=30, physical=True))
        self.etcdctl = reference_tool("etcdctl")
        run(self.etcdctl, f"--endpoints={self.etcd.endpoint}", "user", "add", "ann:x")

    def hash(self, server: Server) -> tuple[int, int]:
        """Return the KV hash and the compact revision."""
        found = server.call("/etcdserverpb.Maintenance/HashKV", HashKVRequest())
        return found.hash, found.compact_revision

    def compare(self, server: Server, expected: tuple[int, int]) -> None:
        """Assert that a server has the original data and accepts writes."""
        self.assertEqual(expected, self.hash(server))
        lease = server.call(f"{LEASE}LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
        self.assertEqual((10_000, [b"k9"]), (lease.grantedTTL, list(lease.keys)))
        self.assertEqual("ann\n", run(self.etcdctl, f"--endpoints={server.endpoint}", "user", "list"))
        self.assertEqual(72, server.call(f"{KV}Put", PutRequest(key=b"new")).header.revision)

    def test_import_and_export_preserve_the_data_and_import_keeps_the_member_id(self) -> None:
        expected = self.hash(self.etcd)
        members = run(self.etcdctl, f"--endpoints={self.etcd.endpoint}", "member", "list")
        self.etcd.stop()
        ours = our_server(self.mktemp())
        self.addCleanup(ours.clean_up)
        utl = script("twistedetcdutl")
        run(utl, "import", str(self.etcd.data), f"--data-dir={ours.data}")
        saved = str(ours.directory / "saved")
        run(utl, "export", saved, f"--data-dir={ours.data}")
        ours.start()
        self.compare(ours, expected)
        self.assertEqual(
            members.split(",")[0],
            run(self.etcdctl, f"--endpoints={ours.endpoint}", "member", "list").split(",")[0],
        )
        restored = reference_server(self.mktemp())
        self.addCleanup(restored.clean_up)
        flags = [
            f"--{name}={restored.flag(name)}"
            for name in ("name", "initial-cluster", "initial-advertise-peer-urls")
        ]
        run(reference_tool("etcdutl"), "snapshot", "restore", saved, f"--data-dir={restored.data}", *flags)
        restored.start()
        self.compare(restored, expected)

    def test_killed_etcds_directory_is_served_in_place_and_converted_back(self) -> None:

        def content(server: Server) -> Any:
            found = server.call(f"{KV}Range", RangeRequest(key=b"\0", range_end=b"\0"))
            return found.header.cluster_id, found.header.member_id, found.header.revision, list(found.kvs)

        def has_version(server: Server, version: str) -> bool:
            status = server.call("/etcdserverpb.Maintenance/Status", StatusRequest())
            return bool(status.storageVersion == f"{version}.0")

        version, lower = ("3.7", "3.6") if reference_series() == "3.7" else ("3.6", "3.5")
        if reference_series() != "3.5":  # which has no storage version
            wait_until(lambda: has_version(self.etcd, version), "etcd to set its version")
        self.etcd.call(f"{KV}Put", PutRequest(key=b"last"))
        expected = content(self.etcd)
        self.etcd.stop(signal.SIGKILL)
        ours = our_server(self.mktemp())
        self.addCleanup(ours.clean_up)
        ours.constants = {"twistedetcd.server.compatibility.versions.VERSION_POLL_SECONDS": 0.2}
        ours.start(f"--data-dir={self.etcd.data}")
        self.assertEqual(expected, content(ours))
        wait_until(lambda: has_version(ours, version), f"storage version {version}")
        ours.call("/etcdserverpb.Maintenance/Downgrade", DowngradeRequest(action="ENABLE", version=lower))
        wait_until(lambda: has_version(ours, lower), "the downgrade")
        ours.call(f"{KV}Put", PutRequest(key=b"ours"))
        expected = content(ours)
        ours.stop()
        run(script("twistedetcdutl"), "convert", f"--data-dir={self.etcd.data}", "--to=etcd")
        self.assertEqual(expected, content(self.etcd.start()))

    def test_export_of_a_killed_etcd_has_the_writes_that_only_its_wal_has(self) -> None:
        self.etcd.stop()
        self.etcd.start("--backend-batch-interval=1h")
        self.etcd.call("/etcdserverpb.KV/Put", PutRequest(key=b"late", value=b"only in the WAL"))
        # A single member of etcd 3.5.1 can respond before it has saved the entry, but not the one before it.
        self.etcd.call("/etcdserverpb.KV/Put", PutRequest(key=b"later"))
        self.etcd.stop(signal.SIGKILL)
        saved = self.etcd.directory / "saved"
        run(script("twistedetcdutl"), "export", str(saved), f"--data-dir={self.etcd.data}")
        self.assertIn("only in the WAL", run(script("twistedetcdutl"), "dump", str(saved), "late"))

    @if_long
    def test_import_and_export_refuse_the_directory_of_a_running_etcd(self) -> None:
        source, target = self.etcd.data, self.etcd.directory / "target"
        for command, argument, data_dir in (("import", source, target), ("export", target, source)):
            with self.assertRaisesRegex(AssertionError, "ended with 1: .* in use by a running etcd"):
                run(script("twistedetcdutl"), command, str(argument), f"--data-dir={data_dir}")
            self.assertFalse(target.exists())

    def test_import_from_a_running_etcd_loses_no_acknowledged_write(self) -> None:
        acknowledged: dict[bytes, int] = {}
        stopped = Event()
        writer = Thread(target=self.write, args=(acknowledged, stopped))
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(stopped.set)
        wait_until(lambda: len(acknowledged) == 50, "some writes")
        ours = our_server(self.mktemp())
        self.addCleanup(ours.clean_up)
        url = ours.flag("initial-advertise-peer-urls")
        output = run(
            script("twistedetcdutl"),
            "import",
            f"--from=http://{self.etcd.endpoint}",
            "--yes",
            f"--data-dir={ours.data}",
            "--name=m1",
            f"--initial-advertise-peer-urls={url}",
        )
        writer.join()
        self.assertIn(f"whose peer URL is {url}", output)
        self.assertIn(f"up to revision {max(acknowledged.values())}", output)
        expected = self.hash(self.etcd)
        changes = self.changes(self.etcd, 50)
        self.etcd.stop()
        ours.start()
        self.assertEqual(expected, self.hash(ours))
        self.assertEqual(changes, self.changes(ours, 50))
        lease = ours.call(f"{LEASE}LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
        self.assertEqual((10_000, [b"k9"]), (lease.grantedTTL, list(lease.keys)))

    def write(self, acknowledged: dict[bytes, int], stopped: Event) -> None:
        """Write until writes are rejected, and record the revision of each key."""
        with open_channel(self.etcd.endpoint) as channel:
            for number in takewhile(lambda _: not stopped.is_set(), count()):
                key = b"w%d" % (number % 50)
                request = PutRequest(key=key) if number % 7 else DeleteRangeRequest(key=key)
                method = "Put" if number % 7 else "DeleteRange"
                try:
                    acknowledged[key] = call(channel, f"{KV}{method}", request).header.revision
                except grpc.RpcError as error:
                    self.assertEqual("etcdserver: corrupt cluster", error.details())
                    return

    def changes(self, server: Server, start: int) -> list[bytes]:
        """Return the serialized watch events since a revision."""
        client = Client(server.port)
        wanted = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
        request = WatchRequest(create_request=wanted).SerializeToString()
        watch = client.stream(b"/etcdserverpb.Watch/Watch", request, lasts=True)
        last, _ = self.revisions(server)
        events: list[Any] = []
        while not events or events[-1].kv.mod_revision < last:
            events += [
                event for message in watch.receive() for event in WatchResponse.FromString(message).events
            ]
        client.close()
        return [event.SerializeToString() for event in events]

    def revisions(self, server: Server) -> tuple[int, int]:
        """Return the current and the compact revision."""
        found = server.call("/etcdserverpb.Maintenance/HashKV", HashKVRequest())
        return found.header.revision, found.compact_revision

    def test_etcd_snapshot_is_restored_with_the_same_data(self) -> None:
        expected, saved = self.hash(self.etcd), str(self.etcd.directory / "saved")
        run(self.etcdctl, f"--endpoints={self.etcd.endpoint}", "snapshot", "save", saved)
        self.etcd.stop()
        ours = our_server(self.mktemp())
        self.addCleanup(ours.clean_up)
        flags = [f"--{name}={ours.flag(name)}" for name in ("name", "initial-advertise-peer-urls")]
        flags.append(f"--initial-cluster=m1={ours.flag('initial-advertise-peer-urls')}")
        flags.append("--bump-revision=0")  # so that the histories can be compared
        run(script("twistedetcdutl"), "snapshot", "restore", saved, f"--data-dir={ours.data}", *flags)
        ours.start()
        self.compare(ours, expected)
