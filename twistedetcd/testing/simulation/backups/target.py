"""A backup target in memory, with injectable faults."""

import errno
from collections.abc import Callable, Iterator
from random import Random
from typing import IO

from twistedetcd.testing.clock import SimulatedClock

LATE_WRITE_SECONDS_MAX = 15.0


class MemoryTarget:
    """
    A `twistedetcd.backup.targets.Target` that, like a write-once bucket, refuses to replace a file.

    Attributes:
        content_by_name: The files.
    """

    def __init__(self) -> None:
        self.content_by_name: dict[str, bytes] = {}

    def write(self, name: str, content: IO[bytes]) -> None:
        if name in self.content_by_name:
            raise PermissionError(errno.EACCES, "the file exists", name)
        self.content_by_name[name] = content.read()

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        if name not in self.content_by_name:
            raise FileNotFoundError(errno.ENOENT, "no such file", name)
        yield self.content_by_name[name][offset:]

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        names = [name.removeprefix(directory) for name in self.content_by_name if name.startswith(directory)]
        return (name for name in names if name > after and name.startswith(prefix))

    def delete(self, name: str) -> None:
        self.content_by_name.pop(name, None)


class TargetFaults:
    """
    The current faults of a target.

    Attributes:
        failure_probability: That any operation fails without effect.
        late_write_probability: That a write times out, and then completes at once or much later.
        capacity_bytes: The size beyond which writes fail, if limited.
        has_filled_up: Whether a write has failed for that reason.
        refused_suffix: Files that end with this cannot be written, if it is set.
    """

    def __init__(self, clock: SimulatedClock, random: Random) -> None:
        self.clock, self.random = clock, random
        self.failure_probability = self.late_write_probability = 0.0
        self.capacity_bytes: int | None = None
        self.has_filled_up = False
        self.refused_suffix = ""


class FaultyTarget:
    """One process's connection to a `MemoryTarget`.  It does nothing once ``has_exited()`` is true."""

    def __init__(self, storage: MemoryTarget, faults: TargetFaults, has_exited: Callable[[], bool]) -> None:
        self._storage, self._faults, self._has_process_exited = storage, faults, has_exited

    def _fail_randomly(self, name: str) -> None:
        if self._has_process_exited() or self._faults.random.random() < self._faults.failure_probability:
            raise OSError(errno.EIO, "the request failed", name)

    def write(self, name: str, content: IO[bytes]) -> None:
        self._fail_randomly(name)
        faults, files = self._faults, self._storage.content_by_name
        if faults.capacity_bytes is not None and sum(map(len, files.values())) >= faults.capacity_bytes:
            faults.has_filled_up = True
            raise OSError(errno.ENOSPC, "the target is full", name)
        if faults.refused_suffix and name.endswith(faults.refused_suffix):
            raise OSError(errno.EFBIG, "the file is too large", name)
        if faults.random.random() < faults.late_write_probability:
            delay_seconds = faults.random.choice((0.0, faults.random.uniform(0.0, LATE_WRITE_SECONDS_MAX)))
            faults.clock.callLater(delay_seconds, files.setdefault, name, content.read())
            raise OSError(errno.ETIMEDOUT, "the request timed out", name)
        self._storage.write(name, content)

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        self._fail_randomly(name)
        return self._storage.read(name, offset)

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        self._fail_randomly(directory)
        return self._storage.names(directory, after, prefix)

    def delete(self, name: str) -> None:
        self._fail_randomly(name)
        self._storage.delete(name)
