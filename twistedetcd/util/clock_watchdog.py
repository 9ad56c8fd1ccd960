"""
The thread that looks for timers which a reactor has missed.  All clients and members of a process share it.

The thread waits on a socket, whose timeout follows the monotonic clock.  The timeouts of `threading` follow
the wall clock if Python was built for a glibc before 2.30, as conda-forge's is.
"""

import os
import socket  # not the names of these two, which gevent and eventlet may replace later
import sys
import threading
from collections.abc import Callable
from functools import partial

from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import ThreadRefusedError, start_thread

type Check = Callable[[], None]


class _CheckThread:
    """A thread that runs checks until the last one is removed.  It accepts none after that."""

    _log = Logger()

    def __init__(self, check: Check, interval_seconds: float) -> None:
        self._owner_pid = os.getpid()
        self._checks = {check}
        self._failed_checks: set[Check] = set()
        self._lock = threading.RLock()  # A finalizer may use a client in a thread that holds this lock.
        self._stop_reader, self._stop_writer = socket.socketpair()
        self._stop_reader.settimeout(interval_seconds)
        self._thread = threading.Thread(target=self._run, name="twistedetcd clock", daemon=True)
        try:
            start_thread(self._thread)
        except ThreadRefusedError:
            self._close_sockets()
            raise

    def add(self, check: Check) -> bool:
        """Add a check, or return false if the thread has stopped or belongs to the parent process."""
        if os.getpid() != self._owner_pid:
            return False
        with self._lock:
            if self._checks:
                self._checks.add(check)
            return bool(self._checks)

    def remove(self, check: Check) -> None:
        """Remove a check, and wait for the end of the thread if no other check is left.  Idempotent."""
        if os.getpid() != self._owner_pid or sys.is_finalizing():
            return
        with self._lock:
            is_last = self._checks == {check}
            self._checks.discard(check)
            self._failed_checks.discard(check)
        if is_last:
            self._stop_writer.shutdown(socket.SHUT_WR)  # A forked child would keep a closed socket open.
            self._thread.join()
            self._close_sockets()

    def _close_sockets(self) -> None:
        self._stop_reader.close()
        self._stop_writer.close()

    def _run(self) -> None:
        while not self._wait_for_stop():
            self._run_checks()

    def _wait_for_stop(self) -> bool:
        try:
            is_stopped = not self._stop_reader.recv(1)
        except TimeoutError:
            is_stopped = False
        if os.getpid() != self._owner_pid:  # Under gevent, this thread survives a fork.
            threading.Event().wait()
        return is_stopped

    def _run_checks(self) -> None:
        for check in self._checks.copy() - self._failed_checks:
            try:
                check()
            except Exception:  # For example, an application has closed the event loop of one reactor.
                self._failed_checks.add(check)
                self._log.failure("cannot check a reactor for missed timers")


class ClockWatchdog:
    """Runs checks at an interval, in one thread that exists only while there are checks."""

    def __init__(self, interval_seconds: float) -> None:
        self._interval_seconds = interval_seconds
        # Two callers may replace this at the same time.  That is harmless, because each stops its own.
        self._thread: _CheckThread | None = None

    def add(self, check: Check) -> Callable[[], None]:
        """
        Add a check, and return an idempotent function that removes it.

        Raises:
            OSError: The system has no thread or file descriptor left.
        """
        if sys.is_finalizing():  # The start of a thread would never return.
            return lambda: None
        thread = self._thread
        if thread is None or not thread.add(check):
            thread = self._thread = _CheckThread(check, self._interval_seconds)
        return partial(thread.remove, check)
