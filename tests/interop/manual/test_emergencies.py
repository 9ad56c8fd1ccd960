"""Three members go through each section of ``emergencies.md``, with each set of plugins."""

import contextlib
import io
import os
import re
import resource
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.examples import PARTS, install_plugins
from tests.interop.backing_up import SHORT_QUIET_PERIOD, wait_for_log
from tests.interop.clusters import ClusterCase
from tests.interop.fork_server import ROOT
from tests.interop.manual.emergency_commands import REBUILD, commands_of, recovery_commands
from tests.interop.self_managing import AUTO, eventually
from tests.interop.servers import ENVIRONMENT, script, wait_until
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.backends.berkeleydb import db
from twistedetcd.cli.utl.main import run
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.errors import EtcdError, NoSpaceError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import CORRUPT, CompactionRequest
from twistedetcd.schema import KEY

SECTIONS = {
    "Keys were deleted or overwritten": "undo_a_change",
    "One member is lost": "lose_one_member",
    "Replacing a member by hand": "rejoin",
    "The quorum is lost": "lose_the_quorum",
    "All members are lost": "lose_all_members",
    "Moving data aside": "move_aside",
    "Restoring an earlier state": "restore_an_earlier_state",
    "Restoring a snapshot file": "restore_a_snapshot_file",
    "Two clusters have the same seeds": "keep_one_rival",
    "The quota is full": "fill_the_quota",
    "A disk is full": "fill_a_disk",
    "The members disagree": "disagree",
    "All members have new addresses": "change_all_addresses",
}
"""The method of `Emergencies` for each section.  `tests.deploy` covers systemd."""
SECTIONS_TESTED_ELSEWHERE = (
    "The root password is lost",  # in test_doc_procedures
    REBUILD,  # in test_rolled_back_disks and test_stale_survivors
    "Restoring disk snapshots",  # in test_rolled_back_disks
    "A running member warns of damage",  # in test_damaged_members
    "Without a backup",  # in test_damaged_members
    "On Kubernetes",  # in tests.deploy
)
NAMES = ("m1", "m2", "m3")
FLAGS = (
    "--heartbeat-interval=30",
    "--election-timeout=300",
    "--quota-backend-bytes=3000000",
    "--corrupt-check-time=500ms",
    "--snapshot-count=10",
    "--snapshot-catchup-entries=5",
)
PARTS_STORAGE = ("--backend=sqlite", "--wal=sqlite")
APPLIER = "--applier=value-limit:bytes=200000"


class Emergencies:
    """
    The procedures, each of which leaves three healthy members with the same data.

    Attributes:
        storage: The plugin flags that offline commands take too.
        plugins: The other plugin flags.
        is_auto: Whether the cluster manages itself.
        constants: As for `Server`.
    """

    storage = plugins = ()
    is_auto = has_unix_peers = False
    constants = SHORT_QUIET_PERIOD

    def test_cluster_survives_every_emergency(self):
        self.start_cluster()
        steps = [self.undo_a_change, self.verify_the_backup, self.lose_one_member, self.fill_a_disk]
        # These come early, to show that the later restores still work.
        steps += [self.change_all_addresses, self.exchange_addresses]
        if self.is_auto:
            steps += [self.damage_a_wal, self.lose_all_members, self.restore_an_earlier_state]
        steps += [self.disagree, self.lose_the_quorum, self.restore_a_snapshot_file]
        steps += [self.keep_one_rival] * self.is_auto + [self.fill_the_quota]
        for step in steps:
            try:
                step()
                self.assert_healthy()
            except Exception as error:
                logs = "\n".join(self.members[name].log.read_text()[-2500:] for name in NAMES)
                raise AssertionError(f"{step.__name__}: {error!r}\n{logs}") from error

    def start_cluster(self):
        if "--backend=berkeleydb" in self.storage and db is None:
            raise SkipTest("needs berkeleydb")
        install_plugins(self)
        self.scratch = Path(self.enterContext(TemporaryDirectory()))  # short enough for Unix sockets
        self.target = self.scratch / "backups"
        self.target.mkdir()
        flags = [*FLAGS, *self.storage, *self.plugins, f"--backup-to={self.target}"]
        flags += [AUTO, "--restore-if-empty"] if self.is_auto else ["--strict-reconfig-check=false"]
        flags += [f"--peer-transport=unix:directory={self.scratch}"] * self.has_unix_peers
        members = self.create_cluster(flags=flags, tls=False)
        for server in members.servers.values():
            server.environment = {**ENVIRONMENT, "PLUGIN_PACKAGES": PARTS}
            server.constants = self.constants
        members.start()
        for name in NAMES:
            wait_for_log(members[name], "saved backup snapshot")

    def connect(self, name="m1"):
        return contextlib.closing(sync.connect([self.members[name].endpoint], call_seconds=5))

    def put(self, key, value):
        with self.connect() as client:
            eventually(lambda: client.put(key, value), "a put")
            return client.get(key).mod_revision

    def utl(self, *words):
        with contextlib.redirect_stdout(io.StringIO()) as out, contextlib.redirect_stderr(out):
            status = run(list(map(str, words)))
        self.assertEqual(0, status, out.getvalue())
        return out.getvalue()

    def ctl(self, *words):
        command = [script("twistedetcdctl"), f"--endpoints={self.members['m1'].endpoint}", *map(str, words)]
        done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=60)
        self.assertEqual(0, done.returncode, done.stderr)
        return done.stdout

    def assert_healthy(self):
        for name in NAMES:
            with self.connect(name) as client:
                eventually(lambda: sum(not one.isLearner for one in client.members()) == 3, "three voters")
                eventually(lambda: client.put("health", "good"), "a put")
                self.assertEqual(b"blue", client.get("/app/color").value)
        self.assertEqual(1, len(set(self.members.hashes().values())))
        if APPLIER in self.plugins:
            with self.connect() as client:
                wait_until(
                    lambda: "too long" in self.error_of(client.put, "large", bytes(200_001)), "the applier"
                )

    def error_of(self, function, *arguments):
        try:
            function(*arguments)
        except EtcdError as error:
            return str(error)
        return ""

    def move_aside(self, *names):
        for name in names:
            self.members[name].stop()
        for name in names:
            self.members.wipe(name)

    def rejoin(self, *names, flags=()):
        """Bring back members without data."""
        members = self.members
        for name in names:
            if self.is_auto:
                members[name].run(*flags)
                continue
            with self.connect(members.leader()) as client:
                for member in client.members():
                    if member.name == name:
                        eventually(lambda one=member: client.remove_member(one.ID) or True, "the removal")
                eventually(lambda name=name: client.add_member([members.peer_url(name)]), "the addition")
            cluster = members.initial_cluster([*members.live, name])
            members[name].start(cluster, "--initial-cluster-state=existing", *flags)

    def undo_a_change(self):
        self.revision = self.put("/app/color", "blue")
        with self.connect() as client:
            client.delete("/app/color")
            self.ctl("undo", self.revision + 1, "--yes")
            self.assertEqual(b"blue", client.get("/app/color").value)
            client.delete("/app/color")
        self.ctl("backup", "now")
        before, dump = self.scratch / "before.db", self.scratch / "app.jsonl"
        self.utl("backup", "restore", self.target, f"--to={self.revision}", f"--output={before}")
        dump.write_text(self.utl("dump", before, "/app/", "--prefix"))
        self.ctl("revert", "/app/", "--prefix", f"--to-dump={dump}", "--yes")

    def verify_the_backup(self):
        self.assertIn("replayed revisions", self.utl("backup", "verify", self.target))
        restored = self.scratch / "restored"
        self.utl(
            "backup", "restore", self.target, f"--to={self.revision}", f"--data-dir={restored}", *self.storage
        )
        self.assertEqual("--wal=sqlite" in self.storage, (restored / "member/wal/log.sqlite").exists())
        self.assertIn("blue", self.utl("dump", restored, "/app/color"))

    def lose_one_member(self):
        self.move_aside("m3")
        self.rejoin("m3")

    def damage_a_wal(self):
        server = self.members["m2"]
        server.stop()
        path = min((server.data / "member/wal").iterdir(), key=lambda one: one.suffix == ".tmp")
        with path.open("r+b") as file:
            file.write(b"damaged!" * 4)
        server.run()
        wait_until(lambda: list(server.data.glob("member.damaged-*")), "the replacement", server.log, 120)

    def fill_a_disk(self):
        server = self.members["m2"]
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (0, 0))
        self.put("last", "value")
        self.assertNotEqual(0, self.wait_for_exit(server)[0])
        server.start()

    def disagree(self):
        members, server = self.members, self.members["m3"]
        server.stop()
        backend = next((one[10:] for one in self.storage if one.startswith("--backend=")), "lmdb")
        with open_member_data_dir(backend, [f"--data-dir={server.data}"]) as disk:
            with contextlib.closing(disk.backend.read()) as view:
                key, record = next(one for one in view.range(KEY, b"", None) if b"blue" in one[1])
            changed = KeyValue.FromString(record)
            changed.value = b"gray"
            disk.backend.write({KEY: {key: changed.SerializeToString()}})
        server.start()
        with self.connect() as client:
            eventually(client.alarms, "the alarm")
            self.assertEqual(
                [(CORRUPT, members.id("m3"))], [(one.alarm, one.memberID) for one in client.alarms()]
            )
            self.lose_one_member()
            members.wait_ready("m3")
            for alarm in client.alarms():
                client.disarm(alarm)

    def lose_the_quorum(self):
        self.move_aside("m1", "m3")
        server = self.members["m2"]
        server.stop()
        self.assertIn("is now a single-member", self.utl("recover", server.data, "--yes"))
        server.start()
        self.rejoin("m1", "m3")

    def exchange_addresses(self):
        first, *others = (ports.peer for ports in self.members.ports.values())
        self.change_all_addresses(reused_ports=[*others, first])

    def change_all_addresses(self, reused_ports=None):
        members = self.members
        value = f"by m1 at {members.peer_url('m1')}"
        members["m1"].stop()
        with self.connect("m2") as client:
            eventually(lambda: client.put("missed", value), "a put")
        for name in NAMES[1:]:
            members[name].stop()
        members.change_peer_ports()
        if reused_ports:  # The first change has freed them.
            members.change_peer_ports(reused_ports)
        plan = self.utl("recover", *(members[name].data for name in NAMES))
        [newest] = [name for name in NAMES if f"With --yes {members[name].data} " in plan]
        _, recover, _ = recovery_commands("All members have new addresses")
        _, flags = recover.split("/var/lib/etcd")
        self.utl("recover", members[newest].data, *flags.split())
        members[newest].start()
        *_, update, _ = commands_of(REBUILD)
        update = update.replace("https://10.0.1.1:2380", members.peer_url(newest))
        endpoints = ",".join(members[name].endpoint for name in NAMES)
        update = update.replace("twistedetcdctl", f"{script('twistedetcdctl')} --endpoints={endpoints}")
        done = subprocess.run(update, shell=True, capture_output=True, text=True, env=ENVIRONMENT, timeout=60)
        self.assertEqual(0, done.returncode, done.stderr)
        others = [name for name in NAMES if name != newest]
        self.move_aside(*others)
        self.rejoin(*others)
        self.assert_healthy()
        self.assertEqual(
            {members.peer_url(name) for name in NAMES},
            {one.peerURLs[0] for one in members.members().values()},
        )
        self.assertEqual(f"missed\n{value}\n", self.ctl("get", "missed"))

    def lose_all_members(self, *flags):
        self.ctl("backup", "now")
        self.move_aside(*NAMES)
        self.rejoin(*NAMES, flags=flags)
        logs = [self.members[name].log for name in NAMES]
        wait_until(
            lambda: any("restore_backup" in one.read_text() for one in logs), "a restore", logs[0], 120
        )

    def restore_an_earlier_state(self):
        revision = self.put("/app/color", "blue")
        self.put("/app/color", "red")
        self.lose_all_members(f"--restore-if-empty={revision}")

    def restore_file(self, name, cluster):
        self.utl(
            *("snapshot", "restore", self.scratch / "backup.db", *self.storage),
            f"--data-dir={self.members[name].data}",
            f"--name={name}",
            f"--initial-advertise-peer-urls={self.members.peer_url(name)}",
            self.members.initial_cluster(cluster),
        )

    def restore_a_snapshot_file(self):
        with self.connect() as client:
            client.snapshot(self.scratch / "backup.db")
        self.put("/app/color", "red")
        self.move_aside(*NAMES)
        restored = ("m1",) if self.is_auto else NAMES
        for name in restored:
            self.restore_file(name, restored)
        for name in NAMES:
            self.members[name].run()

    def keep_one_rival(self):
        """An old volume returns after a restore, and is the one to keep."""
        members = self.members
        members["m2"].stop()
        self.move_aside("m1", "m3")
        self.restore_file("m1", ["m1"])
        members["m1"].start()
        self.put("/app/color", "red")
        members["m2"].run()
        wait_until(
            lambda: "rival" in members["m1"].log.read_text() + members["m2"].log.read_text(), "a rival"
        )
        members["m2"].stop()
        self.move_aside("m1")
        self.utl("recover", members["m2"].data, "--yes", "--bump-revision=2000000000", "--mark-compacted")
        members["m2"].start()
        self.rejoin("m1", "m3")

    def fill_the_quota(self):
        with self.connect() as client:
            with self.assertRaises(NoSpaceError):
                for _ in range(1000):
                    client.put("obsolete", os.urandom(150_000))
            client.delete("obsolete")
            revision = self.members.status("m1").header.revision
            self.members["m1"].call(
                "/etcdserverpb.KV/Compact", CompactionRequest(revision=revision, physical=True)
            )

            def is_writable():
                for alarm in client.alarms():
                    client.disarm(alarm)
                return client.put("after", "the alarm") and not client.alarms()

            eventually(is_writable, "writes")


@if_long
class StaticUnixTransportAndPartsTests(Emergencies, ClusterCase):
    storage, plugins, has_unix_peers = PARTS_STORAGE, (APPLIER,), True


@if_long
class DefaultTests(Emergencies, ClusterCase):
    is_auto, constants = True, {}


@if_long
class BerkeleyDBTests(Emergencies, ClusterCase):
    storage, is_auto = ("--backend=berkeleydb",), True


@if_long
class PartsTests(Emergencies, ClusterCase):
    storage, plugins, is_auto = PARTS_STORAGE, (APPLIER,), True


@if_long
class UnixTransportTests(Emergencies, ClusterCase):
    is_auto = has_unix_peers = True


@if_long
class StaticDefaultTests(Emergencies, ClusterCase):
    pass


@if_long
class StaticBerkeleyDBTests(Emergencies, ClusterCase):
    storage = ("--backend=berkeleydb",)


class SectionTests(SynchronousTestCase):
    def test_every_section_has_a_procedure(self):
        headings = re.findall(r"^##+ (.*)", (ROOT / "docs/emergencies.md").read_text(), re.MULTILINE)
        self.assertEqual(sorted([*SECTIONS, *SECTIONS_TESTED_ELSEWHERE]), sorted(headings))
        self.assertLessEqual({*SECTIONS.values()}, {*vars(Emergencies)})
