"""What the kernel says about real sockets."""

import contextlib
import gc
import os
import resource
import socket
import sys

from twisted.internet import tcp
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.internet.testing import MemoryReactor, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.kernel import count_free_descriptors, count_undelivered_bytes


class SocketCase(SynchronousTestCase):
    def setUp(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.client = self.enterContext(socket.create_connection(listener.getsockname()))
            self.server = self.enterContext(listener.accept()[0])
        self.transport = tcp.Connection(self.server, Protocol(), MemoryReactor())


class UndeliveredBytesTests(SocketCase):
    def fill(self):
        sent = 0
        with contextlib.suppress(BlockingIOError):
            while True:
                sent += self.server.send(bytes(1 << 16))
        return sent

    def test_linux_counts_what_the_client_has_not_taken_and_other_systems_count_nothing(self):
        self.assertEqual(0, count_undelivered_bytes(self.transport))
        sent = self.fill()
        count = count_undelivered_bytes(self.transport)
        self.assertEqual(sys.platform == "linux", 0 < count <= sent)

    def test_transport_without_a_socket_has_none(self):
        self.assertEqual(0, count_undelivered_bytes(StringTransport()))


class FreeDescriptorTests(SocketCase):
    def open_until_none_is_left(self):
        """Lower the limit, and return the descriptors that fit below it."""
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.addCleanup(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(limits[0], self.server.fileno() + 50), limits[1]))
        gc.collect()  # A collection during the test could close the files of earlier tests.
        opened = []
        self.addCleanup(lambda: [os.close(descriptor) for descriptor in opened])
        with contextlib.suppress(OSError):
            while True:
                opened.append(os.dup(self.server.fileno()))
        return opened

    def test_free_descriptors_are_counted_wherever_their_numbers_lie(self):
        opened = self.open_until_none_is_left()
        self.assertEqual(0, count_free_descriptors(self.transport, 10))
        for free, position in enumerate((0, 5, -2, -1), start=1):
            os.close(opened.pop(position))
            self.assertEqual(free, count_free_descriptors(self.transport, 10))

    def test_counting_stops_at_enough(self):
        self.assertEqual(10, count_free_descriptors(self.transport, 10))

    def test_closed_transport_has_enough(self):
        """A port may still hold one whose protocol raised while it closed, and must continue to accept."""
        self.transport.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(10, count_free_descriptors(self.transport, 10))

    def test_transport_without_a_socket_has_enough(self):
        self.assertEqual(10, count_free_descriptors(StringTransport(), 10))
