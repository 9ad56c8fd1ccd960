"""What the kernel says about real sockets."""

import contextlib
import socket
import sys

from twisted.internet import tcp
from twisted.internet.protocol import Protocol
from twisted.internet.testing import MemoryReactor, StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.kernel import count_undelivered_bytes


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
