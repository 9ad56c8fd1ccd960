"""Hostname resolution, in which a hanging lookup delays no other."""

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
from twistedetcd.sockets.resolver import (
    CONCURRENT_LOOKUPS_MAX,
    HostResolver,
    ResolvingEndpoint,
    run_in_daemon_thread,
)

ADDRESSES = {
    "stack_m1": ["10.0.0.1"],
    "etcd-0.etcd": ["10.0.0.2"],
    "etcd-0.etcd.default.svc.cluster.local.": ["10.0.0.3"],
    "six": ["fd00::4", "fe80::4%eth0"],
    "both": ["fd00::5", "10.0.0.5"],
    "m6": ["10.0.0.6"],
}


class Reactor(MemoryReactorClock):
    """An in-memory reactor whose ``callFromThread`` calls immediately."""

    def callFromThread(self, function: Any, *arguments: Any, **keywords: Any) -> None:
        function(*arguments, **keywords)


def getaddrinfo(host: str, port: Any, **hints: Any) -> list[Any]:
    """A fake ``socket.getaddrinfo`` that resolves from ``ADDRESSES``."""
    if host not in ADDRESSES:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    families = {True: socket.AF_INET6, False: socket.AF_INET}
    return [(families[":" in one], socket.SOCK_STREAM, 6, "", (one, 0)) for one in ADDRESSES[host]]


class ResolverCase(SynchronousTestCase):
    """A resolver whose threads run only when the test calls ``run_threads``."""

    def setUp(self) -> None:
        self.reactor: Any = Reactor()
        self.threads: list[Callable[[], None]] = []
        self.host_resolver = HostResolver(self.reactor, getaddrinfo, self.threads.append)

    def run_threads(self) -> None:
        threads, self.threads[:] = self.threads[:], []
        for work in threads:
            work()


class LookUpTests(ResolverCase):
    def test_lookup_returns_the_system_addresses_for_any_hostname(self) -> None:
        for host, addresses in ADDRESSES.items():
            lookup = self.host_resolver.look_up(host)
            self.run_threads()
            self.assertEqual(addresses, self.successResultOf(lookup))

    def test_unknown_or_malformed_hostname_fails_with_a_lookup_error(self) -> None:
        lookup = self.host_resolver.look_up("nobody")
        self.run_threads()
        self.assertIn("not known", str(self.failureResultOf(lookup, DNSLookupError).value))
        names = HostResolver(self.reactor, socket.getaddrinfo, self.threads.append)
        for host in ("a..b", "a" * 64, "a\0b"):
            lookup = names.look_up(host)
            self.run_threads()
            self.failureResultOf(lookup, DNSLookupError)

    def test_concurrent_requests_for_one_name_share_a_lookup(self) -> None:
        """Cancelling one request does not affect another, and results are not cached."""
        first, second = self.host_resolver.look_up("m6"), self.host_resolver.look_up("m6")
        self.assertEqual(1, len(self.threads))
        first.cancel()
        self.run_threads()
        self.assertEqual(["10.0.0.6"], self.successResultOf(second))
        self.failureResultOf(first)
        self.host_resolver.look_up("m6")
        self.assertEqual(1, len(self.threads), "what was found is not kept")

    def test_hanging_dns_lookups_do_not_delay_others_below_the_concurrency_limit(self) -> None:
        hanging = [
            self.host_resolver.look_up(f"silent{number}") for number in range(CONCURRENT_LOOKUPS_MAX - 1)
        ]
        held = self.threads[:]
        self.threads.clear()
        lookup = self.host_resolver.look_up("m6")
        self.failureResultOf(self.host_resolver.look_up("one-more"), DNSLookupError)
        self.run_threads()
        self.assertEqual(["10.0.0.6"], self.successResultOf(lookup))
        for pending in hanging:
            self.assertNoResult(pending)
        for work in held:
            work()
        for pending in hanging:
            self.failureResultOf(pending, DNSLookupError)

    def test_failure_to_start_a_thread_is_reported_as_a_lookup_error(self) -> None:

        def fail_to_start(work: Callable[[], None]) -> None:
            raise RuntimeError("can't start new thread")

        names = HostResolver(self.reactor, getaddrinfo, fail_to_start)
        for _ in range(2):
            self.failureResultOf(names.look_up("m6"), DNSLookupError)

    def test_name_keeps_its_last_addresses_while_threads_are_refused(self) -> None:
        is_refused = iter([False, True])

        def run(work: Callable[[], None]) -> None:
            if next(is_refused):
                raise RuntimeError("can't start new thread")
            work()

        names = HostResolver(self.reactor, getaddrinfo, run)
        addresses = self.successResultOf(names.look_up("m6"))
        self.assertEqual(addresses, self.successResultOf(names.look_up("m6")))

    def test_lookups_run_in_daemon_threads(self) -> None:
        seen: list[bool] = []
        done = threading.Event()

        def work() -> None:
            seen.append(threading.current_thread().daemon)
            done.set()

        run_in_daemon_thread(work)
        self.assertTrue(done.wait(10))
        self.assertEqual([True], seen)


class ConnectTests(ResolverCase):
    """Connecting to a hostname."""

    def connect(self, host: str) -> Any:
        endpoint = ResolvingEndpoint(self.reactor, self.host_resolver, host, 2380, 2.0)
        connecting = endpoint.connect(Factory.forProtocol(Protocol))
        self.run_threads()
        return connecting

    def test_first_resolved_address_is_dialed_in_either_family(self) -> None:
        for host, addresses in ADDRESSES.items():
            self.reactor.tcpClients.clear()
            connecting = self.connect(host)
            self.assertEqual((addresses[0], 2380), self.reactor.tcpClients[0][:2])
            connecting.cancel()
            self.failureResultOf(connecting)

    def test_next_address_is_dialed_while_the_first_is_still_pending(self) -> None:
        connecting = self.connect("both")
        self.reactor.advance(0.3)
        self.assertEqual(["fd00::5", "10.0.0.5"], [client[0] for client in self.reactor.tcpClients])
        for client in self.reactor.tcpClients:
            client[2].clientConnectionFailed(None, ConnectionRefusedError())
        self.reactor.advance(0.3)
        self.failureResultOf(connecting, ConnectionRefusedError)

    def test_set_member_local_addr_binds_the_advertised_source_address(self) -> None:
        advertised = "https://10.0.0.9:2380,http://127.0.0.1:2380,http://m9:2380"
        flags = ["--feature-gates=SetMemberLocalAddr=true", f"--initial-advertise-peer-urls={advertised}"]
        for gate, expected in ((flags[0], ("10.0.0.9", 0)), ("--pre-vote", None)):
            network = TCPNetwork(parse([gate, flags[1]], {}, lambda path: b""), self.reactor)
            network._resolver = self.host_resolver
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

    def test_cancelled_attempt_does_not_dial_after_the_lookup_completes(self) -> None:
        endpoint = ResolvingEndpoint(self.reactor, self.host_resolver, "m6", 2380, 2.0)
        connecting = endpoint.connect(Factory.forProtocol(Protocol))
        connecting.cancel()
        self.run_threads()
        self.failureResultOf(connecting)
        self.assertEqual([], self.reactor.tcpClients)

    def test_peer_url_host_is_resolved_unless_it_is_an_ip_address(self) -> None:
        network = TCPNetwork(parse([], {}, lambda path: b""), self.reactor)
        network._resolver = self.host_resolver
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
