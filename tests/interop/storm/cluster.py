"""Members with a small quota and a slow disk, whose own periodic jobs run every few seconds."""

import shutil
import sys
from pathlib import Path
from signal import SIGKILL
from threading import Lock

from twisted.trial.unittest import SkipTest

from tests.interop.clusters import Members
from tests.interop.fork_server import ROOT
from tests.interop.proxy import Proxy
from tests.interop.servers import read_complete_lines, run
from tests.interop.storm.checks import check_exit
from twistedetcd.backends import berkeleydb

BACKENDS = "lmdb", "berkeleydb"
QUOTA_BYTES = 3 * 1024 * 1024
"""Small enough for a defragmentation to take about a second."""
TXN_OPERATIONS_MAX = 600
FLAGS = (
    f"--quota-backend-bytes={QUOTA_BYTES}",
    "--quota-auto-compact=1s",
    f"--max-txn-ops={TXN_OPERATIONS_MAX}",
    # A member that misses a few writes needs a snapshot.
    "--snapshot-count=20",
    "--snapshot-catchup-entries=5",
    "--max-snapshots=2",
    "--max-wals=2",
    "--backup-interval=5s",
    "--backup-keep=4",
    "--checksum-verify-interval=2s",
    "--corrupt-check-time=3s",
    "--feature-gates=CompactHashCheck=true",
    "--compact-hash-check-time=2s",
)


def require_tools(backend: str) -> None:
    """Raise `SkipTest` unless this machine can run a storm on a backend."""
    if sys.platform != "linux" or not shutil.which("gcc"):
        raise SkipTest("needs Linux and gcc")
    if backend == "berkeleydb" and berkeleydb.db is None:
        raise SkipTest("needs berkeleydb")


class StormCluster(Members):
    """
    The members of a storm, which are not started yet.

    Args:
        directory: Holds all files; must not exist.
        size: The number of members.
        backend: The value of ``--backend``.
        source: The source tree of the members.

    Attributes:
        target: The backup directory that the members share.
        proxy: The network between the members.
        fault_lock: Held during a fault, so that a majority is never disturbed.
        isolated: The member that is cut off from the others, if any.
    """

    def __init__(self, directory: Path, size: int, backend: str, source: Path = ROOT) -> None:
        self.target = directory / "backup"
        self.target.mkdir(parents=True)
        library = directory / "slow_sync.so"
        run("gcc", "-shared", "-fPIC", "-o", str(library), str(Path(__file__).with_name("slow_sync.c")))
        self._breaches_file = directory / "breaches"
        self._breaches_file.touch()
        member = str(Path(__file__).with_name("checked_member.py")), str(source), str(self._breaches_file)
        self.proxy = Proxy(self._process_ids)
        self.fault_lock = Lock()
        self.isolated: str | None = None
        super().__init__(
            str(directory),
            names=[f"m{number + 1}" for number in range(size)],
            flags=[*FLAGS, f"--backend={backend}", f"--backup-to={self.target}"],
            program=["env", f"LD_PRELOAD={library}", sys.executable, *member],
            tls=False,
            proxied=self.proxy.before,
        )

    def _process_ids(self) -> dict[str, int]:
        return {name: process.pid for name, server in self.servers.items() if (process := server.process)}

    def close(self) -> None:
        """Kill the members, and keep their files."""
        for server in self.servers.values():
            server.stop(SIGKILL)
        self.proxy.close()

    def is_disturbed(self, name: str) -> bool:
        """Return whether a member is stopped, paused or isolated."""
        return name == self.isolated or name not in self.live

    def end_process(self, name: str, signal_number: int) -> None:
        """Stop a member with a signal, and keep its log, which the next start would replace."""
        server = self[name]
        status = server.stop(signal_number)
        log = read_complete_lines(self[name].log)
        with (server.directory / "earlier-logs").open("a") as file:
            file.write(log)
        server.log.write_text("")
        check_exit(name, status, signal_number, log)

    def check_processes(self) -> None:
        """Check that no member has exited by itself."""
        for name, server in self.servers.items():
            process = server.process
            status = process.poll() if process else None
            if status is not None and process is server.process:  # Otherwise a job has just stopped it.
                check_exit(name, status, None, read_complete_lines(self[name].log))

    def read_breaches(self) -> list[str]:
        """Return the promises to plugins that the members have broken."""
        return sorted(set(self._breaches_file.read_text().splitlines()))

    def read_log(self, name: str) -> str:
        """Return what all processes of a member have logged."""
        earlier = self[name].directory / "earlier-logs"
        return (earlier.read_text() if earlier.exists() else "") + read_complete_lines(self[name].log)
