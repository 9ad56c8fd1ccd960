"""
Service status notifications for systemd; see sd_notify(3) and sd_watchdog_enabled(3).

systemd waits for READY=1 from a ``Type=notify`` unit, and restarts a ``WatchdogSec=`` unit that stops sending
keepalives.  The first keepalive starts systemd's timer, in any state of the unit, so none is sent before
systemd regards the service as started, or after STOPPING=1.
"""

import os
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from threading import Event, Thread

from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall

from twistedetcd.cli.daemon.start_progress import monitor_progress
from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import ThreadRefusedError, start_thread

START_EXTENSION_SECONDS = 90  # systemd's default timeout; it must cover the fsync of a whole store
SEND_RETRY_DELAY_SECONDS = 0.5  # delay before retrying when the notification socket is full


class SystemdNotifier:
    """
    Sends sd_notify messages to the service manager.  Never blocks or raises.

    Args:
        environment: The environment variables; NOTIFY_SOCKET, WATCHDOG_USEC and WATCHDOG_PID are read.
        process_id: The PID that the manager started, which differs from the current one after daemonizing.

    Attributes:
        watchdog_seconds: The watchdog timeout; 0 if the watchdog is disabled.
    """

    _log = Logger()

    def __init__(self, environment: Mapping[str, str], process_id: int) -> None:
        self._socket_path = environment.get("NOTIFY_SOCKET", "")
        self._main_process_id = process_id
        self.watchdog_seconds = 0.0
        if environment.get("WATCHDOG_PID", str(process_id)) == str(process_id):
            microseconds = environment.get("WATCHDOG_USEC", "")
            if microseconds.isascii() and microseconds.isdigit():
                self.watchdog_seconds = int(microseconds) / 1_000_000
        self._unsent_notifications: dict[str, None] = {}
        """Notifications that have not been sent yet, in order."""
        self._watchdog_ping_loop: LoopingCall | None = None
        self._end_of_exemption = Event()
        self._end_of_start = Event()
        self._send_retry_timer: IDelayedCall | None = None
        self._has_logged_send_failure = False

    def start(self, clock: IReactorTime) -> None:
        """Report the main PID if it has changed."""
        self._clock = clock
        if os.getpid() != self._main_process_id:
            self.notify(f"MAINPID={os.getpid()}")

    def extend_start_timeout(self) -> None:
        """Ask for more time whenever the process has made progress, until `stop_extending_timeout`."""
        if self._socket_path:
            arguments = self._send_extension, self._sleep_and_check_end_of_start
            try:
                start_thread(
                    Thread(target=monitor_progress, args=arguments, name="start progress", daemon=True)
                )
            except ThreadRefusedError as error:
                self._log.warn("cannot extend systemd's start timeout: {reason}", reason=error.strerror)

    def _sleep_and_check_end_of_start(self, seconds: float) -> bool:
        time.sleep(seconds)  # `Event.wait` may follow the wall clock; see `twistedetcd.util.stop_flag`.
        return self._end_of_start.is_set()

    def _send_extension(self) -> None:
        with suppress(OSError):  # The next one may succeed, and `notify` reports a persistent failure.
            self._send(f"EXTEND_TIMEOUT_USEC={START_EXTENSION_SECONDS * 1_000_000}")

    def stop_extending_timeout(self) -> None:
        """Stop asking for more time, which after the start would extend the unit's other timeouts."""
        self._end_of_start.set()

    def start_watchdog(self) -> None:
        """Send keepalives from the reactor, so that they end if it hangs."""
        self.stop_watchdog()
        if self._socket_path and self.watchdog_seconds:
            self._watchdog_ping_loop = LoopingCall(self.notify, "WATCHDOG=1")
            self._watchdog_ping_loop.clock = self._clock
            self._watchdog_ping_loop.start(self.watchdog_seconds / 2)

    def exempt_from_watchdog(self) -> None:
        """Send keepalives from a thread until the next `start_watchdog` or `stop_watchdog`."""
        self.stop_watchdog()
        if self._socket_path and self.watchdog_seconds:
            self._end_of_exemption = end = Event()
            thread = Thread(target=self._send_keepalives_until, args=(end,), name="keepalives", daemon=True)
            try:
                start_thread(thread)
            except ThreadRefusedError as error:
                self._log.warn("systemd's watchdog may end a slow start: {reason}", reason=error.strerror)
                self.start_watchdog()

    def _send_keepalives_until(self, end: Event) -> None:
        while not end.is_set():
            with suppress(OSError):  # The next one may succeed, and `notify` reports a lasting failure.
                self._send("WATCHDOG=1")
            time.sleep(self.watchdog_seconds / 4)  # `Event.wait` may follow the wall clock.

    def stop_watchdog(self) -> None:
        """Stop sending keepalives."""
        self._end_of_exemption.set()
        if self._watchdog_ping_loop is not None:
            self._watchdog_ping_loop.stop()
            self._watchdog_ping_loop = None

    def stop(self) -> None:
        """Stop sending keepalives and cancel any pending retry."""
        self.stop_watchdog()
        if self._send_retry_timer is not None:
            self._send_retry_timer.cancel()
            self._send_retry_timer = None

    def notify(self, state: str) -> None:
        """
        Send a status notification to the service manager, if there is one.

        Args:
            state: An assignment such as ``READY=1``.
        """
        if self._socket_path:
            self._unsent_notifications[state] = None
            if self._send_retry_timer is None:
                self._send_pending_notifications()

    def _send(self, message: str) -> None:
        # A leading @ stands for the NUL byte of an abstract socket address.
        address = os.fsencode(self._socket_path)
        address = b"\0" + address[1:] if address.startswith(b"@") else address
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.setblocking(False)
            manager.sendto(message.encode(), address)

    def _send_pending_notifications(self) -> None:
        self._send_retry_timer = None
        try:
            self._send("\n".join(self._unsent_notifications))
        except BlockingIOError:
            self._send_retry_timer = self._clock.callLater(
                SEND_RETRY_DELAY_SECONDS, self._send_pending_notifications
            )
            return
        except OSError as error:
            if not self._has_logged_send_failure:
                self._has_logged_send_failure = True
                self._log.warn(
                    "cannot send {states} to the service manager at {path}: {reason}",
                    path=self._socket_path,
                    states=", ".join(self._unsent_notifications),
                    reason=error.strerror or str(error),
                )
        self._unsent_notifications.clear()
