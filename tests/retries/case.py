"""Measures what a loop accumulates while it keeps failing."""

import gc
import threading
import tracemalloc
from collections import Counter
from random import Random

from twisted.logger import LogLevel, globalLogPublisher

from tests.descriptors import open_descriptors
from tests.garbage import stop_collector, take_cycles
from twistedetcd.testing import simulated_files

WORK = Random(0).randbytes(200_000)
"""What a row uploads, sends or copies.  It cannot be compressed."""
WARM_UP_ATTEMPTS = 12
"""By then, every backoff has reached its maximum, and caches are filled."""
ATTEMPTS = 40
GROWTH_BYTES_MAX = len(WORK) // 2
"""For all attempts together, so not one of them may leave a copy of its work."""
COUNT_GROWTH_MAX = ATTEMPTS // 4
"""Counts vary with the work in flight, but by much less than one for each attempt."""
LOG_INTERVAL_SECONDS = 60
SETTLING_STEPS = 6
"""An attempt in flight may hold its work, so the lowest of several measurements counts."""
STEPS_MAX = 10_000


def _measure_heap(tracemalloc):
    """Return the bytes that are held or left as garbage, without the content of simulated disks."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()  # This only empties the interpreter's free lists, which would count as growth.
    gc.set_debug(0)
    gc.garbage.clear()
    statistics = tracemalloc.take_snapshot().statistics("filename")
    return sum(one.size for one in statistics if one.traceback[0].filename != simulated_files.__file__)


class RetryMixin:
    """
    The check that all rows share.  The test case has a fake ``clock``.

    Attributes:
        attempts: The row increases this at each attempt of its loop.
        attempts_per_minute_max: The highest rate once every backoff has reached its maximum.
        measured_attempts: How many attempts to measure.  It must be well above `COUNT_GROWTH_MAX`.
    """

    attempts = 0
    measured_attempts = ATTEMPTS
    attempts_per_minute_max = 130  # two a second, with jitter

    def count_calls(self, owner, name):
        """Count each call of a function as an attempt.  Unlike a mock, this keeps no arguments."""
        function = getattr(owner, name)

        def counting(*arguments, **options):
            self.attempts += 1
            return function(*arguments, **options)

        self.patch(owner, name, counting)

    def fail_calls(self, owner, name, create_error):
        """Make each call of a function a failed attempt, until ``restore()`` is called on the result."""

        def failing(*arguments, **options):
            self.attempts += 1
            raise create_error()

        return self.patch(owner, name, failing)

    def advance(self, seconds):
        self.clock.advance(seconds)

    def count_fake_resources(self):
        """Return the numbers of files, connections and the like that the operating system does not see."""
        return {}

    def assert_bounded(self, library_bytes_per_attempt=0):
        """
        Let the loop fail many times with the collector off, and assert that it backs off and keeps nothing.

        Args:
            library_bytes_per_attempt: The garbage that a library leaves.  By default, no cycle is allowed,
                because tracemalloc does not see the memory that protobuf and OpenSSL would keep in it.
        """
        stop_collector(self)
        lines = Counter()

        def count_line(event):
            if event["log_level"] is not LogLevel.debug:
                lines[event["log_format"]] += 1

        self._run_attempts(WARM_UP_ATTEMPTS)
        globalLogPublisher.addObserver(count_line)
        self.addCleanup(globalLogPublisher.removeObserver, count_line)
        tracemalloc.start()
        try:
            self._run_attempts(2)  # What each attempt replaces is then in both measurements.
            gc.collect()
            lines.clear()
            began_at, resources = self.clock.seconds(), self._count_resources()
            bytes_before = _measure_heap(tracemalloc)
            attempts_before = self.attempts
            self._run_attempts(self.measured_attempts)
            per_minute = 60 * (self.attempts - attempts_before) / (self.clock.seconds() - began_at)
            bytes_after = _measure_heap(tracemalloc)
            for _ in range(SETTLING_STEPS):
                self.advance(1)
                bytes_after = min(bytes_after, _measure_heap(tracemalloc))
        finally:
            tracemalloc.stop()

        growth = self._count_resources() - resources
        problems = [f"{count} more {name}" for name, count in growth.items() if count > COUNT_GROWTH_MAX]
        growth_bytes = bytes_after - bytes_before
        if growth_bytes > GROWTH_BYTES_MAX + self.measured_attempts * library_bytes_per_attempt:
            problems.append(f"{growth_bytes // self.measured_attempts} more bytes after each attempt")
        if per_minute > self.attempts_per_minute_max:
            problems.append(f"{per_minute:.0f} attempts per minute")
        if not library_bytes_per_attempt:
            problems += [f"garbage: {cycle}" for cycle in take_cycles()]
        lines_max = 3 + (self.clock.seconds() - began_at) / LOG_INTERVAL_SECONDS  # one for each member
        problems += [f"{count} log lines: {text}" for text, count in lines.items() if count > lines_max]
        if problems:
            self.fail("\n".join(["the loop accumulates:", *problems]))

    def _run_attempts(self, count):
        goal = self.attempts + count
        for _ in range(STEPS_MAX):
            self.advance(1)
            if self.attempts >= goal:
                return
        self.fail(f"the loop has stopped after {self.attempts} attempts")

    def _count_resources(self):
        return Counter(
            descriptors=len(open_descriptors()),
            threads=threading.active_count(),
            timers=len(self.clock.getDelayedCalls()),
            **self.count_fake_resources(),
        )
