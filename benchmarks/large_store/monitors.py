"""Background threads that observe a step: a sampler of disk and memory use, and clients that write."""

import os
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from threading import Event

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.harness.servers import SERVER_ERRORS

SAMPLE_SECONDS = 0.1
WRITERS = 8


def disk_bytes(directory: Path, pids: Iterable[int]) -> int:
    """Return the space allocated under a directory, including deleted files that the processes hold open."""
    paths = [os.path.join(parent, name) for parent, _, names in os.walk(directory) for name in names]
    # Files, descriptors and processes can disappear at any moment, and then use no space.
    for pid in pids:
        with suppress(OSError):
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):
                    if descriptor.readlink().is_relative_to(directory):
                        paths.append(str(descriptor))
    blocks_by_inode = {}
    for path in paths:
        with suppress(OSError):
            status = os.stat(path)
            blocks_by_inode[status.st_ino] = status.st_blocks
    return 512 * sum(blocks_by_inode.values())


@contextmanager
def _in_threads(*functions: Callable[[Event], None]) -> Iterator[None]:
    """Run functions, which must return once their event is set, during a block; raise their exceptions."""
    stop = Event()
    with ThreadPoolExecutor(len(functions)) as threads:
        futures = [threads.submit(function, stop) for function in functions]
        try:
            yield
        finally:
            stop.set()
    for future in futures:
        future.result()


@dataclass
class Peak:
    """The first and the highest sample of a quantity."""

    first: float
    highest: float


@contextmanager
def sampling(measure: Callable[[], float]) -> Iterator[Peak]:
    """Sample a quantity before, during and after a block."""
    first = measure()
    peak = Peak(first, first)

    def sample(stop: Event) -> None:
        while not stop.wait(SAMPLE_SECONDS):
            peak.highest = max(peak.highest, measure())

    with _in_threads(sample):
        yield peak
    peak.highest = max(peak.highest, measure())


@dataclass
class Writes:
    """The latency of every attempted put, and the error of each one that failed."""

    seconds: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


@contextmanager
def writing(
    port: int, value: bytes, puts_per_second: float, may_write: Callable[[], bool]
) -> Iterator[Writes]:
    """Put at up to the given rate during a block, from `WRITERS` sequential clients."""
    writes, interval = Writes(), WRITERS / puts_per_second

    def write(number: int, stop: Event) -> None:
        request = messages.put(b"writer/%d" % number, value)
        started = time.monotonic() - interval * (1 - number / WRITERS)
        # The first client always makes a put, so that even the shortest step has a latency.
        is_due = number == 0
        while is_due or not stop.is_set():
            try:
                with closing(Client(port)) as client:
                    while is_due or not stop.wait(started + interval - time.monotonic()):
                        started, is_due = time.monotonic(), False
                        if may_write():
                            client.call(messages.PUT, request)
                            writes.seconds.append(time.monotonic() - started)
            except SERVER_ERRORS as error:
                writes.seconds.append(time.monotonic() - started)
                writes.errors.append(str(error))
                stop.wait(interval)
                started, is_due = time.monotonic(), False

    with _in_threads(*(partial(write, number) for number in range(WRITERS))):
        yield writes
