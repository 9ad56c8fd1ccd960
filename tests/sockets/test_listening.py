"""Which interfaces the host of a listen URL binds."""

import errno
import os
import socket
import stat
from typing import Any
from unittest import mock

from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred, DeferredList, inlineCallbacks, maybeDeferred
from twisted.internet.endpoints import HostnameEndpoint, UNIXClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from tests.unix_sockets import socket_path
from twistedetcd.config import Address
from twistedetcd.errors import MemberError
from twistedetcd.sockets.listening import listen

reactor: Any = global_reactor


class AddressReporter(Protocol):
    """Sends a client its own address."""

    def connectionMade(self) -> None:
        assert self.transport is not None
        self.transport.write(getattr(self.transport.getPeer(), "host", "by a file").encode())
        self.transport.loseConnection()


class ListeningTests(TestCase):
    """Real sockets on free loopback ports."""

    def setUp(self) -> None:
        self.ports: list[Any] = []
        self.factory = Factory.forProtocol(AddressReporter)
        self.factory.noisy = False

    def tearDown(self) -> Any:
        return DeferredList([maybeDeferred(port.stopListening) for port in self.ports])

    def listen(self, *addresses: tuple[str, int]) -> list[tuple[str, int]]:
        opened = listen(reactor, [Address(*one, False) for one in addresses], self.factory, None, 10)
        self.ports += opened
        return [(port.getHost().host, port.getHost().port) for port in opened]

    @inlineCallbacks
    def test_unix_listener_replaces_a_stale_socket_but_no_other_file(self) -> Any:
        path = socket_path(self)
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(path)
        [port] = self.ports = listen(reactor, [Address(path, 0, False)], self.factory, None, 10)
        self.assertEqual(0o755, stat.S_IMODE(os.stat(path).st_mode))
        received = yield self._read_all(UNIXClientEndpoint(reactor, path))
        self.assertEqual(b"by a file", received)
        self.assertRaises(MemberError, listen, reactor, [Address(path, 0, False)], self.factory, None, 10)
        yield port.stopListening()
        self.ports = []
        self.assertFalse(os.path.exists(path))
        with open(path, "w") as file:
            file.write("mine")
        self.assertIn(path, self.listen_error((path, 0)))
        with open(path) as file:
            self.assertEqual("mine", file.read())

    def listen_error(self, *addresses: tuple[str, int]) -> str:
        return str(self.assertRaises(MemberError, self.listen, *addresses))

    def free_port(self) -> int:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            number: int = taken.getsockname()[1]
            return number

    @inlineCallbacks
    def test_ipv4_or_ipv6_wildcard_address_listens_on_both_ip_families(self) -> Any:
        """IPv4 clients do not get IPv4-mapped addresses."""
        for host in ("0.0.0.0", "::"):
            [(_, port), (_, other)] = self.listen((host, 0))
            self.assertEqual(port, other)
            for client in ("127.0.0.1", "::1"):
                received = yield self._read_all(HostnameEndpoint(reactor, client, port))
                self.assertEqual(client.encode(), received)

    def _read_all(self, endpoint: Any) -> Any:
        closed: Any = Deferred()

        class Client(Protocol):
            data = b""

            def dataReceived(self, data: bytes) -> None:
                self.data += data

            def connectionLost(self, reason: Any = connectionDone) -> None:
                closed.callback(self.data)

        return connectProtocol(endpoint, Client()).addCallback(lambda _: closed)

    def test_specific_host_binds_only_its_own_address(self) -> None:
        for host, expected in (("127.0.0.1", "127.0.0.1"), ("localhost", "127.0.0.1"), ("::1", "::1")):
            [(interface, _)] = self.listen((host, 0))
            self.assertEqual(expected, interface)

    def test_wildcard_binds_only_ipv4_on_a_machine_without_ipv6(self) -> None:
        for number in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            for host in ("0.0.0.0", "::"):
                with mock.patch("socket.create_server", side_effect=OSError(number, "no IPv6 here")):
                    [(interface, _)] = self.listen((host, 0))
                self.assertEqual("0.0.0.0", interface)

    @inlineCallbacks
    def test_port_in_use_in_either_family_fails_and_leaves_nothing_open(self) -> Any:
        for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            with socket.create_server((host, 0), family=family) as taken:
                port = taken.getsockname()[1]
                for wildcard in ("0.0.0.0", "::"):
                    self.assertIn(
                        f"cannot listen on {wildcard}:{port}: ", self.listen_error((wildcard, port))
                    )
            yield deferLater(reactor, 0)  # the reactor closes ports in its next turn
            self.assertEqual(2, len(self.listen(("0.0.0.0", port))))

    def test_overlapping_addresses_conflict_only_within_one_ip_family(self) -> None:
        port = self.free_port()
        self.assertIn("in use", self.listen_error(("0.0.0.0", port), ("127.0.0.1", port)))
        self.assertIn("in use", self.listen_error(("::", port), ("::1", port)))
        for other in ("::1", "::"):
            port = self.free_port()
            self.assertEqual(
                [("0.0.0.0", port), (other, port)], self.listen(("0.0.0.0", port), (other, port))
            )
