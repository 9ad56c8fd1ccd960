"""Describe the benchmark host, since results are comparable only on the same machine."""

import os
import platform
import statistics
import time
from pathlib import Path

import twisted
from twistedetcd import __version__

SYNCS = 200
SYNC_BYTES = 4096


def host_info(directory: Path) -> dict[str, str | int | float]:
    """
    Return the host's hardware details, fsync latency and software versions.

    Args:
        directory: A directory on the disk to measure.
    """
    return {
        "cpu": cpu_model(_read("/proc/cpuinfo")),
        "cores": len(os.sched_getaffinity(0)),
        "memory_bytes": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
        "load_average": round(os.getloadavg()[0], 2),
        "kernel": f"{platform.system()} {platform.release()}",
        "filesystem": filesystem(_read("/proc/mounts"), directory.resolve()),
        "fdatasync_microseconds": round(fdatasync_microseconds(directory), 1),
        "python": platform.python_version(),
        "twisted": twisted.__version__,
        "twistedetcd": __version__,
    }


def fdatasync_microseconds(directory: Path) -> float:
    """Return the median latency of appending a block to a file and calling ``fdatasync``."""
    path = directory / "fdatasync"
    block = b"\0" * SYNC_BYTES
    times = []
    with path.open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            started = time.perf_counter()
            file.write(block)
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - started)
    path.unlink()
    return statistics.median(times) * 1e6


def cpu_model(text: str) -> str:
    """Return the CPU model, given the contents of ``/proc/cpuinfo``."""
    for line in text.splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return platform.machine()


def filesystem(text: str, directory: Path) -> str:
    """Return a directory's file system type, given the contents of ``/proc/mounts``."""
    best, kind = -1, "unknown"
    for line in text.splitlines():
        _, mount_point, name, *_ = line.split(" ")
        if directory.is_relative_to(mount_point) and len(mount_point) >= best:
            best, kind = len(mount_point), name
    return kind


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""
