"""systemd's ``sd_notify`` protocol, tested on a real Unix socket."""

import os
import select
import socket
import sys
import threading

from twisted.internet.task import Clock
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.threads import refuse_threads
from tests.unix_sockets import socket_path
from tests.wall_clock import suspend_event_timeouts
from twistedetcd.cli.daemon import start_progress
from twistedetcd.cli.daemon.notify import SEND_RETRY_DELAY_SECONDS, SystemdNotifier

PID = os.getpid()


class Manager:
    """
    A service manager's socket.

    Args:
        path: The socket's path; a leading @ selects an abstract address.
    """

    def __init__(self, path: str) -> None:
        self.path = path if path.startswith("@") else os.path.abspath(path)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.bind("\0" + path[1:] if path.startswith("@") else self.path)
        self.close = self._socket.close

    def wait(self) -> str:
        """Return the next message."""
        select.select([self._socket], [], [], 60)
        return self._socket.recv(4096).decode()

    def received(self) -> list[str]:
        """Return the messages received since the last call."""
        messages: list[str] = []
        while True:
            try:
                messages += self._socket.recv(4096).decode().split("\n")
            except BlockingIOError:
                return messages

    def received_states(self) -> list[str]:
        """Like `received`, without the timeout extensions, whose number depends on the machine's speed."""
        return [message for message in self.received() if not message.startswith("EXTEND_TIMEOUT_USEC=")]


class NotifyCase(SynchronousTestCase):
    """Managers and notifiers."""

    skip = None if sys.platform == "linux" else "needs Linux, the only system with systemd"

    def setUp(self) -> None:
        self.clock = Clock()

    def manager(self, path: str = "") -> Manager:
        """Create a listening service manager."""
        manager = Manager(path or socket_path(self))
        self.addCleanup(manager.close)
        return manager

    def notifier(self, pid: int = PID, **environment: str) -> SystemdNotifier:
        """Create and start a notifier."""
        notifier = SystemdNotifier(environment, pid)
        notifier.start(self.clock)
        return notifier


class NotifyTests(NotifyCase):
    """State notifications."""

    def test_notifications_reach_path_and_abstract_sockets(self) -> None:
        for path in ("", f"@twistedetcd/{PID}", f"@twisted@etcd {PID}", socket_path(self) + "é \udcff"):
            manager = self.manager(path)
            notifier = self.notifier(NOTIFY_SOCKET=manager.path)
            notifier.notify("READY=1")
            notifier.notify("STOPPING=1")
            self.assertEqual(["READY=1", "STOPPING=1"], manager.received(), path)

    def test_unreachable_notify_socket_warns_once_and_unset_one_is_silent(self) -> None:
        closed_manager = self.manager()
        closed_manager.close()
        for path, reason in (
            ("/nowhere/notify", "No such file or directory"),
            (closed_manager.path, "Connection refused"),
            (f"@twistedetcd/{PID}/nobody", "Connection refused"),
            ("/" + "x" * 200, "AF_UNIX path too long"),
            ("vsock:2:1234", "No such file or directory"),
        ):
            with captured_logs() as events:
                notifier = self.notifier(NOTIFY_SOCKET=path)
                notifier.notify("READY=1")
                notifier.notify("STOPPING=1")
            expected = f"cannot send READY=1 to the service manager at {path}: {reason}"
            self.assertEqual([expected], [formatEvent(event) for event in events])
        with captured_logs() as events:
            self.notifier().notify("READY=1")
            self.notifier(NOTIFY_SOCKET="").notify("READY=1")
        self.assertEqual([], list(events))

    def test_notifications_to_full_socket_are_retried_without_duplicates(self) -> None:
        manager = self.manager()
        notifier = self.notifier(NOTIFY_SOCKET=manager.path)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as other:
            sent = 0
            while True:
                try:
                    other.sendto(b"STATUS=", manager.path)
                except BlockingIOError:
                    break
                sent += 1
        for _ in range(3):
            notifier.notify("WATCHDOG=1")
            notifier.notify("READY=1")
            self.clock.advance(SEND_RETRY_DELAY_SECONDS)
        self.assertEqual(1, len(self.clock.getDelayedCalls()))
        self.assertEqual(sent, len(manager.received()))
        self.clock.advance(SEND_RETRY_DELAY_SECONDS)
        self.assertEqual(["WATCHDOG=1", "READY=1"], manager.received())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_progress_extends_the_timeout_without_the_reactor_until_the_start_ends(self) -> None:
        suspend_event_timeouts(self)
        self.patch(start_progress, "FIRST_INTERVAL_SECONDS", 0.001)
        self.patch(start_progress, "CPU_FRACTION_MIN", 0)
        manager = self.manager()
        notifier = self.notifier(NOTIFY_SOCKET=manager.path)
        threads = set(threading.enumerate())
        notifier.extend_start_timeout()
        self.assertEqual("EXTEND_TIMEOUT_USEC=90000000", manager.wait())
        [thread] = set(threading.enumerate()) - threads
        notifier.stop_extending_timeout()
        thread.join(60)
        self.assertFalse(thread.is_alive())

    def test_daemonized_process_sends_its_main_pid(self) -> None:
        manager = self.manager()
        self.notifier(pid=1, NOTIFY_SOCKET=manager.path)
        self.assertEqual([f"MAINPID={PID}"], manager.received())


class WatchdogTests(NotifyCase):
    """Watchdog pings are sent while the reactor runs."""

    def test_watchdog_ping_is_sent_twice_per_timeout_from_its_start_until_stopped(self) -> None:
        manager = self.manager()
        notifier = self.notifier(NOTIFY_SOCKET=manager.path, WATCHDOG_USEC="3000000", WATCHDOG_PID=str(PID))
        self.assertEqual([], self.clock.getDelayedCalls())
        self.assertEqual([], manager.received())
        notifier.start_watchdog()
        self.assertEqual(["WATCHDOG=1"], manager.received())
        self.clock.advance(1.4)
        self.assertEqual([], manager.received())
        self.clock.pump([0.1] * 31)
        self.assertEqual(["WATCHDOG=1"] * 3, manager.received())
        notifier.stop()
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_exempt_process_sends_keepalives_without_its_reactor_until_the_watchdog_restarts(self) -> None:
        manager = self.manager()
        suspend_event_timeouts(self)
        notifier = self.notifier(NOTIFY_SOCKET=manager.path, WATCHDOG_USEC="100000")
        threads = set(threading.enumerate())
        notifier.exempt_from_watchdog()
        self.assertEqual(["WATCHDOG=1"] * 2, [manager.wait(), manager.wait()])
        [thread] = set(threading.enumerate()) - threads
        notifier.start_watchdog()
        thread.join(60)
        self.assertEqual((False, 1), (thread.is_alive(), len(self.clock.getDelayedCalls())))

    def test_daemonized_process_takes_over_watchdog_pings_from_its_parent(self) -> None:
        manager = self.manager()
        self.notifier(
            pid=1, NOTIFY_SOCKET=manager.path, WATCHDOG_USEC="1000000", WATCHDOG_PID="1"
        ).start_watchdog()
        self.assertEqual([f"MAINPID={PID}", "WATCHDOG=1"], manager.received())

    def test_no_watchdog_ping_for_another_pid_or_invalid_timeout(self) -> None:
        manager = self.manager()
        for variables in (
            {},
            {"WATCHDOG_USEC": "1000000", "WATCHDOG_PID": "1"},
            {"WATCHDOG_USEC": "0"},
            {"WATCHDOG_USEC": ""},
            {"WATCHDOG_USEC": "-5"},
            {"WATCHDOG_USEC": "1s"},
            {"WATCHDOG_USEC": "²"},
        ):
            threads = set(threading.enumerate())
            notifier = self.notifier(NOTIFY_SOCKET=manager.path, **variables)
            notifier.start_watchdog()
            notifier.exempt_from_watchdog()
            self.assertLessEqual(set(threading.enumerate()), threads, variables)
            self.assertEqual(([], []), (manager.received(), self.clock.getDelayedCalls()), variables)


class RefusedThreadTests(NotifyCase):
    def setUp(self) -> None:
        super().setUp()
        self.systemd = self.manager()
        self.sender = SystemdNotifier({"NOTIFY_SOCKET": self.systemd.path, "WATCHDOG_USEC": "2000000"}, PID)
        self.sender.start(self.clock)
        refuse_threads(self)

    def test_reactor_sends_the_keepalives_of_an_exemption(self) -> None:
        self.sender.exempt_from_watchdog()
        self.clock.advance(1)
        self.assertEqual(["WATCHDOG=1"] * 2, self.systemd.received())

    def test_start_continues_with_a_warning_if_its_timeout_cannot_be_extended(self) -> None:
        with captured_logs() as events:
            self.sender.extend_start_timeout()
        self.assertIn("limit on threads", formatEvent(events[0]))
