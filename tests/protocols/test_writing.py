"""Direct socket writes that do not wait for the reactor."""

from errno import EWOULDBLOCK
from itertools import product
from typing import Any

from twisted.internet.protocol import Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.writing import (
    close_underlying_socket,
    flush_tcp_buffer,
    write_and_flush,
    write_now,
)


class FakeSocketTransport:
    """A fake transport and socket with limited buffer space and a limit per ``send``."""

    producerPaused = False

    def __init__(self, free_bytes: int, send_bytes_max: int) -> None:
        self.free_bytes, self.send_bytes_max = free_bytes, send_bytes_max
        self.sent, self.held = b"", b""

    def getHandle(self) -> FakeSocketTransport:
        return self

    def send(self, data: bytes | memoryview) -> int:
        if self.free_bytes < 0:
            raise ConnectionResetError("lost")
        if not self.free_bytes:
            raise BlockingIOError("full")
        count = min(self.free_bytes, self.send_bytes_max, len(data))
        self.sent += bytes(data[:count])
        self.free_bytes -= count
        return count

    def write(self, data: bytes) -> None:
        self.held += data


class WriteNowTests(SynchronousTestCase):
    """``write_now`` sends as much as the socket accepts, in as many calls as it takes."""

    def test_write_now_sends_everything_that_fits_the_socket_buffer(self) -> None:
        transport = FakeSocketTransport(100, 3)
        self.assertEqual(0, write_now(transport, b"0123456789"))
        self.assertEqual(
            (b"0123456789", b"", False), (transport.sent, transport.held, transport.producerPaused)
        )

    def test_write_now_buffers_the_remainder_and_pauses_the_producer(self) -> None:
        for free_bytes in (0, 4, 9):
            transport = FakeSocketTransport(free_bytes, 3)
            self.assertEqual(10 - free_bytes, write_now(transport, b"0123456789"))
            self.assertEqual(
                (free_bytes, b"0123456789"), (len(transport.sent), transport.sent + transport.held)
            )
            self.assertTrue(transport.producerPaused)

    def test_write_now_leaves_a_socket_error_to_the_transport(self) -> None:
        transport = FakeSocketTransport(-1, 3)
        self.assertEqual(3, write_now(transport, b"abc"))
        self.assertEqual(b"abc", transport.held)


class Socket:
    """A fake socket for a TCP connection."""

    def __init__(self) -> None:
        self.sent = b""
        self.room = 0

    def setblocking(self, blocks: bool) -> None:
        pass

    def fileno(self) -> int:
        return -1

    def send(self, data: bytes) -> int:
        taken = bytes(data[: self.room])
        if not taken:
            raise OSError(EWOULDBLOCK, "there is no room")
        self.sent += taken
        self.room -= len(taken)
        return len(taken)


class Wrapper:
    """A transport that wraps another one, as TLS does."""

    disconnecting = False

    def __init__(self, transport: Any) -> None:
        self.transport = transport


class SocketTests(SynchronousTestCase):
    """Flushing and closing the socket underlying a transport, without the reactor."""

    def setUp(self) -> None:
        self.socket = Socket()
        protocol = Protocol()
        self.patch(protocol, "dataReceived", self.take)
        self.connection = Connection(self.socket, protocol, MemoryReactorClock())
        self.connection.connected = True

    def take(self, data: bytes) -> None:
        self.received += data

    def test_send_now_reports_whether_the_transport_buffer_was_emptied(self) -> None:
        self.connection.write(b"0123456789")
        for room, drained in ((0, False), (4, False), (9, True)):
            self.socket.room = room
            self.assertEqual(drained, flush_tcp_buffer(self.connection))
        self.assertEqual(b"0123456789", self.socket.sent)
        self.assertFalse(flush_tcp_buffer(StringTransport()))

    def test_write_and_flush_equals_a_write_and_a_flush_but_registers_only_unsent_data(self) -> None:
        def observe(method: Any, size: int, room: int, backlog: bytes, closes: bool) -> tuple[Any, ...]:
            socket, reactor, producer = Socket(), MemoryReactorClock(), StringTransport()
            connection = Connection(socket, Protocol(), reactor)
            connection.connected, socket.room = True, room
            connection.registerProducer(producer, True)
            connection.write(backlog)
            registrations: list[object] = []
            add_writer = reactor.addWriter
            self.patch(reactor, "addWriter", lambda one: (registrations.append(one), add_writer(one)))

            def write() -> None:
                connection.write(b"x" * size)
                if closes:
                    connection.loseConnection()

            is_sent = method(connection, write)
            state = is_sent, socket.sent, bool(reactor.getWriters()), producer.producerState
            connection.write(b"later")
            self.assertEqual([connection], reactor.getWriters())
            return state, len(registrations) - 1

        def plain(connection: Connection, write: Any) -> bool:
            write()
            return flush_tcp_buffer(connection)

        sizes = (0, 1, Connection.bufferSize, Connection.bufferSize + 1, Connection.SEND_LIMIT + 1)
        for case in product(sizes, (0, 1, 1 << 20), (b"", b"backlog"), (False, True)):
            state, registrations = observe(write_and_flush, *case)
            self.assertEqual(observe(plain, *case)[0], state, case)
            if state[0] and not case[2]:
                self.assertEqual(0, registrations, case)

    def test_socket_is_closed_only_when_disconnecting_and_drained(self) -> None:
        secure = Wrapper(self.connection)
        self.connection.write(b"goodbye")
        for is_closed, room, closes in (
            (False, 0, False),
            (True, 0, False),
            (False, 7, False),
            (True, 7, True),
        ):
            secure.disconnecting, self.socket.room = is_closed, room
            if room:
                flush_tcp_buffer(self.connection)
            close_underlying_socket(secure)
            self.assertEqual(closes, bool(self.connection.disconnecting))
        close_underlying_socket(StringTransport())
