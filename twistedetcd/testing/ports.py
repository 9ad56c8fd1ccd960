"""Loopback ports that stay free while a member restarts, even if other tests run in parallel."""

import atexit
import fcntl
import os
import socket
import tempfile
from contextlib import suppress
from pathlib import Path
from random import SystemRandom

_randrange = SystemRandom().randrange  # A user's tests may have seeded the shared generator.


def _open_reservations() -> int:
    """Open the file that all test processes share.  Each locks byte 0, which is no port, to keep the file."""
    path = Path(tempfile.gettempdir(), f"twistedetcd-test-ports-{os.getuid()}")
    while True:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.lockf(descriptor, fcntl.LOCK_SH, 1)
        if os.fstat(descriptor).st_nlink:
            atexit.register(_remove_if_unused, path, descriptor)
            return descriptor
        os.close(descriptor)  # An exiting process removed the file before this one had its lock.


def _remove_if_unused(path: Path, descriptor: int) -> None:
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:  # POSIX allows either error if another process has a lock.
        return
    if os.fstat(descriptor).st_nlink:  # Otherwise the path may name a newer file.
        path.unlink()


_reserved_ports: set[int] = set()
_reservations = _open_reservations()


def reserve_port(port: int) -> bool:
    """Try to reserve a free loopback port until this process exits, by locking one byte of a shared file."""
    with socket.socket() as probe, suppress(OSError):
        # Lock first: even a brief bind could make another worker's server fail to start.
        if port not in _reserved_ports:
            fcntl.lockf(_reservations, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            _reserved_ports.add(port)
            probe.bind(("127.0.0.1", port))
            return True
    return False


def free_ports(count: int) -> list[int]:
    """Reserve ports below the ephemeral range, where no outgoing connection can take them."""
    ports: list[int] = []
    while len(ports) < count:
        if reserve_port(port := _randrange(10_000, 32_000)):
            ports.append(port)
    return ports
