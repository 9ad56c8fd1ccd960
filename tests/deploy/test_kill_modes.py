"""Under systemd, the command of ``lock`` or ``run`` does not outlive the tool, with any KillMode."""

import shutil
import signal
import time

from tests.deploy import artifacts
from tests.deploy.sandbox import Sandbox, SandboxCase, eventually
from tests.interop.process import counting_worker

BIN = "/opt/twistedetcd/bin"
WORKER = f"{BIN}/python /shared/counting_worker.py"
LOCK = f"{BIN}/twistedetcdctl --command-timeout=60s lock --ttl=60 $unit -- sh -c '{WORKER}; true'"
"""The worker is the child of a shell, which ends on SIGTERM and passes nothing on."""
RUN_URL = "http://127.0.0.1:3379"
RUN = (
    f"{BIN}/twistedetcd run --listen-client-urls={RUN_URL} --advertise-client-urls={RUN_URL}"
    f" --listen-peer-urls=http://127.0.0.1:3380 -- {WORKER}"
)
SETTLE_SECONDS = 2
"""A second signal or an early release would follow within this time."""
STOP_TIMEOUT_SECONDS = 20
ONE_SIGTERM = [signal.SIGTERM]


class KillModeTests(SandboxCase):
    """Each test stops a unit whose worker never ends on SIGTERM, so that systemd times out and kills it."""

    def create_sandbox(self) -> Sandbox:
        return Sandbox(artifacts.SCRIPTS / "hosts.sh", artifacts.installed_host(), programs=artifacts.minio())

    def set_up_sandbox(self) -> None:
        shutil.copy(counting_worker.__file__, self.sandbox.home / "shared")
        self.sandbox.run("./on", "m1", "systemctl", "start", "etcd")

    def logs(self) -> str:
        return self.shell("journalctl --lines=30")

    def shell(self, line: str) -> str:
        unit = self._testMethodName
        session = f"unit={unit}; mkdir -p /shared/$unit; cd /shared/$unit"
        return self.sandbox.run("./on", "m1", "bash", "-ec", f"{session}; {line}")

    def start(self, command: str, kill_mode: str) -> None:
        properties = f"--property=KillMode={kill_mode} --property=TimeoutStopSec={STOP_TIMEOUT_SECONDS}"
        self.addCleanup(self.end_worker)
        self.shell(f"systemd-run --unit=$unit --same-dir {properties} {command}")
        self.worker_pid = eventually(lambda: self.shell("cat pids"), "the worker").split()[0]

    def end_worker(self) -> None:
        self.shell("touch end")
        eventually(lambda: not self.shell("grep -ls $unit /proc/*/cgroup || true"), "the unit's processes")

    def signals(self) -> list[int]:
        return list(self.shell("cat signals").encode())

    def is_worker_running(self) -> bool:
        return bool(self.shell(f"[ ! -e /proc/{self.worker_pid} ] || echo running"))

    def stop(self, command: str, kill_mode: str) -> list[int]:
        """Begin to stop a unit, check that its worker keeps its lock or member, and return its signals."""
        self.start(command, kill_mode)
        self.shell("systemctl stop --no-block $unit")
        time.sleep(SETTLE_SECONDS)
        if command == LOCK:
            self.assertTrue(self.shell("twistedetcdctl get --prefix --keys-only $unit/"))
        else:
            self.shell(f"twistedetcdctl --endpoints={RUN_URL} put key value")
        self.assertTrue(self.is_worker_running())
        return self.signals()

    def assert_worker_ends_with_the_tool(self) -> None:
        eventually(lambda: self.shell("systemctl show --value -p MainPID $unit") == "0\n", "the tool's end")
        time.sleep(SETTLE_SECONDS)
        self.assertFalse(self.is_worker_running())

    def test_lock_with_control_group_does_not_repeat_sigterm(self) -> None:
        self.assertEqual(ONE_SIGTERM, self.stop(LOCK, "control-group"))
        self.assert_worker_ends_with_the_tool()

    def test_lock_with_mixed_lets_the_job_run_until_the_timeout(self) -> None:
        self.assertEqual([], self.stop(LOCK, "mixed"))
        self.assert_worker_ends_with_the_tool()

    def test_lock_with_process_lets_the_job_run_until_the_timeout(self) -> None:
        self.assertEqual([], self.stop(LOCK, "process"))
        self.assert_worker_ends_with_the_tool()

    def test_lock_with_none_stays_held(self) -> None:
        self.assertEqual([], self.stop(LOCK, "none"))

    def test_lock_that_is_killed_does_not_leave_its_job_to_the_timeout(self) -> None:
        self.start(LOCK, "control-group")
        self.shell("systemctl kill --kill-who=main --signal=KILL $unit")
        self.assert_worker_ends_with_the_tool()

    def test_run_with_control_group_may_repeat_sigterm(self) -> None:
        self.assertIn(self.stop(RUN, "control-group"), (ONE_SIGTERM, 2 * ONE_SIGTERM))
        self.assert_worker_ends_with_the_tool()

    def test_run_with_mixed_forwards_sigterm(self) -> None:
        self.assertEqual(ONE_SIGTERM, self.stop(RUN, "mixed"))
        self.assert_worker_ends_with_the_tool()

    def test_run_with_process_forwards_sigterm(self) -> None:
        self.assertEqual(ONE_SIGTERM, self.stop(RUN, "process"))
        self.assert_worker_ends_with_the_tool()

    def test_run_with_none_keeps_serving(self) -> None:
        self.assertEqual([], self.stop(RUN, "none"))
