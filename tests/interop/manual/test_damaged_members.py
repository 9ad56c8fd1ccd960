"""Members with deleted or damaged files follow the manual's commands, as printed."""

import re
import shutil
from pathlib import Path

from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.interop.manual.emergency_commands import BUMP, Operator, commands_of
from tests.interop.procedures import DOCS, section
from tests.interop.self_managing import AUTO, eventually
from tests.interop.servers import wait_until
from tests.tiers import if_long
from twistedetcd.errors import EtcdError
from twistedetcd.mvcc.revision import record_key

DAMAGE_SECTION = "A running member warns of damage"
VALUE = b"a value that is easy to find in a file"
QUOTA_BYTES = 3_000_000
FREQUENT_CHECKS = {
    "twistedetcd.server.warning_list.POLL_SECONDS": 0.2,
    "twistedetcd.server.warnings.sampling.SAMPLE_SECONDS": 1.0,
}


def overwrite(path, old, new):
    """Wait until a file has some bytes, and change every copy of them in place."""
    with path.open("r+b", buffering=0) as file:

        def find_copies():
            file.seek(0)
            return list(re.finditer(re.escape(old), file.read(QUOTA_BYTES)))  # A store is sparse, and huge.

        wait_until(find_copies, "the bytes to be written")
        for found in find_copies():
            file.seek(found.start())
            file.write(new)


class DamagedMember(Operator):
    """A cluster with a key and no backups, whose member ``m1`` gets damaged."""

    def start_cluster(self, names, *flags):
        self.scratch = Path(self.mktemp()).absolute()
        self.scratch.mkdir(parents=True)
        self.target = self.scratch / "no-backups"
        mode = AUTO if self.is_auto else "--strict-reconfig-check=false"
        flags = [*FAST_ELECTIONS, f"--quota-backend-bytes={QUOTA_BYTES}", mode, *flags]
        self.create_cluster(names, flags=flags)
        for server in self.members.servers.values():
            server.constants = FREQUENT_CHECKS
        self.members.start()
        self.damaged = self.members["m1"]
        with self.connect("m1") as client:
            eventually(lambda: client.put("ready", ""), "a put")
            # Not from a get, after which the member could serve the damaged record from its cache.
            self.revision = client.put("key", VALUE)

    def wait_for_warning(self, phrase):
        """Wait for the warning that the manual recognizes by this phrase."""
        self.assertIn(f"| `{phrase}`", section(DOCS / "emergencies.md", DAMAGE_SECTION))
        wait_until(lambda: phrase in self.warnings(), "the warning", self.damaged.log)

    def delete_the_data(self):
        # Moved first, because a new member still creates and renames files, which would make rmtree fail.
        shutil.rmtree((self.damaged.data / "member").rename(self.scratch / "deleted"))
        self.wait_for_warning("was deleted, emptied or replaced")

    def damage_a_value(self):
        overwrite(self.damaged.data / "member/snap/db", VALUE, VALUE.upper())

    def lose_a_record(self):
        """Hide the key's record, and fill the store so far that the member measures it."""
        hidden_key = record_key(self.revision, 1)
        overwrite(self.damaged.data / "member/snap/db", record_key(self.revision, 0), hidden_key)
        with self.connect("m1") as client:
            for number in range(22):
                client.put(f"large/{number}", bytes(QUOTA_BYTES // 30))
        self.wait_for_warning("A measurement failed")

    def follow(self, heading):
        for command in commands_of(heading):
            self.run_command(command)

    def assert_is_repaired(self):
        with self.connect("m1") as client:
            eventually(lambda: client.get("key"), "the key")
            self.assertEqual(VALUE, client.get("key").value)
        self.assertNotIn(": damage: ", self.warnings())


class SingleMember(DamagedMember):
    def test_snapshot_saves_the_only_copy_after_a_deletion(self):
        self.start_cluster(["m1"])
        self.delete_the_data()
        with self.connect("m1") as client, self.assertRaisesRegex(EtcdError, "files were deleted"):
            client.put("later", "value")
        self.follow(DAMAGE_SECTION)
        self.members.stop("m1")
        self.follow("Restoring a snapshot file")
        self.assert_is_repaired()
        with self.connect("m1") as client:
            self.assertGreater(client.put("health", "good"), BUMP)

    def export_and_restore(self):
        """Damage the WAL of the stopped member, and follow the advice for that."""
        overwrite(min(self.damaged.data.glob("member/wal/*.wal")), VALUE, VALUE.upper())
        self.damaged.run()
        wait_until(lambda: "is corrupt" in self.damaged.log.read_text(), "the error", self.damaged.log)
        if not self.is_auto:  # A self-managing member waits instead.
            self.wait_for_exit(self.damaged)
        *export, _, _ = commands_of("Without a backup")
        for command in export:
            self.run_command(command)
        self.follow("Moving data aside")
        self.follow("Restoring a snapshot file")
        self.assert_is_repaired()

    @if_long
    def test_export_after_a_clean_stop_has_every_write_with_users_and_leases(self):
        self.start_cluster(["m1"], "--backend-batch-interval=1h")
        self.run_command("twistedetcdctl user add alice:secret")
        lease = self.run_command("twistedetcdctl lease grant 3600").split()[1]
        self.run_command(f"twistedetcdctl put leased value --lease={lease}")
        self.members.stop("m1")
        self.export_and_restore()
        self.assertEqual("alice\n", self.run_command("twistedetcdctl user list"))
        self.assertIn("[leased]", self.run_command(f"twistedetcdctl lease timetolive {lease} --keys"))

    def test_export_after_a_kill_lacks_the_writes_that_were_only_in_the_wal(self):
        self.start_cluster(["m1"], "--backend-batch-interval=1h")
        self.members.stop("m1")
        self.members.start("m1")
        with self.connect("m1") as client:
            client.put("last", "value")
        self.members.kill("m1")
        self.export_and_restore()
        with self.connect("m1") as client:
            self.assertIsNone(client.get("last"))

    def test_salvage_saves_the_keys_of_a_store_that_cannot_be_exported(self):
        self.start_cluster(["m1"])
        self.lose_a_record()
        stop, export, _, dump, revert = commands_of("Without a backup")
        self.run_command(stop)
        shutil.copytree(self.damaged.data, self.scratch / "m1.etcd")
        self.run_command(export, status=1)
        self.run_command(dump)
        self.follow("Moving data aside")
        self.members.start("m1")
        *_, confirmation = self.run_command(revert).splitlines()
        self.run_command(confirmation)
        self.assert_is_repaired()


class ThreeMembers(DamagedMember):
    NAMES = ("m1", "m2", "m3")

    def replace_as_advised(self):
        self.members.stop("m1")
        if self.is_auto:
            self.members.start("m1")
        else:
            self.replace("m1")
        self.wait_for_voters()
        self.assert_is_repaired()

    def test_member_with_deleted_data_is_replaced(self):
        self.start_cluster(self.NAMES)
        self.delete_the_data()
        self.follow(DAMAGE_SECTION)
        self.replace_as_advised()

    def test_member_with_a_missing_record_is_replaced(self):
        self.start_cluster(self.NAMES)
        self.lose_a_record()
        self.replace_as_advised()

    def test_member_with_a_checksum_mismatch_is_replaced(self):
        self.start_cluster(self.NAMES, "--checksum-verify-interval=2s")
        self.damage_a_value()
        if self.is_auto:
            wait_until(lambda: list(self.damaged.data.glob("member.damaged-*")), "the replacement")
            self.wait_for_voters()
            self.assert_is_repaired()
        else:
            self.wait_for_warning("do not match their checksum")
            self.replace_as_advised()


class StaticSingleMemberTests(SingleMember, ClusterCase):
    pass


@if_long
class SelfManagingSingleMemberTests(SingleMember, ClusterCase):
    is_auto = True


@if_long
class StaticThreeMemberTests(ThreeMembers, ClusterCase):
    def test_salvage_needs_the_bootstrap_settings_on_members_that_were_replaced(self):
        self.start_cluster(self.NAMES)
        stop, *_, dump, revert = commands_of("Without a backup")
        self.run_command(stop)
        shutil.copytree(self.damaged.data, self.scratch / "m1.etcd")
        self.run_command(dump)
        for name in self.NAMES:
            for command in commands_of("Moving data aside"):
                self.run_command(command, name)
        after_member_add = "--initial-cluster-state=existing"
        status, _ = self.wait_for_exit(self.damaged, after_member_add)
        self.assertNotEqual(0, status)
        [state] = re.findall(
            r"`(--initial-cluster-state=\w+)`", section(DOCS / "emergencies.md", "Without a backup")
        )
        for name in self.NAMES:
            self.members[name].run(after_member_add, state, self.members.initial_cluster(self.NAMES))
        for name in self.NAMES:
            self.members.wait_ready(name)
        *_, confirmation = self.run_command(revert).splitlines()
        self.run_command(confirmation)
        self.assert_is_repaired()


@if_long
class SelfManagingThreeMemberTests(ThreeMembers, ClusterCase):
    is_auto = True
