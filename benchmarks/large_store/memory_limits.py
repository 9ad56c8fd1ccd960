"""Limits the memory of each member and tool, including its page cache, with Linux's cgroups."""

import os
import re
from contextlib import suppress
from pathlib import Path

from benchmarks.harness.processes import BenchError

_VERSION_1_ROOT = Path("/sys/fs/cgroup/memory")


class MemoryLimits:
    """
    One cgroup for each name, below that of this process.  Version 2 of cgroups needs systemd.

    Args:
        limit_bytes: The limit of each, or ``None`` for no limit.
    """

    def __init__(self, limit_bytes: int | None) -> None:
        self._limit_bytes = limit_bytes
        self._directories: set[Path] = set()

    def build_prefix(self, name: str) -> list[str]:
        """Return the words to put before a command, which keeps its process ID, to limit its memory."""
        if self._limit_bytes is None:
            return []
        own = re.search(r"^\d+:memory:/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        if own is None:
            return ["systemd-run", "--scope", "--quiet", f"--property=MemoryMax={self._limit_bytes}"]
        directory = _VERSION_1_ROOT / own[1] / f"twistedetcd-bench-{os.getpid()}-{name}"
        try:
            directory.mkdir(exist_ok=True)
            self._directories.add(directory)
            (directory / "memory.limit_in_bytes").write_text(str(self._limit_bytes))
        except OSError as error:
            raise BenchError(f"--memory needs root, to create the cgroup {directory}: {error}.") from error
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(directory / "cgroup.procs")]

    def close(self) -> None:
        """Remove the cgroups, whose processes must have ended."""
        while self._directories:
            with suppress(FileNotFoundError):
                self._directories.pop().rmdir()
