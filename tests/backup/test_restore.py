"""``twistedetcdutl backup``, on intact and damaged backups."""

import json
import shlex
import shutil
import time
from contextlib import chdir
from datetime import UTC, datetime
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from twisted.internet.defer import fail

from tests.backup.case import BackupCase, ranges, utl
from tests.tiers import extended
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.backup import segments
from twistedetcd.backup.names import NO_PREDECESSOR, parse_segment_names
from twistedetcd.backup.records import write_pruned_revision
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.cli.utl.backups import BackupArchive
from twistedetcd.cluster.member import Member, cluster_id
from twistedetcd.errors import BackupError, NoLeaderError
from twistedetcd.member_data import applier_plugins
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import ConfChange, ConfChangeType
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.auto.shell import find_commands


def rewrite_segment(path, change):
    """Change a segment, and rename it and its successors so that the chain stays intact."""
    chain, previous = parse_segment_names(one.name for one in path.parent.iterdir()), NO_PREDECESSOR
    for file in chain:
        content = (old := path.with_name(file.name)).read_bytes()
        if old == path:
            content = segments.encode_segment(change(segments.decode_segment(content)))
        old.unlink()
        file = file._replace(previous_digest=previous)
        previous = file.compute_digest(content)
        path.with_name(file._replace(digest=previous).name).write_bytes(content)


def flip_one_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


@extended
class RestoreTests(BackupCase):
    def test_restore_to_a_time_gives_the_member_state_at_that_time(self):
        """Requests that the member rejected stay rejected in the replay."""
        self.start(backup_interval_seconds=4, election_timeout_ms=20_000)
        states = {}
        for kind, request in [
            ("lease_grant", pb.LeaseGrantRequest(ID=1, TTL=1)),
            ("put", pb.PutRequest(key=b"leased", lease=1)),
            ("put", pb.PutRequest(key=b"rejected", lease=2)),
            ("auth_role_add", pb.AuthRoleAddRequest(name="role")),
            ("lease_revoke", pb.LeaseRevokeRequest(ID=1)),
            ("compaction", pb.CompactionRequest(revision=3)),
            ("alarm", pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE", memberID=1)),
            ("put", pb.PutRequest(key=b"rejected")),
            ("auth_user_add", pb.AuthUserAddRequest(name="root", options={"no_password": True})),
            ("auth_user_grant_role", pb.AuthUserGrantRoleRequest(user="root", role="root")),
            ("auth_enable", pb.AuthEnableRequest()),
            ("auth_role_add", pb.AuthRoleAddRequest(name="rejected")),
        ]:
            self.propose(kind, request)
            states[datetime.fromtimestamp(self.wall_clock.seconds() + 0.5, UTC).isoformat()] = (
                self.member_state()
            )
            self.advance(1)
        self.assertTrue(self.disk_member.auth.enabled)
        self.stop()
        self.assertEqual(states, {time: self.restored_state("--to", time) for time in states})
        utl("backup", "verify", self.source)

    def test_restore_to_a_revision_gives_the_last_state_before_the_next_one(self):
        """This holds for each kind of request that can write the next revision, and any batch size."""
        self.start(backup_interval_seconds=25)
        self.propose("lease_grant", pb.LeaseGrantRequest(ID=1, TTL=1000))
        states = {}
        for revision, (kind, request) in enumerate(
            [
                ("put", pb.PutRequest(key=b"leased", lease=1)),
                ("txn", pb.TxnRequest(success=[{"request_put": {"key": b"key"}}])),
                ("lease_revoke", pb.LeaseRevokeRequest(ID=1)),
                ("delete_range", pb.DeleteRangeRequest(key=b"key")),
            ],
            1,
        ):
            self.propose("delete_range", pb.DeleteRangeRequest(key=b"missing"))
            self.advance(6)
            self.propose("auth_role_add", pb.AuthRoleAddRequest(name=f"role{revision}"))
            states[revision] = self.member_state()
            self.propose(kind, request)
            self.advance(6)
        self.propose("auth_role_add", pb.AuthRoleAddRequest(name="last"))
        states[5] = self.member_state()
        self.stop()
        for is_full in (False, True):
            with patch.object(WriteBuffer, "is_full", is_full):
                self.assertEqual(states, {one: self.restored_state(f"--to={one}") for one in states})

    def test_restore_to_a_revision_warns_if_damage_hides_its_last_state(self):
        self.start()
        self.put(2)
        self.assertNotIn("may be missing", self.restore_notices("--to=2"))
        flip_one_bit(self.entry_segments()[-1])
        self.assertIn("changes to users, roles and leases", self.restore_notices("--to=2"))

    def test_verify_tolerates_retention_that_runs_beside_it(self):
        self.start(backup_interval_seconds=15, backup_keep=1)
        self.put(2)
        source = BackupSource(str(self.source), "", lambda _: None)
        self.put(4)
        spans = []
        BackupArchive(source, lambda _: None).verify(spans.append)
        self.assertRegex("".join(spans), "replayed revisions . to 7,")
        shutil.rmtree(self.source)
        self.assertRaises(BackupError, BackupArchive(source, lambda _: None).verify, spans.append)

    def test_bump_revision_is_applied_after_the_replay(self):
        self.start()
        self.put(2)
        path = self.data_dir / "new"
        utl("backup", "restore", self.source, "--data-dir", path, "--bump-revision=100", "--mark-compacted")
        self.assertEqual(103, json.loads(utl("snapshot", "status", path, "-w", "json"))["revision"])

    def test_default_bump_passes_the_highest_revision_without_doubling_it(self):
        self.start()
        self.put(2)
        for highest in 3, 5 * 10**9:
            write_pruned_revision(self.target, "", highest)
            path = self.mktemp()
            notices = utl("backup", "restore", self.source, "--to=2", f"--data-dir={path}", stderr=True)
            self.assertNotIn("Warning", notices)
            status = json.loads(utl("snapshot", "status", path, "-w", "json"))
            self.assertEqual(highest + 10**9, status["revision"])

    def test_file_is_told_the_bump_if_a_billion_is_too_small(self):
        self.start()
        self.put(2)
        write_pruned_revision(self.target, "", 10**9 + 2)
        self.assertIn("--bump-revision=2000000000 --mark-compacted", self.restore_notices("--to=2"))

    def test_several_members_are_refused_with_commands_that_reuse_no_revision_of_the_target(self):
        self.start()
        self.put(2)
        cluster = "--initial-cluster=default=http://localhost:2380,other=http://localhost:2381"
        for highest, flags, revision in (
            (3, (), 10**9 + 2),
            (5 * 10**9, (), 6 * 10**9 + 2),
            (5 * 10**9, ("--mark-compacted", "--skip-hash-check"), 6 * 10**9 + 2),
            (5 * 10**9, ("--bump-revision=7", "--mark-compacted"), 9),
        ):
            write_pruned_revision(self.target, "", highest)
            errors = self.failed_restore_errors("--to=2", cluster, *flags)
            with chdir(self.data_dir):
                for command in find_commands(errors):
                    utl(*shlex.split(command)[1:])
            path = self.data_dir / "refused"
            self.assertEqual(revision, json.loads(utl("snapshot", "status", path, "-w", "json"))["revision"])
            shutil.rmtree(path)
            (self.data_dir / "backup.db").unlink()

    def test_restore_rejects_revisions_or_times_outside_the_backup_and_conflicting_flags(self):
        self.assertIn("no backups found", self.failed_restore_errors())
        self.start()
        self.put()
        for flag, expected in {
            "--to=3": "ends before the requested point; the nearest restorable point is --to=2",
            "--to=2001-01-01": "the nearest restorable point is --to=2023-11-14T22:13:2",
            "--to=2999-01-01": "in the future",
            "--to=0": "needs a revision",
            "--timeline=other": "has no timeline other",
            "--output=file": "cannot be used with --output",
        }.items():
            self.assertIn(expected, self.failed_restore_errors(flag))
        self.assertIn(
            "exists", utl("backup", "restore", self.source, "--output", self.data_dir, succeeds=False)
        )

    def test_missing_or_damaged_segment_is_reported_with_last_reachable_revision(self):
        self.start()
        self.put(3)
        self.advance(20)
        paths = self.entry_segments()[1:]
        self.assertEqual(3, len(paths))
        for revision, path in enumerate(paths, 1):
            content = path.read_bytes()
            for corrupt in (flip_one_bit, lambda path: path.write_bytes(b""), lambda path: path.unlink()):
                corrupt(path)
                self.assertRegex(
                    self.failed_restore_errors(), f"{path.name[-20:]}.* is .*(revision is |--to=){revision}\n"
                )
                self.assertIn(path.name[-20:], utl("backup", "verify", self.source, succeeds=False))
            self.assertEqual(revision, self.restored_state(f"--to={revision}")[0].revision)
            path.write_bytes(content)

    def test_restore_falls_back_to_an_older_snapshot_if_the_newest_is_damaged(self):
        """Without any intact snapshot, the restore fails."""
        self.start(backup_interval_seconds=15)
        self.put(2)
        older, newer = self.files("*.db")
        flip_one_bit(newer)
        self.assertEqual(self.member_state(), self.restored_state())
        self.assertIn(f"{newer.name} is damaged", utl("backup", "verify", self.source, succeeds=False))
        older.unlink()
        self.assertIn(f"{older.name} is missing", self.failed_restore_errors())

    def test_verify_detects_a_replay_that_diverges_from_the_member(self):
        self.start(backup_interval_seconds=15)
        self.put(2)
        path = self.entry_segments()[1]
        *others, put = segments.decode_segment(path.read_bytes()).entries
        rewrite_segment(
            path, lambda segment: segment._replace(entries=[*others, put._replace(data=put.data[:-1] + b"?")])
        )
        self.assertIn("differ in hash", utl("backup", "verify", self.source, succeeds=False))
        rewrite_segment(self.entry_segments()[1], lambda segment: segment._replace(revision=9))
        self.assertIn("the member had 9", utl("backup", "verify", self.source, succeeds=False))

    def test_restore_rejects_a_segment_with_a_newer_format(self):
        self.start()
        self.put()
        path = self.entry_segments()[-1]
        segment = segments.decode_segment(path.read_bytes())
        with patch.object(segments, "FORMAT_VERSION", b"3"):
            path.write_bytes(segments.encode_segment(segment))
        self.assertIn("has a newer format", self.failed_restore_errors())

    def test_replay_runs_the_applier_plugins_and_fails_without_them(self):
        factory = SimpleNamespace(name="no-puts", changes_results=True, link=NoSpaceApplier)
        with patch.object(applier_plugins, "select_plugin", return_value=(factory, {})):
            self.start(applier="no-puts")
            self.advance(10)
            self.assertIsInstance(self.propose("put", pb.PutRequest(key=b"rejected")), tuple)
            self.advance(10)
            self.assertEqual(self.member_state(), self.restored_state())
        self.assertIn("install the applier plugins 'no-puts'", self.failed_restore_errors())

    def test_snapshot_beyond_the_last_segment_prevents_a_restore_of_the_latest_state(self):
        """An interrupted copy of the backup leaves this, because segments sort last."""
        self.start(backup_interval_seconds=15)
        self.put(2)
        for path in self.files("log-*")[4:]:
            path.unlink()
        self.assertRegex(self.failed_restore_errors(), "is newer than the last segment.* --to=2")
        self.assertIn("is newer than", utl("backup", "verify", self.source, succeeds=False))

    def test_restore_warns_of_an_empty_to_and_of_reused_revisions(self):
        self.start()
        self.put(2)
        self.assertNotIn("Warning", self.restore_notices())
        self.assertIn("--to is empty", self.restore_notices("--to="))
        self.assertNotIn("Warning", self.restore_notices("--to=2"))
        flags = "--to=2", f"--data-dir={self.mktemp()}", "--bump-revision=0"
        notices = utl("backup", "restore", self.source, *flags, stderr=True)
        self.assertRegex(notices, "reuse revisions up to 3.* --bump-revision=1000000001 --mark-compacted")
        flags = "--to=2", f"--data-dir={self.mktemp()}", "--bump-revision=1", "--mark-compacted"
        self.assertNotIn("Warning", utl("backup", "restore", self.source, *flags, stderr=True))


class TimeTests(BackupCase):
    def test_time_after_the_end_fails_and_the_point_that_it_names_gives_the_latest_state(self):
        self.start()
        self.put()
        state = self.member_state()
        self.stop()
        for point in self.now(60), "5m":
            errors = self.failed_restore_errors("--to", point)
            self.assertIn("the backup ends at", errors)
            self.assertEqual(state, self.restored_state(errors.split()[-1]))

    def test_downtime_without_writes_can_be_restored_by_time(self):
        self.start()
        self.put()
        state, moment = self.member_state(), self.now(100)
        self.stop()
        self.wall_clock.advance(200)
        self.start()
        self.put()
        self.assertEqual(
            (state, []), (self.restored_state("--to", moment), ranges(self.source)[0]["unknown_times"])
        )

    def test_time_at_which_the_member_lagged_is_refused_and_listed_as_unknown(self):
        self.start()
        with patch.object(
            self.disk_member.member.reads, "wait_for_read_index", lambda **_: fail(NoLeaderError())
        ):
            self.advance(10)
            moment = self.now()
            self.put()
        self.put()
        self.assertRegex(
            self.failed_restore_errors("--to", moment), "unknown.* points are --to=2023.* and --to=2023"
        )
        self.assertIn("are unknown", utl("backup", "list", self.source))

    def test_time_that_the_clock_showed_twice_is_refused(self):
        self.start()
        self.put(2)
        moment = self.now(-5)
        self.wall_clock.rightNow -= 10
        self.put(3)
        self.assertIn("more than once", self.failed_restore_errors("--to", moment))
        self.assertEqual(6, self.restored_state("--to", self.now(-7))[0].revision)

    def test_clock_that_steps_forward_and_back_does_not_date_the_skipped_times(self):
        self.start()
        for step_seconds in (3600, -3600):
            self.wall_clock.rightNow += step_seconds
            self.advance(3)
        self.put(3)
        self.assertEqual(3, self.restored_state("--to", self.now(-15))[0].revision)
        self.stop()
        self.assertIn("the backup ends at", self.failed_restore_errors("--to", self.now(5)))

    @extended
    def test_downtime_before_a_forced_membership_change_is_not_part_of_the_new_history(self):
        """The members that ``--force-new-cluster`` removes may have had later writes."""
        self.start()
        self.put()
        moment = self.now(100)
        context = Member(9, ("http://127.0.0.1:9",), is_learner=True).to_conf_change_context()
        self.disk_member.member.node.raft.propose_conf_change(
            ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, 9, context)
        )
        self.put(wait=1)
        self.stop()
        self.wall_clock.advance(200)
        self.start(force_new_cluster=True)
        self.put()
        recovered = ranges(self.source)[-1]["timeline"]
        self.assertIn("begins after", self.failed_restore_errors("--to", moment, "--timeline", recovered))

    def test_verify_fails_if_the_backup_is_older_than_max_age(self):
        self.start()
        self.assertIn(
            "more than --max-age", utl("backup", "verify", self.source, "--max-age=1h", succeeds=False)
        )
        utl("backup", "verify", self.source, "--max-age=1000000h")
        for value in ("", "0s", "5min"):
            self.assertIn(
                "max-age", utl("backup", "verify", self.source, f"--max-age={value}", succeeds=False)
            )


class SeveralTimelinesTests(BackupCase):
    def setUp(self):
        """The member forgets its timeline, so that a second one continues the same history."""
        super().setUp()
        self.start()
        self.put()
        self.stop()
        self.disk.remove(self.state_path)
        self.wall_clock.rightNow = time.time() - 100
        self.start(backup_interval_seconds=1e9)  # so that retention leaves the old timeline
        self.put()
        self.old, self.new = (row["timeline"] for row in ranges(self.source))

    def prune(self, *flags, succeeds=True):
        return utl("backup", "prune", self.source, *flags, succeeds=succeeds)

    def test_list_recommends_the_timeline_that_has_every_write(self):
        self.assertEqual([False, True], [row["recommended"] for row in ranges(self.source)])
        self.assertIn("lacks later writes", self.restore_notices("--timeline", self.old))

    @extended
    def test_restore_takes_each_point_from_the_timeline_that_has_it(self):
        self.assertEqual(self.member_state(), self.restored_state())
        for flags in ((), ("--timeline", self.new)):
            self.assertEqual(1, self.restored_state("--to=1", *flags)[0].revision)

    @extended
    def test_restore_tries_another_timeline_if_a_file_is_damaged(self):
        [directory] = self.files(self.new)
        shutil.copytree(directory, directory.with_name("0" * 16))
        best = next(row["timeline"] for row in ranges(self.source) if row["recommended"])
        flip_one_bit(self.files(f"{best}/log-*-r3-*")[0])
        for flags in ((), ("--timeline", best)):
            command = "backup", "restore", self.source, f"--data-dir={self.mktemp()}", *flags
            self.assertRegex(
                utl(*command, stderr=True), "(?s)is damaged.*trying timeline.*restored revision 3"
            )

    @extended
    def test_latest_state_is_not_taken_from_a_timeline_that_ended_earlier(self):
        flip_one_bit(*self.files(f"{self.new}/*.db"))
        self.assertRegex(self.failed_restore_errors(), f"(?s)is damaged.*--timeline={self.old}")
        self.files(f"{self.new}/*.sha256")[0].unlink()
        self.assertIn(f"--timeline={self.old} restores its last", self.failed_restore_errors())
        self.assertIn(f"{self.old}: the backup ends at", self.failed_restore_errors("--to", self.now(-5)))
        self.assertIn("no verified snapshot", utl("backup", "verify", self.source, succeeds=False))

    def test_prune_names_the_lost_points_without_an_alarm(self):
        self.assertRegex(
            self.prune(), r"revisions 1 to 1 and times 2023\S* to \S* can then no longer be restored\n"
        )

    def test_prune_keeps_the_only_timeline_with_points_in_its_window(self):
        with patch.object(time, "time", return_value=1_700_000_000 + 47 * 3600):
            self.assertIn(f"keep timeline {self.old}: it is within", self.prune("--older-than=1h", "--yes"))

    @extended
    def test_prune_neither_deletes_a_copy_nor_counts_on_it(self):
        shutil.copytree(self.source, self.data_dir / "copy")
        (self.data_dir / "copy").rename(self.source / "keep")
        copied = self.files("keep/**/*")
        self.assertEqual(self.member_state(), self.restored_state("--timeline", self.new))
        self.prune("--yes")
        self.assertIn(
            "no other", self.prune("--yes", "--older-than=0s", "--timeline", self.new, succeeds=False)
        )
        self.assertEqual(copied, self.files("keep/**/*"))

    def test_prune_deletes_a_dead_timeline_only_when_confirmed(self):
        files = self.files("*")
        self.assertRegex(self.prune(), f"(?s)keep timeline {self.new}.*delete timeline {self.old}.*--yes")
        self.assertEqual(files, self.files("*"))
        self.prune("--yes")
        self.assertEqual([path for path in files if self.old not in str(path)], self.files("*"))

    def test_prune_keeps_a_timeline_in_use_and_the_last_one(self):
        refusal = self.prune("--yes", "--timeline", self.new, succeeds=False)
        self.assertRegex(refusal, "was in use .* if its member has stopped, add --older-than=0s")
        self.assertIn("is empty", self.prune("--yes", "--timeline=", succeeds=False))
        self.assertIn("Nothing to delete", self.prune("--yes", "--older-than=0s"))
        self.prune("--yes", "--timeline", self.old)
        self.assertIn(
            "no other", self.prune("--yes", "--older-than=0s", "--timeline", self.new, succeeds=False)
        )

    def test_prune_keeps_the_last_timeline_of_a_cluster(self):
        [directory] = self.files(self.old)
        (self.source / "other" / "member").mkdir(parents=True)
        directory.rename(self.source / "other" / "member" / self.old)
        self.assertIn("no timeline of its cluster is in use", self.prune("--yes"))
        self.assertIn(
            "cluster other ends", utl("backup", "verify", self.source, "--max-age=1h", succeeds=False)
        )

    def test_cluster_id_that_a_restore_derives_counts_as_the_same_cluster(self):
        [directory] = self.files(self.new)
        member = directory.parent
        restored = self.source / f"{cluster_id([int(member.parent.name, 16)]):x}" / member.name
        restored.mkdir(parents=True)
        directory.rename(restored / self.new)
        self.assertIn("replayed revisions", utl("backup", "verify", self.source, "--max-age=1h"))
        self.assertIn(f"delete timeline {self.old}", self.prune())

    def test_prune_deletes_nothing_if_the_remaining_snapshots_are_damaged(self):
        flip_one_bit(*self.files(f"{self.new}/*.db"))
        self.assertIn("no other timeline has an intact snapshot", self.prune("--yes"))

    def test_prune_keeps_a_dead_timeline_with_later_revisions_than_the_cluster(self):
        self.stop()
        shutil.rmtree(*self.files(self.new))
        self.disk = SimulatedFiles(Random(0))
        self.start()
        self.assertIn(f"keep timeline {self.old}: it has later revisions", self.prune("--yes"))
