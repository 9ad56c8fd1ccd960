"""The watchdog of a standalone member's reactor."""

import socket
import threading
from unittest import mock

from twisted.internet.interfaces import ITCPTransport
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.threads import refuse_threads
from tests.wall_clock import suspend_event_timeouts
from twistedetcd.cli.daemon import watchdog
from twistedetcd.cli.daemon.watchdog import ReactorWatchdog


@implementer(ITCPTransport)
class Connection:
    def __init__(self, case):
        self.socket, self.client = socket.socketpair()
        self.client.setblocking(False)
        case.addCleanup(self.socket.close)
        case.addCleanup(self.client.close)

    def getHandle(self):
        return self.socket

    def client_sees_eof(self):
        try:
            return self.client.recv(1) == b""
        except BlockingIOError:
            return False


class WatchdogTests(SynchronousTestCase):
    def setUp(self):
        self.reactor = MemoryReactorClock()
        self.connections = [Connection(self), Connection(self)]
        self.reactor.addReader(self.connections[0])
        self.reactor.addWriter(self.connections[1])
        self.reactor.addReader(object())  # a listening port
        self.watchdog = ReactorWatchdog(self.reactor, 10.0)
        self.watchdog.startService()

    def closed_states(self):
        return [connection.client_sees_eof() for connection in self.connections]

    def test_watchdog_starts_once_the_system_has_a_thread(self):
        refuse_threads(self)
        self.reactor.run()
        with mock.patch("threading.Thread.start") as start:
            self.reactor.pump([1, 1])
        start.assert_called_once()

    def test_watchdog_closes_connections_once_the_reactor_is_blocked_past_the_time_limit(self):
        for _ in range(9):
            self.watchdog.check_heartbeat()
        self.assertEqual([False, False], self.closed_states())
        self.watchdog.check_heartbeat()
        self.assertEqual([True, True], self.closed_states())

    def test_watchdog_closes_connections_after_the_wall_clock_is_set_back(self):
        suspend_event_timeouts(self)
        self.patch(watchdog, "HEARTBEAT_CHECK_SECONDS", 0.001)
        threads = set(threading.enumerate())
        self.reactor.run()
        [thread] = set(threading.enumerate()) - threads
        self.addCleanup(thread.join)
        self.addCleanup(self.watchdog.stopService)
        client = self.connections[0].client
        client.settimeout(60)
        self.assertEqual(b"", client.recv(1))

    def test_short_reactor_stalls_do_not_accumulate(self):
        for _ in range(3):
            for _ in range(9):
                self.watchdog.check_heartbeat()
            self.reactor.advance(1.0)
        self.assertEqual([False, False], self.closed_states())

    def test_stopping_the_watchdog_leaves_no_delayed_call(self):
        self.watchdog.stopService()
        self.assertEqual([], self.reactor.getDelayedCalls())
