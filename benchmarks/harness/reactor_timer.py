"""
``python -m benchmarks.harness.reactor_timer FLAGS``: run a member and time its reactor iterations.

An iteration is the time between two polls, during which no new I/O is served. Fsyncs are timed separately
because they depend on the disk. On SIGUSR2 the longest iteration and fsync since the previous signal are
written, in seconds, to the file named by the ``TURNS_FILE`` environment variable.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from threading import get_ident
from typing import Any

FILE_VARIABLE = "TURNS_FILE"
CPU_VARIABLE = "TURNS_CPU_TIME"
"""If not empty, iterations are measured in the reactor thread's CPU time, which suits a busy machine."""


class TimedPoller:
    """
    A poller wrapper that times reactor iterations. Create it in the reactor thread.

    Attributes:
        longest: The longest iteration in seconds, excluding fsync time.
        longest_sync: The longest fsync in the reactor thread, in seconds.
    """

    def __init__(self, poller: Any, seconds: Callable[[], float] = time.perf_counter) -> None:
        self._poller = poller
        self._seconds = seconds
        self._thread = get_ident()
        self._polled_at = seconds()
        self._synced = 0.0
        self.longest = self.longest_sync = 0.0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def poll(self, *arguments: Any) -> Any:
        """Record the duration of the iteration that just ended, then poll for events."""
        self.longest = max(self.longest, self._seconds() - self._polled_at - self._synced)
        self._synced = 0.0
        try:
            return self._poller.poll(*arguments)
        finally:
            self._polled_at = self._seconds()

    def timed_sync(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        """Wrap an fsync function to record how long it blocks the reactor thread."""

        def synced(descriptor: int) -> None:
            started = self._seconds()
            sync(descriptor)
            if get_ident() == self._thread:
                took = self._seconds() - started
                self._synced += took
                self.longest_sync = max(self.longest_sync, took)

        return synced


def install() -> None:
    """Start timing the iterations of the global reactor, which must be the epoll reactor."""
    from twisted.internet import reactor

    owner: Any = reactor
    system: Any = os
    seconds = time.thread_time if os.environ.get(CPU_VARIABLE) else time.perf_counter
    owner._poller = timed = TimedPoller(owner._poller, seconds)
    system.fdatasync = timed.timed_sync(system.fdatasync)
    path = os.environ[FILE_VARIABLE]

    def report(number: int, frame: object) -> None:
        with open(f"{path}.new", "w") as file:
            file.write(f"{timed.longest} {timed.longest_sync}")
        os.replace(f"{path}.new", path)
        timed.longest = timed.longest_sync = 0.0

    signal.signal(signal.SIGUSR2, report)


if __name__ == "__main__":
    from twisted.scripts.twistd import run

    install()
    sys.argv[1:1] = ["-n", "--pidfile=", "etcd"]
    run()
