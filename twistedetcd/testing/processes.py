"""Members that run as child processes, so that a test can kill them."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from twistedetcd import sync
from twistedetcd.errors import Code, EtcdError
from twistedetcd.testing.ports import free_ports

TRANSIENT_CODES = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
"""The codes of the errors that a healthy cluster returns during a start or an election."""
_POLL_SECONDS = 0.1
_LOG_LINES_SHOWN = 4
_SERVING_LOG_TEXT = "ready to serve client requests"


class MemberProcess:
    """A member's files and addresses, and its process while it is meant to run."""

    def __init__(self, directory: Path, name: str) -> None:
        self.name = name
        self.data_dir = directory / f"{name}.etcd"
        self.log = directory / f"{name}.log"
        self.log.touch()
        self.client_url, self.peer_url = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self.process: subprocess.Popen[bytes] | None = None
        self._earlier_runs_characters = 0

    def begin_run(self) -> None:
        """Note that the rest of the log belongs to a new process."""
        self._earlier_runs_characters = len(self.read_log())

    def is_serving(self) -> bool:
        """Return whether the current run has begun to serve clients."""
        return _SERVING_LOG_TEXT in self.read_log()[self._earlier_runs_characters :]

    def read_log(self) -> str:
        """Return the output of all of the member's runs."""
        return self.log.read_text(errors="replace")


def _find_member_id(client: sync.Client, member: MemberProcess) -> int:
    return next((listed.ID for listed in client.members() if member.peer_url in listed.peerURLs), 0)


class ProcessCluster:
    """
    A static cluster that starts with three members, on the loopback interface.

    Args:
        directory: The members' working directory, which also holds their data and logs.
        flags: Further flags for every member.
        wait_seconds: The time after which any one wait fails.

    Attributes:
        root_password: The password that `call` logs in with, once authentication is enabled.
    """

    def __init__(self, directory: Path, flags: Sequence[str], wait_seconds: float) -> None:
        self.directory = directory
        self.members = [MemberProcess(directory, name) for name in ("m1", "m2", "m3")]
        self.root_password = ""
        self._flags = flags
        self._wait_seconds = wait_seconds
        # The developer's ETCD_* settings could point a test member at real data or real backups, and a fixed
        # hash seed would hide a dependence on the order of a set.
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("ETCD", "TWISTEDETCD", "PYTHONHASHSEED"))
        } | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}

    @property
    def running(self) -> list[MemberProcess]:
        """The members that were started and have not been stopped on purpose."""
        return [member for member in self.members if member.process]

    def _spawn(self, module: str, member: MemberProcess, *words: str) -> subprocess.Popen[bytes]:
        command = [
            *(sys.executable, "-c", f"from {module} import main; main()", *words),
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            "--initial-cluster=" + ",".join(f"{seed.name}={seed.peer_url}" for seed in self.members),
        ]
        with member.log.open("ab") as log:
            return subprocess.Popen(
                command, cwd=self.directory, env=self._environment, stdout=log, stderr=log
            )

    def start(self, *members: MemberProcess, state: str = "new") -> None:
        """Start members, without waiting for them to serve."""
        for member in members:
            member.begin_run()
            member.process = self._spawn(
                "twistedetcd.launcher",
                member,
                f"--listen-client-urls={member.client_url}",
                f"--advertise-client-urls={member.client_url}",
                f"--listen-peer-urls={member.peer_url}",
                f"--initial-cluster-state={state}",
                *self._flags,
            )

    def add(self, name: str) -> None:
        """Add a voting member to the running cluster, and start it."""
        member = MemberProcess(self.directory, name)

        def add(client: sync.Client) -> None:
            if not _find_member_id(client, member):  # An attempt that timed out may have been applied.
                client.add_member(member.peer_url)

        self.call(add)
        self.members.append(member)
        self.start(member, state="existing")

    def remove(self, member: MemberProcess) -> None:
        """Remove a running member from the cluster, and wait until it has noticed and exited."""

        def remove(client: sync.Client) -> None:
            if member_id := _find_member_id(client, member):
                client.remove_member(member_id)

        process, member.process = member.process, None  # Its exit is no longer a failure.
        assert process is not None
        try:
            self.call(remove)
            self.wait_until(lambda: process.poll() is not None, f"the removed member {member.name} to exit")
        finally:
            process.kill()
            process.wait()
        self.members.remove(member)

    def kill(self, *members: MemberProcess) -> None:
        """Kill members at the same moment."""
        processes = [member.process for member in members if member.process]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        for member in members:
            member.process = None

    def stop(self, member: MemberProcess) -> None:
        """Shut a member down, and fail unless it exits cleanly."""
        assert member.process is not None
        member.process.terminate()
        if (status := member.process.wait(self._wait_seconds)) not in (0, -signal.SIGTERM):
            raise AssertionError(f"{member.name} exited with status {status} after SIGTERM")
        member.process = None

    def restore(self, member: MemberProcess, snapshot: Path, flags: Sequence[str]) -> None:
        """Replace a stopped member's data by running ``twistedetcdutl snapshot restore``."""
        shutil.rmtree(member.data_dir)
        words = ("snapshot", "restore", str(snapshot), *flags)
        with self._spawn("twistedetcd.cli.utl.main", member, *words) as process:
            try:
                if status := process.wait(self._wait_seconds):
                    raise AssertionError(f"the restore of {member.name} exited with status {status}")
            finally:
                process.kill()

    def wait_until[T](self, condition: Callable[[], T], what: str) -> T:
        """Return the first true result of ``condition``.  Fail at once if a member has exited."""
        deadline = time.monotonic() + self._wait_seconds
        while True:
            for member in self.members:
                if member.process and (status := member.process.poll()) is not None:
                    raise AssertionError(f"{member.name} exited with status {status}")
            cause = ""
            try:
                if result := condition():
                    return result
            except EtcdError as error:
                if error.code not in TRANSIENT_CODES:
                    raise
                cause = f": {error}"
            if time.monotonic() > deadline:
                raise AssertionError(f"waited {self._wait_seconds:g} seconds for {what}{cause}")
            time.sleep(_POLL_SECONDS)

    def call[T](self, function: Callable[[sync.Client], T], member: MemberProcess | None = None) -> T:
        """Call a function with a client of one member, again after each transient error."""
        member = member or self.running[0]
        # A client that dialed a member which is still starting would log its retries.
        self.wait_until(member.is_serving, f"{member.name} to serve clients")
        user = "root" if self.root_password else ""
        with sync.connect(member.client_url, user=user, password=self.root_password) as client:
            return self.wait_until(lambda: [function(client)], f"a response from {member.name}")[0]

    def log_tails(self) -> str:
        """Return each member's last warnings and errors."""
        return "\n".join(
            f"{member.name}: {line}"
            for member in self.members
            for line in [line for line in member.read_log().splitlines() if '"level":"info"' not in line][
                -_LOG_LINES_SHOWN:
            ]
        )
