"""What names mean, and that one which nobody answers for holds up nothing."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from typing import Any

from twisted.internet.error import ConnectionRefusedError, DNSLookupError
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import parse
from twistedetcd.peers.tcp import TCPNetwork
from twistedetcd.sockets.resolver import LOOKUPS_MAX, HostResolver, NamedEndpoint, run_aside

ADDRESSES = {
    "stack_m1": ["10.0.0.1"],
    "etcd-0.etcd": ["10.0.0.2"],
    "etcd-0.etcd.default.svc.cluster.local.": ["10.0.0.3"],
    "six": ["fd00::4", "fe80::4%eth0"],
    "both": ["fd00::5", "10.0.0.5"],
    "m6": ["10.0.0.6"],
}


class Reactor(MemoryReactorClock):
    """A reactor in memory that calls at once what comes from threads."""

    def callFromThread(self, function: Any, *arguments: Any, **keywords: Any) -> None:
        function(*arguments, **keywords)


def getaddrinfo(host: str, port: Any, **hints: Any) -> list[Any]:
    """The system's answers."""
    if host not in ADDRESSES:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    kinds = {True: socket.AF_INET6, False: socket.AF_INET}
    return [(kinds[":" in one], socket.SOCK_STREAM, 6, "", (one, 0)) for one in ADDRESSES[host]]


class NamesCase(SynchronousTestCase):
    """Threads that run when the test says so."""

    def setUp(self) -> None:
        self.reactor: Any = Reactor()
        self.threads: list[Callable[[], None]] = []
        self.names = HostResolver(self.reactor, getaddrinfo, self.threads.append)

    def run_threads(self) -> None:
        threads, self.threads[:] = self.threads[:], []
        for work in threads:
            work()


class LookUpTests(NamesCase):
    """Looking names up."""

    def test_addresses(self) -> None:
        """The system's answer counts, whatever the name looks like."""
        for host, addresses in ADDRESSES.items():
            looking = self.names.look_up(host)
            self.run_threads()
            self.assertEqual(addresses, self.successResultOf(looking))

    def test_none(self) -> None:
        """A name without an address, or that cannot be one, fails with the system's words."""
        looking = self.names.look_up("nobody")
        self.run_threads()
        self.assertIn("not known", str(self.failureResultOf(looking, DNSLookupError).value))
        names = HostResolver(self.reactor, socket.getaddrinfo, self.threads.append)
        for host in ("a..b", "a" * 64, "a\0b"):
            looking = names.look_up(host)
            self.run_threads()
            self.failureResultOf(looking, DNSLookupError)

    def test_once(self) -> None:
        """Whoever asks while a name is looked up gets the same answer; one that gives up harms no other."""
        first, second = self.names.look_up("m6"), self.names.look_up("m6")
        self.assertEqual(1, len(self.threads))
        first.cancel()
        self.run_threads()
        self.assertEqual(["10.0.0.6"], self.successResultOf(second))
        self.failureResultOf(first)
        self.names.look_up("m6")
        self.assertEqual(1, len(self.threads), "what was found is not kept")

    def test_silence(self) -> None:
        """Names that nobody answers for hold up no other, up to a limit."""
        silent = [self.names.look_up(f"silent{number}") for number in range(LOOKUPS_MAX - 1)]
        held = self.threads[:]
        self.threads.clear()
        looking = self.names.look_up("m6")
        self.failureResultOf(self.names.look_up("one-more"), DNSLookupError)
        self.run_threads()
        self.assertEqual(["10.0.0.6"], self.successResultOf(looking))
        for one in silent:
            self.assertNoResult(one)
        for work in held:
            work()
        for one in silent:
            self.failureResultOf(one, DNSLookupError)

    def test_no_thread(self) -> None:
        """A system without threads to spare is no reason to end."""

        def none_left(work: Callable[[], None]) -> None:
            raise RuntimeError("can't start new thread")

        names = HostResolver(self.reactor, getaddrinfo, none_left)
        for _ in range(2):
            self.failureResultOf(names.look_up("m6"), DNSLookupError)

    def test_process_ends(self) -> None:
        """The end of a process does not wait for a look-up."""
        seen: list[bool] = []
        done = threading.Event()

        def work() -> None:
            seen.append(threading.current_thread().daemon)
            done.set()

        run_aside(work)
        self.assertTrue(done.wait(10))
        self.assertEqual([True], seen)


class ConnectTests(NamesCase):
    """Connecting to a name."""

    def connect(self, host: str) -> Any:
        endpoint = NamedEndpoint(self.reactor, self.names, host, 2380, 2.0)
        connecting = endpoint.connect(Factory.forProtocol(Protocol))
        self.run_threads()
        return connecting

    def test_each_name(self) -> None:
        """The address of any name is dialed, of either family."""
        for host, addresses in ADDRESSES.items():
            self.reactor.tcpClients.clear()
            connecting = self.connect(host)
            self.assertEqual((addresses[0], 2380), self.reactor.tcpClients[0][:2])
            connecting.cancel()
            self.failureResultOf(connecting)

    def test_next_address(self) -> None:
        """An address that is silent does not keep it from the next one."""
        connecting = self.connect("both")
        self.reactor.advance(0.3)
        self.assertEqual(["fd00::5", "10.0.0.5"], [client[0] for client in self.reactor.tcpClients])
        for client in self.reactor.tcpClients:
            client[2].clientConnectionFailed(None, ConnectionRefusedError())
        self.reactor.advance(0.3)
        self.failureResultOf(connecting, ConnectionRefusedError)

    def test_local_address(self) -> None:
        """With SetMemberLocalAddr members are dialed from the address that they are told, in its family."""
        advertised = "https://10.0.0.9:2380,http://127.0.0.1:2380,http://m9:2380"
        flags = ["--feature-gates=SetMemberLocalAddr=true", f"--initial-advertise-peer-urls={advertised}"]
        for gate, expected in ((flags[0], ("10.0.0.9", 0)), ("--pre-vote", None)):
            network = TCPNetwork(parse([gate, flags[1]], {}, lambda path: b""), self.reactor)
            network._names = self.names
            for url, address, bound in (
                ("http://10.0.0.7:2380", "10.0.0.7", expected),
                ("http://[fd00::7]:2380", "fd00::7", None),
                ("http://both:2380", "10.0.0.5" if expected else "fd00::5", expected),
                ("http://six:2380", "fd00::4", None),
            ):
                self.reactor.tcpClients.clear()
                connecting = network.endpoint(url).connect(Factory.forProtocol(Protocol))
                self.run_threads()
                dialed = self.reactor.tcpClients[0]
                self.assertEqual((address, bound), (dialed[0], dialed[4]), url)
                connecting.cancel()
                self.failureResultOf(connecting)

    def test_given_up(self) -> None:
        """An attempt that was given up dials nobody when the name is found."""
        endpoint = NamedEndpoint(self.reactor, self.names, "m6", 2380, 2.0)
        connecting = endpoint.connect(Factory.forProtocol(Protocol))
        connecting.cancel()
        self.run_threads()
        self.failureResultOf(connecting)
        self.assertEqual([], self.reactor.tcpClients)

    def test_urls(self) -> None:
        """The host of a peer URL is such a name, in whatever case, and an address is not looked up."""
        network = TCPNetwork(parse([], {}, lambda path: b""), self.reactor)
        network._names = self.names
        for url, address in (
            ("http://STACK_M1:2380", "10.0.0.1"),
            ("http://etcd-0.etcd:2380", "10.0.0.2"),
            ("http://etcd-0.etcd.default.svc.cluster.local.:2380", "10.0.0.3"),
            ("http://six:2380", "fd00::4"),
            ("http://10.0.0.7:2380", "10.0.0.7"),
            ("http://[fd00::7]:2380", "fd00::7"),
        ):
            self.reactor.tcpClients.clear()
            connecting = network.endpoint(url).connect(Factory.forProtocol(Protocol))
            self.run_threads()
            self.assertEqual(address, self.reactor.tcpClients[0][0], url)
            connecting.cancel()
            self.failureResultOf(connecting)
