"""What a service manager hears, on a socket as systemd has one."""

from __future__ import annotations

import os
import socket

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.notify import RETRY_SECONDS, Notifier

PID = os.getpid()


class Manager:
    """
    A service manager's socket.

    Args:
        path: Where it listens; with an @ before it, at an abstract address.
    """

    def __init__(self, path: str) -> None:
        self.path = path if path.startswith("@") else os.path.abspath(path)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.bind("\0" + path[1:] if path.startswith("@") else self.path)
        self.close = self._socket.close

    def heard(self) -> list[str]:
        """What came since it was asked last."""
        found: list[str] = []
        while True:
            try:
                found += self._socket.recv(4096).decode().split("\n")
            except BlockingIOError:
                return found


class NotifyCase(SynchronousTestCase):
    """Managers and notifiers."""

    def setUp(self) -> None:
        self.clock = Clock()

    def manager(self, path: str = "") -> Manager:
        """One that listens."""
        manager = Manager(path or self.mktemp())
        self.addCleanup(manager.close)
        return manager

    def notifier(self, pid: int = PID, **environment: str) -> Notifier:
        """One that has begun."""
        notifier = Notifier(environment, pid)
        notifier.begin(self.clock)
        return notifier


class NotifyTests(NotifyCase):
    """A manager that listens is told; one that does not does no harm."""

    def test_told(self) -> None:
        """It hears what it is told, at a path or an abstract address, whatever is in that."""
        for path in ("", f"@twistedetcd/{PID}", f"@twisted@etcd {PID}", self.mktemp() + "é \udcff"):
            manager = self.manager(path)
            notifier = self.notifier(NOTIFY_SOCKET=manager.path)
            notifier.tell("READY=1")
            notifier.tell("STOPPING=1")
            self.assertEqual(["READY=1", "STOPPING=1"], manager.heard(), path)

    def test_nobody_there(self) -> None:
        """No socket, one that nobody reads, none at all, a path that is too long: one warning, no harm."""
        gone = self.manager()
        gone.close()
        for path, reason in (
            ("/nowhere/notify", "No such file or directory"),
            (gone.path, "Connection refused"),
            (f"@twistedetcd/{PID}/nobody", "Connection refused"),
            ("/" + "x" * 200, "AF_UNIX path too long"),
            ("vsock:2:1234", "No such file or directory"),
        ):
            with capturedLogs() as events:
                notifier = self.notifier(NOTIFY_SOCKET=path)
                notifier.tell("READY=1")
                notifier.tell("STOPPING=1")
            expected = f"cannot send READY=1 to the service manager at {path}: {reason}"
            self.assertEqual([expected], [formatEvent(event) for event in events])
        with capturedLogs() as events:
            self.notifier().tell("READY=1")
            self.notifier(NOTIFY_SOCKET="").tell("READY=1")
        self.assertEqual([], list(events))

    def test_busy(self) -> None:
        """One whose queue is full is not waited for; it is told later, each thing once."""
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
            notifier.tell("WATCHDOG=1")
            notifier.tell("READY=1")
            self.clock.advance(RETRY_SECONDS)
        self.assertEqual(1, len(self.clock.getDelayedCalls()))
        self.assertEqual(sent, len(manager.heard()))
        self.clock.advance(RETRY_SECONDS)
        self.assertEqual(["WATCHDOG=1", "READY=1"], manager.heard())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_daemon(self) -> None:
        """A service that runs in the background says which process it is, for the manager knows another."""
        manager = self.manager()
        self.notifier(pid=1, NOTIFY_SOCKET=manager.path)
        self.assertEqual([f"MAINPID={PID}"], manager.heard())


class WatchdogTests(NotifyCase):
    """A manager that wants to hear regularly does, while the reactor turns."""

    def test_interval(self) -> None:
        """Twice in the time that it waits, from the beginning to the end."""
        manager = self.manager()
        notifier = self.notifier(NOTIFY_SOCKET=manager.path, WATCHDOG_USEC="3000000", WATCHDOG_PID=str(PID))
        self.assertEqual(["WATCHDOG=1"], manager.heard())
        self.clock.advance(1.4)
        self.assertEqual([], manager.heard())
        self.clock.pump([0.1] * 31)
        self.assertEqual(["WATCHDOG=1"] * 3, manager.heard())
        notifier.end()
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_daemon_is_watched(self) -> None:
        """The variable names the process that was started; the one in the background takes its place."""
        manager = self.manager()
        self.notifier(pid=1, NOTIFY_SOCKET=manager.path, WATCHDOG_USEC="1000000", WATCHDOG_PID="1")
        self.assertEqual([f"MAINPID={PID}", "WATCHDOG=1"], manager.heard())

    def test_not_watched(self) -> None:
        """Nothing is sent if another process is meant, or the time is none."""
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
            self.notifier(NOTIFY_SOCKET=manager.path, **variables)
            self.assertEqual(([], []), (manager.heard(), self.clock.getDelayedCalls()), variables)
