"""A sandbox cannot reach or change anything outside, and leaves nothing behind."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.deploy.sandbox import CommandError, Sandbox, require_sandbox

SETUP = """
ip link add left-behind type bridge
touch /tmp/left-behind-$(cat pid)
mkdir mounted /sys/fs/cgroup/unified/child
mount -t tmpfs left-behind mounted
(echo $BASHPID > /sys/fs/cgroup/unified/child/cgroup.procs; trap '' TERM; exec sleep infinity) &
"""


class SandboxTests(SynchronousTestCase):
    def setUp(self) -> None:
        require_sandbox()
        setup = Path(self.mktemp()).absolute()
        setup.write_text(SETUP)
        self.sandbox = Sandbox(setup)

    def test_sandbox_has_no_route_and_read_only_kernel_settings(self) -> None:
        self.addCleanup(self.sandbox.close)
        for family in ("-4", "-6"):
            self.assertEqual("", self.sandbox.run("ip", family, "route"))
        for path in ("/proc/sys/vm", "/proc/sys/kernel", "/proc/sys/fs", "/sys", "/usr"):
            options = self.sandbox.run("findmnt", "--noheadings", "--output=OPTIONS", path)
            self.assertEqual("ro", options.splitlines()[-1].split(",")[0], path)
        self.assertRaises(CommandError, self.sandbox.run, "test", "-e", "/etc/resolv.conf")

    def test_closing_removes_its_cgroups_and_files(self) -> None:
        """The kernel removes only a cgroup that has no process."""
        try:
            pid = (self.sandbox.home / "pid").read_text().strip()
            name = Path(f"/proc/{pid}/cgroup").read_text().split("/")[-1].strip()
            groups = list(Path("/sys/fs/cgroup").rglob(name))
            self.assertTrue(any((group / "child").exists() for group in groups))
            self.assertNotIn(
                "left-behind", Path("/proc/mounts").read_text() + Path("/proc/net/dev").read_text()
            )
        finally:
            self.sandbox.close()
        files = (self.sandbox.home, Path(f"/tmp/left-behind-{pid}"))
        self.assertEqual([], [path for path in (*groups, *files) if path.exists()])
