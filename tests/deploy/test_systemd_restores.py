"""Under systemd, the recommended cluster is recovered and restored as emergencies.md says."""

import re

from tests.deploy import artifacts
from tests.deploy.hosts import HOSTS, OPERATOR, HostsCase, commands_of
from tests.deploy.sandbox import CommandError
from tests.interop.manual.emergency_commands import recovery_commands


class AutomaticRestoreTests(HostsCase):
    """Each test begins a new history, which replaces the one before."""

    def setUp(self) -> None:
        super().setUp()
        self.back_up()
        for host in HOSTS:
            self.mark_journal(host)

    def test_survivor_is_recovered_after_the_quorum_is_lost(self) -> None:
        self.put("red", "m2")
        self.lose_data("m1", "m3")
        self.start("m1")
        self.assertRaises(CommandError, self.put, "green", "m1")
        self.on("m2", *recovery_commands("The quorum is lost"))
        self.start("m3")
        self.assert_healthy("red")

    def test_members_restore_the_backup_after_all_are_lost(self) -> None:
        self.lose_data(*HOSTS)
        self.start(*HOSTS)
        self.assert_healthy()
        self.assertEqual(1, sum("restore_backup" in self.journal(host) for host in HOSTS))

    def test_members_restore_an_earlier_state(self) -> None:
        self.put("green")
        # The backup knows the time of a revision to about a second.
        before = self.on(OPERATOR, "sleep 3; date -u +%FT%TZ; sleep 2").strip()
        self.put("red")
        self.back_up()
        self.follow("Moving data aside", *HOSTS)
        commands = [
            re.sub(r"=\d{4}-\S+", f"={before}", one) for one in commands_of("Restoring an earlier state")
        ]
        for host in HOSTS:
            self.on(host, *commands)
        self.assert_healthy("green")
        for host in HOSTS:
            self.on(host, "sed -i '$d' /etc/default/etcd")


class ManualRestoreTests(HostsCase):
    """These leave several histories in the backup, among which an automatic restore cannot choose."""

    def test_snapshot_file_is_restored_on_a_host_where_the_unit_has_never_run(self) -> None:
        self.on(OPERATOR, *commands_of("Saving a backup", "backup.md"), "chmod a+r backup.db")
        revision = self.put("red")
        self.follow("Moving data aside", *HOSTS)
        self.reset_data_directory("m1")
        restore, start = commands_of("Restoring a snapshot file")
        self.on("m1", restore, start)
        self.start("m2", "m3")
        self.assert_healthy()
        self.assertGreater(self.put("blue"), revision)

    def reset_data_directory(self, host: str) -> None:
        """Return /var/lib/etcd to its state after the installation."""
        self.on(host, "rm -r /var/lib/etcd")
        if (installed := artifacts.installed_host() / "var/lib/etcd").exists():
            self.sandbox.run("cp", "--archive", installed, "shared/installed")
            self.on(host, "mv installed /var/lib/etcd")

    def test_one_of_two_separately_recovered_members_is_kept(self) -> None:
        self.stop(*HOSTS)
        self.on("m1", *recovery_commands("The quorum is lost"))
        self.put("red", "m1")
        self.mark_journal("m2")
        *recover, _ = recovery_commands("The quorum is lost")
        self.on("m2", *recover)
        self.start("m2")
        self.wait_for_log("m2", "with its data moved aside")
        self.assertRaises(CommandError, self.ctl, "get /app/color --consistency=s", "m2")
        self.follow("Moving data aside", "m2", "m3")
        self.start("m2", "m3")
        self.assert_healthy("red")


class OldVolumeTests(HostsCase):
    def test_old_volume_that_returns_after_an_automatic_restore_is_kept(self) -> None:
        self.back_up()
        self.follow("Moving data aside", *HOSTS)
        self.start(*HOSTS)
        self.assert_healthy()
        revision = self.put("red")

        self.lose_data("m2")
        self.mark_journal("m2")
        self.on("m2", "mv /var/lib/etcd-old.*/member /var/lib/etcd")
        self.start("m2")
        self.wait_for_log("m2", "waiting to")
        self.assertRaises(CommandError, self.ctl, "get /app/color --consistency=s", "m2")

        stop, recover, start = recovery_commands("The quorum is lost")
        self.on("m2", stop, f"{recover} --bump-revision=2000000000 --mark-compacted")
        self.follow("Moving data aside", "m1", "m3")
        self.on("m2", start)
        self.start("m1", "m3")
        self.assert_healthy()
        self.assertGreater(self.put("blue"), revision)
