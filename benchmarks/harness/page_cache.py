"""Puts a running member's store into the page cache, or evicts it."""

import ctypes
import errno
import os
from pathlib import Path

_PIDFD_OPEN, _PROCESS_MADVISE, _MADV_PAGEOUT = 434, 440, 21  # Linux 5.10, on x86-64 and ARM
_STEP_BYTES = 1 << 24


def load(store: Path) -> None:
    """Read a file, because a machine may evict idle pages even while it has free memory."""
    buffer = bytearray(_STEP_BYTES)
    with store.open("rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def evict(store: Path, pid: int) -> None:
    """Evict a file. The pages that process ``pid`` has mapped stay unless this runs as root."""
    with store.open("rb") as file:
        os.fsync(file.fileno())  # dirty pages cannot be evicted
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            if line.endswith(str(store.resolve())):
                start, end = (int(address, 16) for address in line.split()[0].split("-"))
                _page_out(pid, start, min(end, start + store.stat().st_size))
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _page_out(pid: int, start: int, end: int) -> None:
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    # Pythons that are built for old kernels, such as conda-forge's, have no os.pidfd_open.
    if (process := syscall(_PIDFD_OPEN, pid, 0)) < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    try:
        for address in range(start, end, _STEP_BYTES):
            extent = (ctypes.c_size_t * 2)(address, min(_STEP_BYTES, end - address))
            if syscall(_PROCESS_MADVISE, process, extent, 1, _MADV_PAGEOUT, 0) < 0:
                if (code := ctypes.get_errno()) in (errno.EPERM, errno.EACCES, errno.ENOSYS):
                    return  # the bytes that the member then reads show that its store stayed cached
                raise OSError(code, os.strerror(code))
    finally:
        os.close(process)
