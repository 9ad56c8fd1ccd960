"""The default resolver for ``--discovery-srv``."""

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import DNSLookupError
from twisted.internet.task import Clock
from twisted.names import dns
from twisted.names.error import DNSNameError
from twisted.trial.unittest import SynchronousTestCase

from tests.sockets.test_discovery import service
from tests.sockets.test_resolver import ResolverCase
from twistedetcd.config import parse
from twistedetcd.errors import ConfigError
from twistedetcd.sockets.discovery import (
    DNS_ATTEMPT_TIMEOUTS_SECONDS,
    SearchDomains,
    SystemResolver,
    discover,
    discover_client_endpoints,
)


class SearchTests(SynchronousTestCase):
    """Expansion of names with the search domains of resolv.conf."""

    def names(self, name: str, *lines: str) -> list[str]:
        return SearchDomains([line.split() for line in lines]).candidate_names(name)

    def test_search_domains_come_first_for_names_with_fewer_dots_than_ndots(self) -> None:
        """A name that ends with a dot is never expanded."""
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


class FakeNameServers:
    """Fake name servers that hold only SRV records."""

    def __init__(self) -> None:
        self.records: dict[str, Any] = {}

    def query(self, query: Any, timeout: Any) -> Deferred[Any]:
        name = str(query.name)
        found = self.records.get(name, DNSNameError())
        if isinstance(found, Exception):
            return fail(found)
        return succeed(([dns.RRHeader(name, dns.SRV, payload=one) for one in found], [], []))


class SystemResolverTests(ResolverCase):
    """Initial members whose hostnames only ``getaddrinfo`` can resolve."""

    def setUp(self) -> None:
        super().setUp()
        self.servers, self.clock = FakeNameServers(), Clock()
        search = SearchDomains([["search", "default.svc"], ["options", "ndots:5"]])
        self.resolver = SystemResolver(self.clock, self.host_resolver, self.servers, search)

    def discover(self, url: str) -> Deferred[Any]:
        flags = ["--name=one", "--discovery-srv=etcd", f"--initial-advertise-peer-urls={url}"]
        found = Deferred.fromCoroutine(discover(parse(flags, {}, lambda path: b""), self.resolver))
        while self.threads:
            self.run_threads()
        return found

    def test_discovery_uses_getaddrinfo_for_hosts_and_search_domains_for_srv(self) -> None:
        self.servers.records["_etcd-server._tcp.etcd.default.svc"] = service("stack_m1:2380", "six:2380")
        for url, own_url in (
            ("http://stack_m1:2380", "http://stack_m1:2380"),
            ("http://10.0.0.1:2380", "http://stack_m1:2380"),
            ("http://six:2380", "http://six:2380"),
        ):
            config = self.successResultOf(self.discover(url))
            self.assertEqual((own_url,), config.initial_cluster["one"])
            self.assertEqual(2, len(config.initial_cluster))

    def test_lookup_error_reports_the_name_as_it_was_configured(self) -> None:
        failure = self.failureResultOf(self.discover("http://10.0.0.1:2380"), ConfigError)
        self.assertIn("_etcd-server._tcp.etcd: no such name", failure.getErrorMessage())
        failure = self.failureResultOf(self.discover("http://nobody:2380"), ConfigError)
        self.assertIn("error looking up nobody: [Errno -2] Name or service not known", str(failure.value))

    def test_failure_in_one_search_domain_is_reported_only_if_no_other_has_records(self) -> None:
        self.servers.records["_etcd-server._tcp.etcd.default.svc"] = DNSLookupError("SERVFAIL")
        failure = self.failureResultOf(self.discover("http://10.0.0.1:2380"), ConfigError)
        self.assertIn("_etcd-server._tcp.etcd: SERVFAIL", failure.getErrorMessage())
        self.servers.records["_etcd-server._tcp.etcd"] = service("stack_m1:2380")
        self.assertIn("one", self.successResultOf(self.discover("http://10.0.0.1:2380")).initial_cluster)

    def test_malformed_domain_is_a_configuration_error(self) -> None:
        found = Deferred.fromCoroutine(discover_client_endpoints(".example.com", "", self.resolver))
        self.assertIn("not a valid domain name", self.failureResultOf(found, ConfigError).getErrorMessage())

    def test_hanging_address_lookup_times_out_like_a_dns_query(self) -> None:
        flags = ["--name=one", "--discovery-srv=etcd", "--initial-advertise-peer-urls=http://m6:2380"]
        found = Deferred.fromCoroutine(discover(parse(flags, {}, lambda path: b""), self.resolver))
        for _ in range(2):  # IPv4 and IPv6
            self.assertNoResult(found)
            self.clock.advance(sum(DNS_ATTEMPT_TIMEOUTS_SECONDS))
        self.assertIn("timed out", self.failureResultOf(found, ConfigError).getErrorMessage())
