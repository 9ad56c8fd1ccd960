"""Members whose disks went back in time follow the manual's commands, as printed."""

import re
import shutil
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.backing_up import wait_for_log
from tests.interop.clusters import FAST_ELECTIONS, PUT, ClusterCase
from tests.interop.manual.emergency_commands import BUMP, REBUILD, Operator, commands_of, recovery_commands
from tests.interop.procedures import DOCS, section
from tests.interop.self_managing import AUTO, eventually
from tests.interop.servers import wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import CORRUPT, AlarmRequest, CompactionRequest, PutRequest

NAMES = ("m1", "m2", "m3")
PUTS_IN_FLIGHT = 500
FREQUENT_CHECKS = {
    "twistedetcd.server.integrity.comparison.FIRST_DELAY_SECONDS": 0.5,
    "twistedetcd.server.integrity.comparison.PAUSE_SECONDS_MIN": 0.5,
    "twistedetcd.server.warning_list.POLL_SECONDS": 0.2,
}


class RolledBackDisks(Operator):
    """Three members with peer TLS and backups."""

    def setUp(self):
        self.scratch = Path(self.mktemp()).absolute()
        self.target = self.scratch / "backups"
        self.target.mkdir(parents=True)
        flags = [*FAST_ELECTIONS, f"--backup-to={self.target}"]
        flags += [AUTO] if self.is_auto else ["--strict-reconfig-check=false"]
        flags += ["--wal-dir=wal"] * self.has_wal_dirs  # in the member's own working directory
        self.members = self.create_cluster(flags=flags)
        for server in self.members.servers.values():
            server.constants = FREQUENT_CHECKS
        self.members.start()
        self.wait_for_voters()
        for name in NAMES:
            wait_for_log(self.members[name], "saved backup snapshot")

    def put(self, name, key):
        with self.connect(name) as client:
            eventually(lambda: client.put(key, "value"), "a put")

    def keys(self, name):
        with self.connect(name) as client:
            return {key for key in ("oldest", "older", "newest", "later") if client.get(key)}

    def take_disk_snapshot(self, name):
        self.keys(name)  # A linearizable read shows that the member has all writes.
        self.members.pause(name)
        for volume in self.volumes(name):
            shutil.copytree(volume, volume.with_suffix(".snapshot"))
        self.members.resume(name)

    def restore_disk(self, name):
        for volume in self.volumes(name):
            shutil.rmtree(volume)
            volume.with_suffix(".snapshot").rename(volume)

    def stop_all(self):
        for name in self.members.live:
            self.members.stop(name)

    def rebuild_from(self, newest):
        """Follow the steps that come after the choice of the survivor."""
        *_, check_hashes = commands_of(REBUILD)
        for command in recovery_commands("The survivor is a restored disk"):
            self.run_command(command, newest)
        for name in NAMES:
            if name != newest:
                self.replace(name)
        self.wait_for_voters()
        self.members.hashes()
        hashes = [line.split(", ")[1] for line in self.run_command(check_hashes).splitlines()]
        self.assertEqual([hashes[0]] * 3, hashes)
        self.assertGreater(self.members.status(newest).header.revision, BUMP)

    def test_cluster_is_rebuilt_from_the_newest_of_three_disk_snapshots(self):
        for name, key in (("m1", "oldest"), ("m3", "older"), ("m2", "newest")):
            if key == "newest":  # Freezing a machine for its snapshot can cause an election.
                old_leader = self.members.leader()
                self.members.stop(old_leader)
                self.members.start(old_leader)
            self.put(name, key)
            self.take_disk_snapshot(name)
        self.put("m1", "later")
        self.stop_all()
        [list_backups] = commands_of("Restoring disk snapshots")
        compare, *_ = commands_of(REBUILD)
        self.run_command(list_backups)
        for name in NAMES:
            self.restore_disk(name)
            for volume, suffix in zip(self.volumes(name), ("etcd", "wal"), strict=False):
                shutil.copytree(volume, self.scratch / f"{name}.{suffix}")
        compare += " --wal-dir=m1.wal,m2.wal,m3.wal" * self.has_wal_dirs
        self.assertIn("With --yes m2.etcd ", self.run_command(compare))
        self.rebuild_from("m2")
        for name in NAMES:
            self.assertEqual({"oldest", "older", "newest"}, self.keys(name))
            self.assertNotIn("divergence", self.members[name].log.read_text())

    def roll_back_the_majority(self, lost_revisions):
        """Restore ``m1`` and ``m2``, so that only ``m3`` has the later revisions and their compaction."""
        members = self.members
        self.put("m1", "oldest")
        for name in ("m1", "m2"):
            self.take_disk_snapshot(name)
        put = members[members.leader()].channel.unary_unary(PUT)
        request = PutRequest(key=b"counter").SerializeToString()
        for _ in range(lost_revisions // PUTS_IN_FLIGHT):
            for response in [put.future(request, timeout=60) for _ in range(PUTS_IN_FLIGHT)]:
                response.result()
        with self.connect("m3") as client:
            revision = client.put("newest", "value")
        members["m3"].call("/etcdserverpb.KV/Compact", CompactionRequest(revision=revision, physical=True))
        lost_term = members.status("m3").raftTerm
        for name in reversed(NAMES):
            members.kill(name)
        for name in ("m1", "m2"):
            self.restore_disk(name)
        members.start("m1", "m2")
        while members.status("m1").raftTerm <= lost_term:  # Otherwise m3 would be elected.
            self.stop_all()
            members.start("m1", "m2")
        self.put("m1", "later")
        members["m3"].run()
        wait_until(lambda: "divergence" in self.warnings(), "the warning")

    def save_and_compare_both_sides(self):
        """Follow steps 1 to 4 of the advice, and return the commands of the steps after 5."""
        check, stop, export, save, dump_m1, dump_m3, diff, *last = commands_of("The members disagree")
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=CORRUPT, memberID=self.members.id("m3"))
        self.members["m1"].call("/etcdserverpb.Maintenance/Alarm", alarm)
        wait_until(lambda: "CORRUPT" in self.warnings(), "the warning of the alarm")
        report = self.run_command(check, status=1)
        self.assertRegex(report, r"Member m3 \(\w+\) has the alarm CORRUPT")
        self.assertRegex(report, r"divergence: This member's data differs from that of m3\. Save")
        self.assertIn('see "The members disagree" in docs/emergencies.md', report)
        for command in (stop, export, save, dump_m1, dump_m3):
            self.run_command(command, "m3")
        differences = self.run_command(diff, status=1)
        self.assertEqual(
            [("<", "later"), (">", "counter"), (">", "newest")],
            sorted(re.findall(r'^([<>]) \{"key":"(\w+)"', differences, re.MULTILINE)),
        )
        return last

    def disarm_and_revert(self, commands):
        """Run the commands in the manual's order, and confirm the plan of ``revert``."""
        for command in commands:
            self.run_command(f"{command} --yes" if " revert " in command else command)

    @if_long
    def test_majority_is_kept_and_gets_the_keys_of_a_member_that_was_hours_ahead(self):
        self.roll_back_the_majority(lost_revisions=20_000)
        last_commands = self.save_and_compare_both_sides()
        self.replace("m3")
        self.wait_for_voters()
        wait_until(lambda: "divergence" not in self.warnings(), "the end of the warning")
        self.disarm_and_revert(last_commands)
        self.assertEqual({"oldest", "newest", "later"}, self.keys("m3"))
        if self.is_auto:
            self.keep_the_history_of_the_majority()

    def keep_the_history_of_the_majority(self):
        list_backups, *_ = commands_of("Restoring disk snapshots")
        wait_for_log(self.members["m3"], "saved backup snapshot")
        [keep] = re.findall(r"reaches revision \d\d? at .*\n +(.*)", self.run_command(list_backups))
        self.run_command(keep)
        rows = re.findall(r"\| +(current|rejected) \|.*Z \| +(\d+) \|", self.run_command(list_backups))
        revision_by_state = {state: int(revision) for state, revision in rows}
        self.assertLess(revision_by_state["current"], revision_by_state["rejected"])

    @if_long
    def test_member_that_differs_is_kept(self):
        self.roll_back_the_majority(lost_revisions=PUTS_IN_FLIGHT)
        last_commands = self.save_and_compare_both_sides()
        self.stop_all()
        self.rebuild_from("m3")
        self.assertEqual({"oldest", "newest"}, self.keys("m1"))
        self.assertNotIn("divergence", self.warnings())
        self.disarm_and_revert(command.replace("m3.jsonl", "m1.jsonl") for command in last_commands)
        self.assertEqual({"oldest", "newest", "later"}, self.keys("m1"))
        wait_for_log(self.members["m3"], "saved backup snapshot")
        list_backups, *_ = commands_of("Restoring disk snapshots")
        listing = self.run_command(list_backups)
        self.assertGreater(int(re.findall(r" current \|.*Z \| +(\d+) \|", listing)[0]), BUMP)
        self.assertNotIn("backup keep", listing)
        self.assertIn(
            "already `current` needs none", section(DOCS / "emergencies.md", "The members disagree")
        )


class StaticTests(RolledBackDisks, ClusterCase):
    pass


@if_long
class SelfManagingTests(RolledBackDisks, ClusterCase):
    is_auto = True


@if_long
class SeparateWALTests(RolledBackDisks, ClusterCase):
    has_wal_dirs = True


class OverwrittenMemberTests(SynchronousTestCase):
    def test_advice_includes_the_choice_of_a_history(self):
        """The target still has the member's former history, so the next automatic restore would wait."""
        advice = section(DOCS / "emergencies.md", "The members disagree")
        [keep_step] = re.findall(r"(?m)^(\d+)\. .*`backup keep`", advice)
        [steps] = re.findall(r"do only steps (.*)", advice)
        self.assertIn(keep_step, re.findall(r"\d+", steps))
