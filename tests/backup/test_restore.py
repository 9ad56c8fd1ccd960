"""``twistedetcdutl backup``, on intact and damaged backups."""

import json
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import patch

from tests.backup.case import BackupCase, utl
from twistedetcd.apply.alarmed import CappedApplier
from twistedetcd.backup import segments
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.startup import applier_plugins


def rewrite(path, change):
    path.write_bytes(segments.encode_segment(change(segments.decode_segment(path.read_bytes()))))


def damage(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


class RestoreTests(BackupCase):
    def test_times(self):
        """Each time gives the state that the member had then; rejected requests stay rejected."""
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
            states[datetime.fromtimestamp(self.wall.seconds() + 0.5, UTC).isoformat()] = self.state()
            self.wait(1)
        self.assertTrue(self.running.auth.enabled)
        self.stop()
        self.assertEqual(states, {time: self.restored("--to", time) for time in states})
        self.assertEqual(self.restored(), self.restored("--to=5m"))
        utl("backup", "verify", self.source)

    def test_revision(self):
        """A revision means the moment of its write, even if a later snapshot has the same revision."""
        self.start(backup_interval_seconds=15)
        self.put()
        state = self.state()
        self.propose("auth_role_add", pb.AuthRoleAddRequest(name="later"))
        self.wait(10)
        self.assertEqual(state, self.restored("--to=2"))

    def test_flags(self):
        """The flags of ``snapshot restore`` apply after the replay."""
        self.start()
        self.put(2)
        path = self.home / "new"
        utl("backup", "restore", self.source, "--data-dir", path, "--bump-revision=100", "--mark-compacted")
        self.assertEqual(103, json.loads(utl("snapshot", "status", path, "-w", "json"))["revision"])

    def test_bad_arguments(self):
        """Points outside the backup and conflicting flags are refused."""
        self.assertIn("no backups found", self.refusal())
        self.start()
        self.put()
        for flag, expected in {
            "--to=3": "the last reachable revision is 2",
            "--to=2001-01-01": "oldest restorable state is revision 1",
            "--to=2999-01-01": "in the future",
            "--to=0": "needs a revision",
            "--timeline=other": "has no timeline other",
            "--output=file": "cannot be used with --output",
        }.items():
            self.assertIn(expected, self.refusal(flag))
        self.assertIn("exists", utl("backup", "restore", self.source, "--output", self.home, succeeds=False))

    def test_bad_segment(self):
        """Any missing or damaged segment is named, with the last revision that can be restored."""
        self.start()
        self.put(3)
        self.assertEqual(3, len(self.files("*.log")))
        for revision, path in enumerate(self.files("*.log"), 1):
            content = path.read_bytes()
            for spoil in (damage, lambda path: path.write_bytes(b""), lambda path: path.unlink()):
                spoil(path)
                self.assertRegex(self.refusal(), f"{path.name} is .* last reachable revision is {revision}\n")
                self.assertIn(path.name, utl("backup", "verify", self.source, succeeds=False))
            self.assertEqual(revision, self.restored(f"--to={revision}")[0].revision)
            path.write_bytes(content)

    def test_bad_snapshot(self):
        """An older snapshot replaces a damaged one; without any, the restore is refused."""
        self.start(backup_interval_seconds=15)
        self.put(2)
        older, newer = self.files("*.db")
        damage(newer)
        self.assertEqual(self.state(), self.restored())
        self.assertIn(f"{newer.name} is damaged", utl("backup", "verify", self.source, succeeds=False))
        older.unlink()
        self.assertIn(f"{older.name} is missing", self.refusal())

    def test_divergence(self):
        """Verification detects a replay whose values or revisions differ from the member's."""
        self.start(backup_interval_seconds=15)
        self.put(2)
        path = self.files("*.log")[0]
        *others, put = segments.decode_segment(path.read_bytes()).entries
        rewrite(path, lambda one: one._replace(entries=[*others, put._replace(data=put.data[:-1] + b"?")]))
        self.assertIn("differ in hash", utl("backup", "verify", self.source, succeeds=False))
        rewrite(path, lambda one: one._replace(revision=9))
        self.assertIn("the member had 9", utl("backup", "verify", self.source, succeeds=False))

    def test_newer_format(self):
        """A segment of another format version is refused."""
        self.start()
        self.put()
        [path] = self.files("*.log")
        segment = segments.decode_segment(path.read_bytes())
        with patch.object(segments, "VERSION", b"2"):
            path.write_bytes(segments.encode_segment(segment))
        self.assertIn("has a newer format", self.refusal())

    def test_plugins(self):
        """A replay runs the cluster's applier plugins, and is refused without them."""
        factory = SimpleNamespace(name="no-puts", changes_results=True, link=CappedApplier)
        with patch.object(applier_plugins, "chosen", return_value=(factory, {})):
            self.start(applier="no-puts")
            self.wait(10)
            self.assertIsInstance(self.propose("put", pb.PutRequest(key=b"rejected")), tuple)
            self.wait(10)
            self.assertEqual(self.state(), self.restored())
        self.assertIn("install the applier plugins 'no-puts'", self.refusal())
