"""Child process management, with cleanup and CPU accounting."""

import os
import resource
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

SETTLE_SECONDS_MAX = 0.5
SETTLE_STEP_SECONDS = 0.02
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class BenchError(Exception):
    """The benchmark cannot run; the message is shown to the user."""


class ChildProcesses:
    """A context manager that tracks child processes and kills the remaining ones on exit."""

    def __init__(self) -> None:
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> ChildProcesses:
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill_all()

    def kill_all(self) -> None:
        """Kill the remaining children and wait for them to exit."""
        for process in self._running.values():
            process.kill()
        for process in self._running.values():
            process.wait()
        self._running.clear()

    @property
    def pids(self) -> list[int]:
        """The IDs of the children that have not been passed to `end`."""
        return list(self._running)

    def spawn(
        self,
        command: Sequence[str],
        stdout: int | IO[bytes] = subprocess.DEVNULL,
        environment: Mapping[str, str] | None = None,
    ) -> subprocess.Popen[bytes]:
        """
        Start a process with both its output streams redirected to ``stdout``.

        Raises:
            BenchError: It cannot be started.
        """
        try:
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=subprocess.STDOUT, env=environment
            )
        except OSError as error:
            raise BenchError(f"{command[0]} cannot be started: {error}.") from error
        self._running[process.pid] = process
        return process

    def end(self, pid: int, number: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal to a child and wait for it to exit."""
        self._running[pid].send_signal(number)
        self._running[pid].wait()
        del self._running[pid]


def run(command: Sequence[str]) -> float:
    """Run a command and return its CPU time, or raise `BenchError` if it fails."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(
        command, env=child_environment(), capture_output=True, errors="replace", check=False
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise BenchError(f"{' '.join(command)} failed: {done.stderr.strip()[-500:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def child_environment() -> dict[str, str]:
    """Return this process's environment, without the variables that would distort a comparison."""
    # Inherited ETCD* variables could configure the programs differently. PYTHONDONTWRITEBYTECODE would
    # make twistedetcd compile its sources at every start, unlike a normal installation.
    excluded = ("ETCD_", "ETCDCTL_", "PYTHONDONTWRITEBYTECODE")
    return {key: value for key, value in os.environ.items() if not key.startswith(excluded)}


def written_bytes(pid: int) -> int:
    """Return how much a process has written to files and sockets."""
    return int(Path(f"/proc/{pid}/io").read_text().split("wchar:")[1].split()[0])


def disk_read_bytes(pid: int) -> int:
    """Return how much a process has read from disks, and not from the page cache."""
    return int(Path(f"/proc/{pid}/io").read_text().split("read_bytes:")[1].split()[0])


def cpu_seconds(*pids: int) -> float:
    """Return the total CPU time of running processes, including threads that have exited."""
    return sum(parse_stat(Path(f"/proc/{pid}/stat").read_text()) for pid in pids)


def exact_cpu_seconds(*pids: int) -> float:
    """Like `cpu_seconds`, but not rounded to clock ticks, of which an idle member uses one a second."""
    # Python lacks clock_getcpuclockid, so this is Linux's encoding of a process's CPU clock.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def wakeup_count(*pids: int) -> int:
    """Return how often the current threads of these processes have gone to sleep."""
    count = 0
    for status in (path for pid in pids for path in Path(f"/proc/{pid}/task").glob("*/status")):
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has just ended.
            count += int(status.read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
    return count


def memory_mib(pid: int, field: str = "VmRSS") -> float:
    """Return a field of ``/proc/PID/status``; ``RssAnon`` is the resident memory without mapped files."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def parse_stat(text: str) -> float:
    """Parse CPU seconds from ``/proc/PID/stat``, whose second field may contain spaces and parentheses."""
    fields = text[text.rindex(")") + 2 :].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS_PER_SECOND


def settle(*pids: int) -> float:
    """
    Wait up to `SETTLE_SECONDS_MAX` for processes to become idle.

    Returns:
        Their total CPU time after the wait.
    """
    end = time.monotonic() + SETTLE_SECONDS_MAX
    used, quiet = cpu_seconds(*pids), 0
    while quiet < 2 and time.monotonic() < end:
        time.sleep(SETTLE_STEP_SECONDS)
        before, used = used, cpu_seconds(*pids)
        quiet = quiet + 1 if used == before else 0
    return used
