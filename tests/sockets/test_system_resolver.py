"""Where ``--discovery-srv`` is looked up, unless an application says so."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.names import dns
from twisted.names.error import DNSNameError, DNSQueryTimeoutError
from twisted.trial.unittest import SynchronousTestCase

from tests.sockets.test_discovery import service
from tests.sockets.test_resolver import NamesCase
from twistedetcd.config import parse
from twistedetcd.errors import ConfigError
from twistedetcd.sockets.discovery import TIMEOUTS_SECONDS, Search, SystemResolver, discover


class SearchTests(SynchronousTestCase):
    """What a name stands for, by resolv.conf."""

    def names(self, name: str, *lines: str) -> list[str]:
        return Search([line.split() for line in lines]).names(name)

    def test_search(self) -> None:
        """A name with few dots is looked for in the domains first; one that ends with a dot is whole."""
        kubernetes = ("nameserver 10.0.0.1", "search a.svc svc cluster.local", "options ndots:5")
        in_domains = ["x.etcd.a.svc", "x.etcd.svc", "x.etcd.cluster.local"]
        for name, lines, names in (
            ("x.etcd", kubernetes, [*in_domains, "x.etcd"]),
            ("x.etcd", ("search a.svc svc cluster.local",), ["x.etcd", *in_domains]),
            ("x.etcd", ("", "# search b", "domain example.com"), ["x.etcd", "x.etcd.example.com"]),
            ("x", ("search .", "search one. .", "options rotate ndots:x"), ["x.one", "x"]),
            ("x.etcd.", kubernetes, ["x.etcd."]),
            ("x.etcd", (), ["x.etcd"]),
        ):
            self.assertEqual(names, self.names(name, *lines), (name, lines))


class Servers:
    """Name servers that know some SRV records, and nothing else."""

    def __init__(self) -> None:
        self.records: dict[str, Any] = {}
        self.asked: list[str] = []

    def query(self, query: Any, timeout: Any) -> Deferred[Any]:
        name = str(query.name)
        self.asked.append(name)
        found = self.records.get(name, DNSNameError())
        if isinstance(found, Exception):
            return fail(found)
        return succeed(([dns.RRHeader(name, dns.SRV, payload=one) for one in found], [], []))


class SystemResolverTests(NamesCase):
    """Founders whose hosts only the system knows."""

    def setUp(self) -> None:
        super().setUp()
        self.servers, self.clock = Servers(), Clock()
        search = Search([["search", "default.svc"], ["options", "ndots:5"]])
        self.resolver = SystemResolver(self.clock, self.names, self.servers, search)

    def discover(self, url: str) -> Deferred[Any]:
        flags = ["--name=one", "--discovery-srv=etcd", f"--initial-advertise-peer-urls={url}"]
        found = Deferred.fromCoroutine(discover(parse(flags, {}, lambda path: b""), self.resolver))
        while self.threads:
            self.run_threads()
        return found

    def test_discovery(self) -> None:
        """Hosts are found by the system's table, search domains and all; services in the search domains."""
        self.servers.records["_etcd-server._tcp.etcd.default.svc"] = service("stack_m1:2380", "six:2380")
        for url, ours in (
            ("http://stack_m1:2380", "http://stack_m1:2380"),
            ("http://10.0.0.1:2380", "http://stack_m1:2380"),
            ("http://six:2380", "http://six:2380"),
        ):
            config = self.successResultOf(self.discover(url))
            self.assertEqual((ours,), config.initial_cluster["one"])
            self.assertEqual(2, len(config.initial_cluster))

    def test_nowhere(self) -> None:
        """What is nowhere is told by the name that was given."""
        failure = self.failureResultOf(self.discover("http://10.0.0.1:2380"), ConfigError)
        self.assertIn("_etcd-server._tcp.etcd: no such name", failure.getErrorMessage())
        failure = self.failureResultOf(self.discover("http://nobody:2380"), ConfigError)
        self.assertIn("error looking up nobody: [Errno -2] Name or service not known", str(failure.value))

    def test_silent_servers(self) -> None:
        """Servers that are silent are not asked for the same in other domains."""
        self.servers.records["_etcd-server-ssl._tcp.etcd.default.svc"] = DNSQueryTimeoutError(1)
        self.failureResultOf(self.discover("http://10.0.0.1:2380"), ConfigError)
        self.assertNotIn("_etcd-server-ssl._tcp.etcd", self.servers.asked)

    def test_silent_system(self) -> None:
        """An address that the system is still looking for is waited for as long as any other answer."""
        flags = ["--name=one", "--discovery-srv=etcd", "--initial-advertise-peer-urls=http://m6:2380"]
        found = Deferred.fromCoroutine(discover(parse(flags, {}, lambda path: b""), self.resolver))
        for _ in range(2):  # IPv4 and IPv6
            self.assertNoResult(found)
            self.clock.advance(sum(TIMEOUTS_SECONDS))
        self.assertIn("timed out", self.failureResultOf(found, ConfigError).getErrorMessage())
