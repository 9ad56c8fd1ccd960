"""SRV discovery against an in-memory DNS zone."""

from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, fail
from twisted.names import dns
from twisted.names.authority import FileAuthority
from twisted.names.error import DNSQueryTimeoutError, DNSServerError
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError
from twistedetcd.sockets.discovery import SRVEndpoint, discover, discover_client_endpoints

DOMAIN = b"example.com"
PLAIN_SERVICE, TLS_SERVICE = b"_etcd-server._tcp.example.com", b"_etcd-server-ssl._tcp.example.com"
HOSTS = {
    b"m1.example.com": [dns.Record_A("10.0.0.1")],
    b"m2.example.com": [dns.Record_A("10.0.0.2")],
    b"m3.example.com": [dns.Record_AAAA("fd00::3")],
}
MEMBERS = {
    "one": ("http://m1.example.com:2380",),
    "0": ("http://m2.example.com:2380",),
    "1": ("http://m3.example.com:2380",),
}


class Zone(FileAuthority):  # type: ignore[misc]
    """
    The authoritative name server for example.com.

    ``failures`` maps a name to the error that its lookup fails with.
    """

    def __init__(self, records: dict[bytes, Any]) -> None:
        super().__init__(None)
        self.soa = (DOMAIN, dns.Record_SOA(DOMAIN, DOMAIN))
        self.records = records
        self.failures: dict[bytes, Exception] = {}

    def _lookup(self, name: bytes, cls: int, type: int, timeout: Any = None) -> Deferred[Any]:
        if name in self.failures:
            return fail(self.failures[name])
        response: Deferred[Any] = super()._lookup(name, cls, type, timeout)
        return response


def service(*targets: str, priority: int = 0) -> list[dns.Record_SRV]:
    """Return an SRV record for each ``host:port``."""
    pairs = [target.rsplit(":", 1) for target in targets]
    return [dns.Record_SRV(priority, 0, int(port), host.encode()) for host, port in pairs]


class DiscoveryCase(SynchronousTestCase):
    """A member named "one" at 10.0.0.1."""

    def setUp(self) -> None:
        records = service("m1.example.com:2380", "m2.example.com:2380", "m3.example.com:2380")
        self.zone = Zone({**HOSTS, PLAIN_SERVICE: records})

    def config(self, *flags: str, urls: str = "http://10.0.0.1:2380") -> Config:
        base = ["--name=one", "--discovery-srv=example.com", f"--initial-advertise-peer-urls={urls}"]
        return parse([*base, *flags], {}, lambda path: b"")

    def discover(self, *flags: str, **config: str) -> Config:
        found = Deferred.fromCoroutine(discover(self.config(*flags, **config), self.zone))
        return self.successResultOf(found)

    def discovery_error(self, *flags: str, **config: str) -> str:
        found = Deferred.fromCoroutine(discover(self.config(*flags, **config), self.zone))
        return str(self.failureResultOf(found, ConfigError).value)


class InitialMemberTests(DiscoveryCase):
    """Discovery of the initial members."""

    def test_each_srv_record_becomes_an_initial_member(self) -> None:
        config = self.discover()
        self.assertEqual(MEMBERS, dict(config.initial_cluster))
        self.assertEqual((), config.warnings)

    def test_advertised_urls_use_the_spelling_of_the_srv_records(self) -> None:
        """Member IDs are derived from that text."""
        self.assertEqual(("http://m1.example.com:2380",), self.discover().initial_advertise_peer_urls)
        both = self.discover(urls="http://10.0.0.1:2380,http://10.0.0.1:9999")
        self.assertEqual(
            ("http://10.0.0.1:9999", "http://m1.example.com:2380"), both.initial_advertise_peer_urls
        )

    def test_local_member_is_matched_by_hostname_alias_or_any_address(self) -> None:
        self.zone.records[b"alias.example.com"] = [dns.Record_CNAME("m1.example.com")]
        self.zone.records[b"m1.example.com"] = [dns.Record_A("10.0.0.1"), dns.Record_AAAA("fd00::1")]
        for host in ("m1.example.com", "alias.example.com", "[FD00:0::1]"):
            self.assertEqual(MEMBERS, dict(self.discover(urls=f"http://{host}:2380").initial_cluster))

    def test_members_on_one_host_are_distinguished_by_port(self) -> None:
        self.zone.records[PLAIN_SERVICE] = service(
            "m1.example.com:2380", "m1.example.com:2381", "m1.example.com:2382"
        )
        config = self.discover(urls="http://10.0.0.1:2380,http://10.0.0.1:2382")
        expected = {
            "one": ("http://m1.example.com:2380", "http://m1.example.com:2382"),
            "0": ("http://m1.example.com:2381",),
        }
        self.assertEqual(expected, dict(config.initial_cluster))

    def test_records_of_the_plain_and_tls_services_are_combined(self) -> None:
        self.zone.records[PLAIN_SERVICE] = service("m2.example.com:2380")
        self.zone.records[TLS_SERVICE] = service("m1.example.com:2380")
        config = self.discover(urls="https://10.0.0.1:2380")
        expected = {"one": ("https://m1.example.com:2380",), "0": ("http://m2.example.com:2380",)}
        self.assertEqual(expected, dict(config.initial_cluster))

    def test_discovery_srv_name_selects_the_suffixed_service(self) -> None:
        self.zone.records[b"_etcd-server-blue._tcp.example.com"] = service("m1.example.com:2380")
        config = self.discover("--discovery-srv-name=blue")
        self.assertEqual({"one": MEMBERS["one"]}, dict(config.initial_cluster))

    def test_other_members_get_stable_numeric_names_that_skip_the_local_name(self) -> None:
        self.zone.records[PLAIN_SERVICE].reverse()
        self.assertEqual(MEMBERS, dict(self.discover().initial_cluster))
        config = self.discover("--name=0")
        self.assertEqual({"0", "1", "2"}, {*config.initial_cluster})
        self.assertEqual(MEMBERS["one"], config.initial_cluster["0"])


class DiscoveryErrorTests(DiscoveryCase):
    """Errors and warnings of discovery."""

    def test_error_for_missing_records_names_both_services(self) -> None:
        del self.zone.records[PLAIN_SERVICE]
        self.assertEqual(
            "no members found by --discovery-srv: "
            "error looking up _etcd-server-ssl._tcp.example.com: no such name; "
            "error looking up _etcd-server._tcp.example.com: no such name",
            self.discovery_error(),
        )

    def test_srv_record_with_an_empty_target_is_treated_as_no_record(self) -> None:
        """See RFC 2782."""
        self.zone.records[PLAIN_SERVICE] = service(":0")
        self.assertIn("there are no SRV records for _etcd-server._tcp.example.com", self.discovery_error())

    def test_name_server_timeout_and_failure_are_both_reported(self) -> None:
        self.zone.failures[PLAIN_SERVICE] = DNSQueryTimeoutError(1)
        self.zone.failures[TLS_SERVICE] = DNSServerError(None)
        self.assertEqual(
            "no members found by --discovery-srv: error looking up _etcd-server-ssl._tcp.example.com: "
            "the server responded with DNSServerError; "
            "error looking up _etcd-server._tcp.example.com: timed out",
            self.discovery_error(),
        )

    def test_timeout_of_one_service_only_produces_a_warning(self) -> None:
        self.zone.failures[TLS_SERVICE] = TimeoutError()
        config = self.discover()
        self.assertEqual(MEMBERS, dict(config.initial_cluster))
        self.assertEqual(("error looking up _etcd-server-ssl._tcp.example.com: timed out",), config.warnings)

    def test_discovery_fails_if_no_record_matches_the_local_member(self) -> None:
        text = 'cannot find local etcd member "one" in SRV records'
        self.assertEqual(text, self.discovery_error(urls="http://10.0.0.9:2380"))
        self.assertEqual(text, self.discovery_error(urls="http://10.0.0.1:9999"))

    def test_record_with_another_scheme_does_not_match_the_local_member(self) -> None:
        self.assertEqual(
            'cannot find local etcd member "one" in SRV records; bootstrap at http://m1.example.com:2380 '
            "from DNS for _etcd-server._tcp.example.com has scheme mismatch with expected peer "
            "https://10.0.0.1:2380",
            self.discovery_error(urls="https://10.0.0.1:2380"),
        )

    def test_member_bootstraps_no_cluster_without_a_host_that_has_no_address_yet(self) -> None:
        self.zone.records[PLAIN_SERVICE] += service("late.example.com:2380")
        error = self.discovery_error()
        self.assertIn("error looking up late.example.com: no such name; start again once it resolves", error)

    def test_joining_member_skips_a_record_whose_host_has_no_address_with_a_warning(self) -> None:
        self.zone.records[PLAIN_SERVICE] += service("gone.example.com:2380")
        self.zone.records[b"mail.example.com"] = [dns.Record_MX(1, "m1.example.com")]
        self.zone.records[PLAIN_SERVICE] += service("mail.example.com:2380")
        config = self.discover("--initial-cluster-state=existing")
        self.assertEqual(MEMBERS, dict(config.initial_cluster))
        start = "skipping an SRV record of _etcd-server._tcp.example.com: "
        self.assertEqual(
            (
                f"{start}error looking up gone.example.com: no such name",
                f"{start}mail.example.com has no address",
            ),
            config.warnings,
        )

    def test_advertised_url_must_be_a_resolvable_http_url(self) -> None:
        self.assertEqual(
            "--initial-advertise-peer-urls http://gone.example.com:1: "
            "error looking up gone.example.com: no such name",
            self.discovery_error(urls="http://gone.example.com:1"),
        )
        self.assertEqual(
            "--initial-advertise-peer-urls unix://m1: SRV discovery needs an http(s) URL",
            self.discovery_error(urls="unix://m1"),
        )


class ClientEndpointTests(DiscoveryCase):
    """Discovery of client endpoints."""

    def members(self, name: str = "") -> list[SRVEndpoint]:
        return self.successResultOf(
            Deferred.fromCoroutine(discover_client_endpoints("example.com", name, self.zone))
        )

    def test_client_endpoints_keep_their_scheme_priority_and_weight(self) -> None:
        record = dns.Record_SRV(5, 7, 2379, b"m1.example.com")
        self.zone.records[b"_etcd-client-ssl._tcp.example.com"] = [record]
        self.zone.records[b"_etcd-client._tcp.example.com"] = service("m2.example.com:1")
        secure = SRVEndpoint("https", "m1.example.com", 2379, 5, 7)
        self.assertEqual([secure, SRVEndpoint("http", "m2.example.com", 1)], self.members())
        self.zone.records[b"_etcd-client-ssl-blue._tcp.example.com"] = [record]
        self.assertEqual([secure], self.members("blue"))

    def test_error_for_missing_client_records_names_both_services(self) -> None:
        """Peer records do not count."""
        lookup = Deferred.fromCoroutine(discover_client_endpoints("example.com", "", self.zone))
        text = str(self.failureResultOf(lookup, ConfigError).value)
        for name in ("_etcd-client-ssl._tcp.example.com", "_etcd-client._tcp.example.com"):
            self.assertIn(f"error looking up {name}: no such name", text)
