"""Under systemd, the recommended cluster survives the emergencies in which it keeps its quorum."""

import shlex
from typing import ClassVar

from tests.deploy.hosts import HOSTS, OPERATOR, HostsCase, address, commands_of
from tests.deploy.leases import assert_lease_runs_down
from tests.deploy.sandbox import CommandError, eventually

CHANGE_VALUES = """
import contextlib
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.schema import KEY

with open_member_data_dir("lmdb", ["--data-dir=/var/lib/etcd"]) as disk:
    with contextlib.closing(disk.backend.read()) as view:
        changed = {key: bytes(one).replace(b"blue", b"gray") for key, one in view.range(KEY, b"", None)}
    disk.backend.write({KEY: changed})
"""
FAILURES = 7
"""More than systemd's default limit of five starts."""


class RunningClusterTests(HostsCase):
    """The cluster keeps its quorum and its history."""

    settings: ClassVar = {"ETCD_QUOTA_BACKEND_BYTES": "6000000", "ETCD_CORRUPT_CHECK_TIME": "5s"}

    def put_large_values(self, count: int, size: int) -> None:
        for number in range(count):
            self.ctl(f"put /large/{number}", "m1", stdin="x" * size)

    def test_deleted_keys_return_by_undo_and_from_the_backup(self) -> None:
        history, undo, restore, dump, plan = commands_of("Keys were deleted or overwritten")
        revision = self.put("green")
        self.ctl("del --prefix /app/")
        self.assertRegex(self.on(OPERATOR, history), rf"(?m)^{revision + 1} .* DELETE +/app/color")
        self.on(OPERATOR, undo.replace("undo 3", f"undo {revision + 1}"))
        self.assertEqual("green\n", self.ctl("get /app/color --print-value-only"))

        self.ctl("del --prefix /app/")
        self.ctl(f"compact {revision + 3}")
        self.back_up()
        confirmation = self.on(OPERATOR, restore.replace("--to=2", f"--to={revision}"), dump, plan)
        self.on(OPERATOR, confirmation.splitlines()[-1])
        self.assert_healthy("green")

    def test_authentication_is_enabled_with_the_password_of_the_file(self) -> None:
        status = self.on(OPERATOR, 'twistedetcdctl --user="root:$(cat root-password)" auth status')
        self.assertIn("Authentication Status: true", status)

    def test_members_present_their_renewed_certificates_without_a_restart(self) -> None:
        *renew, install, check = commands_of("Renewing the certificates", "tls.md")
        self.on(OPERATOR, *renew)
        for host in HOSTS:
            check_host = check.replace(address("m1"), address(host))
            expiry = self.on(OPERATOR, f"openssl x509 -in {host}.pem -noout -enddate")
            self.assertNotEqual(expiry, self.on(OPERATOR, check_host))
            self.on(host, install.replace("m1", host))
            self.assertEqual(expiry, self.on(OPERATOR, check_host))
        self.assert_healthy()

    def test_lease_runs_down_through_a_rolling_restart(self) -> None:
        def restart() -> None:
            for host in HOSTS:
                self.on(host, "systemctl restart etcd")
                self.assert_healthy()

        assert_lease_runs_down(self, lambda *words: self.ctl(" ".join(words)), restart)

    def test_lost_member_rejoins_under_a_new_id(self) -> None:
        before = self.voters()
        self.lose_data("m3")
        self.start("m3")
        self.assert_healthy()
        after = self.voters()
        self.assertEqual({"m3"}, {host for host in HOSTS if before[host] != after[host]})

    def test_writes_resume_after_the_quota_was_full(self) -> None:
        # The alarm would clear itself if old history, or a refused value, left a tenth of the quota free.
        self.ctl(f"compact --physical {self.put('blue')}")
        error = self.assertRaises(CommandError, self.put_large_values, 40, 200_000)
        self.assertIn("database space exceeded", str(error))
        self.assertIn("NOSPACE", self.ctl("alarm list"))
        self.assertIn("/large/", self.on(OPERATOR, "twistedetcdctl du"))
        self.ctl("del --prefix /large/")
        self.follow("The quota is full", OPERATOR)
        self.put_large_values(2, 1_000_000)
        self.assertEqual("", self.ctl("alarm list"))
        self.ctl("del --prefix /large/")
        self.assert_healthy()

    def test_member_exits_on_a_full_disk_and_starts_once_there_is_space(self) -> None:
        before = self.voters()
        self.stop("m2")
        self.on(
            "m2",
            "mv /var/lib/etcd /var/lib/moved; mkdir /var/lib/etcd",
            "mount -t tmpfs -o size=300m disk /var/lib/etcd; cp -a /var/lib/moved/. /var/lib/etcd",
            "systemctl start etcd",
            "! cat /dev/zero > /var/lib/etcd/filler",
        )
        self.mark_journal("m2")

        def has_failed() -> bool:
            self.put_large_values(1, 500_000)
            return "Failed with result" in self.journal("m2")

        eventually(has_failed, "the member to exit")
        self.assertRegex(self.journal("m2"), "No space left on device.*/var/lib/etcd|/var/lib/etcd.*No space")
        eventually(lambda: self.put("red", "m1"), "the others to serve")
        self.on("m2", "rm /var/lib/etcd/filler", "systemctl start etcd")
        self.assert_healthy("red")
        self.assertEqual(before, self.voters())
        self.ctl("del --prefix /large/")

    def test_member_that_disagrees_is_named_and_replaced(self) -> None:
        before = self.voters()
        self.stop("m3")
        self.on("m3", f"sudo -u etcd /opt/twistedetcd/bin/python -c {shlex.quote(CHANGE_VALUES)}")
        self.start("m3")
        alarms = eventually(lambda: self.ctl("alarm list", "m1"), "the alarm")
        self.assertEqual(f"memberID:{before['m3']} alarm:CORRUPT", alarms.strip())
        error = self.assertRaises(CommandError, self.put, "red", "m1")
        self.assertIn("corrupt cluster", str(error))
        self.follow("Moving data aside", "m3")
        self.start("m3")
        eventually(lambda: self.voters("m1").get("m3", before["m3"]) != before["m3"], "the replacement")
        self.ctl("alarm disarm")
        self.assert_healthy()

    def test_member_returns_by_itself_after_many_failed_starts_and_logs_the_reason_as_an_error(self) -> None:
        self.stop("m1")
        self.mark_journal("m1")
        self.sandbox.run("ip", "-n", "m1", "address", "del", "10.0.0.1/24", "dev", "eth0")
        self.start("m1")
        eventually(lambda: self.journal("m1").count("Failed with result") >= FAILURES, "the failures")
        self.sandbox.run("ip", "-n", "m1", "address", "add", "10.0.0.1/24", "dev", "eth0")
        self.assert_healthy()
        warnings = self.journal("m1", "--priority=warning")
        self.assertIn("Cannot assign requested address", warnings)
        self.assertNotIn("ready to serve", warnings)
        self.assertIn("ready to serve", self.journal("m1", "--priority=info"))

    def test_removed_member_stays_down_when_it_is_started_again(self) -> None:
        member_id = self.voters()["m1"]
        eventually(lambda: self.ctl(f"member remove {member_id:x}", "m2"), "the removal")
        eventually(lambda: self.unit("m1")["ActiveState"] == "inactive", "the member to exit")
        self.mark_journal("m1")
        self.start("m1")
        self.wait_for_log("m1", "removed")
        # A unit that waits for its restart is still activating.
        eventually(lambda: self.unit("m1")["ActiveState"] in ("inactive", "failed"), "the unit to stop")
        self.assertEqual("0", self.unit("m1")["NRestarts"])
        self.follow("Moving data aside", "m1")
        self.start("m1")
        self.assert_healthy()

    def test_watchdog_spares_a_start_that_blocks_and_ends_a_ready_member_that_hangs(self) -> None:
        drop_in = "/etc/systemd/system/etcd.service.d"
        pause = "systemctl kill --signal=STOP etcd"
        self.stop(*HOSTS)
        self.on("m1", f"mkdir {drop_in}; printf '[Service]\\nWatchdogSec=10s\\n' > {drop_in}/short.conf")
        self.on("m1", "systemctl daemon-reload")
        self.mark_journal("m1")
        self.start("m1")
        self.wait_for_log("m1", "starting an etcd server")
        self.on("m1", pause, "sleep 15", "systemctl kill --signal=CONT etcd")
        self.start("m2", "m3")
        self.assert_healthy()
        self.assertNotIn("Watchdog timeout", self.journal("m1"))
        self.on("m1", pause)
        self.wait_for_log("m1", "Watchdog timeout")
        self.on("m1", f"rm -r {drop_in}", "systemctl daemon-reload")
        eventually(lambda: self.unit("m1")["NRestarts"] == "1", "the restart")
        self.assert_healthy()


class StaticClusterTests(HostsCase):
    settings: ClassVar = {"ETCD_INITIAL_CLUSTER_STATE": "new", "ETCD_RESTORE_IF_EMPTY": ""}

    def test_member_is_replaced_by_hand(self) -> None:
        before = self.voters()
        self.lose_data("m3")
        for command in commands_of("Replacing a member by hand"):
            printed = eventually(lambda command=command: self.on(OPERATOR, command), command)
        settings = "\n".join(line for line in printed.splitlines() if line.startswith("ETCD_"))
        self.on("m3", f"echo '{settings}' >> /etc/default/etcd", "systemctl start etcd")
        self.assert_healthy()
        self.assertNotEqual(before["m3"], self.voters()["m3"])
