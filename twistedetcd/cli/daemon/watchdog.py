"""
Disconnects the clients of a standalone member whose reactor is blocked.

With a fast disk, the WAL is synced in the reactor's thread. If that disk then stalls, no code of the member
runs, and its watches would stay open and silent. Exiting would not help: a process keeps its sockets until
the thread that waits for the disk returns. So another thread shuts the connections down, and the member
resumes if the disk does.
"""

import socket
import time
from contextlib import suppress
from threading import Event, Thread
from typing import Any

from twisted.application.service import Service
from twisted.internet.interfaces import ITCPTransport

from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import start_thread
from twistedetcd.util.thread_retry import start_or_retry
from twistedetcd.util.timer import Timer

HEARTBEAT_CHECK_SECONDS = 1.0


class ReactorWatchdog(Service):
    """
    Shuts down all of a reactor's connections when it has been blocked for ``limit_seconds``.

    It counts its own checks instead of reading a clock, so that a process that was paused is not affected.
    """

    _log = Logger()

    def __init__(self, reactor: Any, limit_seconds: float) -> None:
        self._reactor = reactor
        self._missed_heartbeats_max = round(limit_seconds / HEARTBEAT_CHECK_SECONDS)
        self._missed_heartbeat_count = 0
        self._heartbeat_timer = Timer(reactor)
        self._thread_retry_timer = Timer(reactor)
        self._stop_event = Event()

    def startService(self) -> None:
        super().startService()
        self._stop_event = Event()
        self._record_reactor_heartbeat()
        # Startup may block for long, and has no clients yet.
        self._reactor.callWhenRunning(start_or_retry, self._thread_retry_timer, self._start_thread)

    def _start_thread(self) -> None:
        thread = Thread(
            target=self._monitor_heartbeat_until_stopped,
            args=(self._stop_event,),
            name="twistedetcd watchdog",
            daemon=True,
        )
        start_thread(thread)

    def stopService(self) -> None:
        super().stopService()
        self._stop_event.set()
        self._heartbeat_timer.stop()
        self._thread_retry_timer.stop()

    def _record_reactor_heartbeat(self) -> None:
        self._missed_heartbeat_count = 0
        self._heartbeat_timer.start_aligned(HEARTBEAT_CHECK_SECONDS / 2, self._record_reactor_heartbeat)

    def _monitor_heartbeat_until_stopped(self, stopped: Event) -> None:
        while True:
            time.sleep(HEARTBEAT_CHECK_SECONDS)  # `Event.wait` may follow the wall clock.
            if stopped.is_set():
                return
            self.check_heartbeat()

    def check_heartbeat(self) -> None:
        """Count one interval, and disconnect once if the reactor has missed too many. Runs in any thread."""
        self._missed_heartbeat_count += 1
        if self._missed_heartbeat_count != self._missed_heartbeats_max:
            return
        selectables = {*self._reactor.getReaders(), *self._reactor.getWriters()}
        connections: list[Any] = [each for each in selectables if ITCPTransport.providedBy(each)]
        for connection in connections:
            # The peer may have closed it, or the reactor, if it has just resumed.
            with suppress(OSError, AttributeError):
                connection.getHandle().shutdown(socket.SHUT_RDWR)
        self._log.error(
            "the member has been blocked for {seconds} s, probably by a stalled disk; "
            "closed {count} connections so that clients use another member",
            seconds=round(self._missed_heartbeats_max * HEARTBEAT_CHECK_SECONDS),
            count=len(connections),
        )
