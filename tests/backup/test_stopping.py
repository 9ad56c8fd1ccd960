"""A clean stop leaves a backup that can be restored, or warns that it does not."""

import errno
from pathlib import Path
from unittest.mock import Mock, patch

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.backup.case import BackupCase, utl
from tests.backup.keys import generate_key
from tests.tiers import extended
from twistedetcd.backup import service
from twistedetcd.testing.server import temporary_member

NO_SNAPSHOT = "stopping without a first backup snapshot"
DOCKER_STOP_SECONDS = 10
LEADERSHIP_TRANSFER_SECONDS = 1


class StopTests(BackupCase):
    def start_briefly(self, **settings):
        """Start and write, while the target has not responded yet."""
        with patch.object(self, "advance"), patch.object(service.BackupService, "startService"):
            self.start(**settings)
        self.disk_member.assembly.backups = self.backups
        self.thread.holding = True
        self.backups.startService()
        self.put(wait=0)

    def begin_stop(self):
        return Deferred.fromCoroutine(self.disk_member.assembly.stop())

    def let_target_respond(self):
        self.thread.holding = False
        while self.thread.held:
            self.thread.release()

    def stop_within(self, seconds, stopped):
        self.advance(seconds)
        self.successResultOf(stopped)
        self.assertEqual([], self.disk_member.clock.getDelayedCalls())

    def test_stop_waits_for_the_first_snapshot_of_a_slow_target(self):
        self.start_briefly()
        state, stopped = self.member_state(), self.begin_stop()
        self.advance(1)
        self.let_target_respond()
        self.stop_within(2, stopped)
        self.assertEqual([], self.warnings)
        self.assertEqual(state, self.restored_state())

    @extended
    def test_stop_waits_for_an_encrypted_snapshot(self):
        key = generate_key(self)
        self.start_briefly(backup_key_file=str(key.path))
        state, stopped = self.member_state(), self.begin_stop()
        self.let_target_respond()
        self.stop_within(2, stopped)
        self.assertEqual(state, self.restored_state(f"--key-file={key.path}"))

    def test_stalled_target_warns_before_a_container_would_be_killed(self):
        self.start_briefly()
        self.stop_within(DOCKER_STOP_SECONDS - LEADERSHIP_TRANSFER_SECONDS - 1, self.begin_stop())
        self.assertIn(NO_SNAPSHOT, self.warnings[-1])

    def test_full_target_warns_and_the_next_short_run_saves_the_snapshot(self):
        with patch.object(self.target, "write", Mock(side_effect=OSError(errno.ENOSPC, "full"))):
            self.start_briefly()
            self.let_target_respond()
            self.stop_within(4, self.begin_stop())
        self.assertIn(NO_SNAPSHOT, self.warnings[-1])
        for close in reversed(self.disk_member.closers):
            close()
        self.start_briefly()
        state, stopped = self.member_state(), self.begin_stop()
        self.let_target_respond()
        self.stop_within(2, stopped)
        self.assertEqual(state, self.restored_state())

    @extended
    def test_stop_tries_a_repaired_target_without_waiting_for_the_backoff(self):
        with patch.object(service.TimelineWriter, "add_snapshot", self.refuse_snapshot):
            self.start_briefly()
            self.let_target_respond()
            self.advance(80)
        state = self.member_state()
        self.stop_within(2, self.begin_stop())
        self.assertEqual(state, self.restored_state())

    def refuse_snapshot(self, database, *arguments):
        database.close()
        raise OSError(errno.ENOSPC, "full")

    def test_stop_does_not_wait_if_the_timeline_has_a_snapshot(self):
        self.start()
        self.disk_member.assembly.backups = self.backups
        self.stop_within(0, self.begin_stop())
        self.assertEqual([], self.warnings)

    def run_briefly(self, hours_later, **settings):
        """Start again after a pause, write, and stop at once."""
        for close in reversed(self.disk_member.closers):
            close()
        self.wall_clock.advance(hours_later * 3600)
        self.start_briefly(backup_interval_seconds=3600, **settings)
        stopped = self.begin_stop()
        self.let_target_respond()
        self.stop_within(4, stopped)

    def start_and_stop(self):
        self.start()
        self.successResultOf(self.disk_member.member.stop())
        self.successResultOf(self.backups.stopService())

    @extended
    def test_short_runs_take_scheduled_snapshots_and_delete_expired_ones(self):
        self.start_and_stop()
        [first] = self.files("*.db")
        self.run_briefly(hours_later=0.5, backup_keep=1)
        self.assertEqual([first], self.files("*.db"))
        for _ in range(4):
            self.run_briefly(hours_later=2, backup_keep=1)
        self.assertNotIn(first, self.files("*.db"))
        self.assertEqual([], self.warnings)

    def test_stop_warns_if_runs_are_always_too_short_for_a_scheduled_snapshot(self):
        self.start_and_stop()
        with patch.object(service.SnapshotScheduler, "_take_snapshot", lambda _: Deferred()):
            self.run_briefly(hours_later=1.5)
            self.assertEqual([], self.warnings)
            self.run_briefly(hours_later=1.5)
        self.assertIn("newest snapshot is 3.0 hours old", self.warnings[-1])

    def test_failed_member_does_not_wait_for_a_snapshot(self):
        self.start_briefly()
        self.disk_member.member.abort()
        self.successResultOf(Deferred.fromCoroutine(self.backups.wait_until_restorable()))


@extended
class ShortProgramTests(SynchronousTestCase):
    def test_program_that_stops_at_once_has_a_backup_of_its_write(self):
        self.patch(service, "FIRST_SNAPSHOT_WAIT_SECONDS", 120)  # for a busy machine
        home = Path(self.mktemp()).absolute()
        (home / "target").mkdir(parents=True)
        with temporary_member(backup_to=str(home / "target")) as member:
            member.client.put("a", "1")
        utl("backup", "restore", home / "target", f"--data-dir={home / 'restored'}")
        with temporary_member(data_dir=str(home / "restored")) as member:
            self.assertEqual(b"1", member.client.get("a").value)
