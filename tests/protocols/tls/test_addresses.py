"""A peer's certificate must list its source address, or a name that resolves to or from it."""

from collections.abc import Sequence
from unittest import mock

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from twistedetcd.protocols.tls.addresses import LOOKUP_THREADS_MAX, SystemResolver, find_address_mismatch
from twistedetcd.protocols.tls.certificates import read_certificates


class FakeResolver:
    """A resolver with fixed records that logs its lookups."""

    def __init__(self, **addresses: str) -> None:
        self.addresses = {name.replace("_", "."): address for name, address in addresses.items()}
        self.reverse: dict[str, str] = {}
        self.lookups: list[str] = []

    async def reverse_lookup(self, address: str) -> Sequence[str]:
        self.lookups.append(address)
        if address not in self.reverse:
            raise OSError(1, "Unknown host")
        return [self.reverse[address]]

    async def forward_lookup(self, name: str) -> Sequence[str]:
        self.lookups.append(name)
        if name not in self.addresses:
            raise OSError(-2, "Unknown")
        return [self.addresses[name]]


class AddressTests(SynchronousTestCase):
    """The rule is etcd's."""

    def setUp(self) -> None:
        self.authority = Authority(self.mktemp())
        self.names = FakeResolver(a_test="10.0.0.1", b_test="10.0.0.2", six_test="fd00::1")

    def problem(self, host: str, *listed: str) -> str:
        """Return why a certificate for ``listed`` is rejected from ``host``, or an empty string."""
        [certificate] = read_certificates(self.authority.issue("x", listed)[0])
        checking = Deferred.fromCoroutine(find_address_mismatch(certificate, host, self.names))
        result: str = self.successResultOf(checking)
        return result

    def test_peer_ip_listed_in_the_certificate_is_accepted_in_any_notation_without_dns(self) -> None:
        for host, *listed in (
            ("10.0.0.1", "10.0.0.1"),
            ("10.0.0.1", "c.test", "10.0.0.9", "10.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("fe80::1%eth0", "fe80::1"),
            ("fd00:0::1", "fd00::1"),
            ("10.0.0.1",),
        ):
            self.assertEqual("", self.problem(host, *listed))
        self.assertEqual([], self.names.lookups)

    def test_certificate_with_only_other_addresses_is_rejected(self) -> None:
        self.assertEqual(
            "x509: certificate is valid for 10.0.0.9, not 10.0.0.1", self.problem("10.0.0.1", "10.0.0.9")
        )
        self.assertEqual([], self.names.lookups)

    def test_listed_name_that_resolves_to_the_address_is_accepted(self) -> None:
        for host, *listed in (
            ("10.0.0.1", "a.test"),
            ("10.0.0.2", "10.0.0.9", "nowhere.test", "b.test"),
            ("::ffff:10.0.0.2", "B.test"),
            ("fd00::1", "six.test"),
        ):
            self.assertEqual("", self.problem(host, *listed))

    def test_address_whose_reverse_name_matches_is_accepted(self) -> None:
        """Wildcards match too."""
        self.names.reverse = {"10.0.0.7": "m1.deep.Example.org."}
        for listed in ("m1.deep.example.org", "*.deep.example.org", "*.example.org", "M1.deep.example.org"):
            self.assertEqual("", self.problem("10.0.0.7", listed))
        for listed in ("example.org", "*.m1.deep.example.org", "*.org.", "deep.example.org"):
            self.assertNotEqual("", self.problem("10.0.0.7", listed))

    def test_mismatch_error_lists_the_names_and_the_lookup_failure(self) -> None:
        self.names.reverse = {"10.0.0.1": "a.test"}
        self.assertEqual(
            'tls: "10.0.0.1" does not match any of DNSNames ["b.test" "*.b.test"]',
            self.problem("10.0.0.1", "b.test", "*.b.test"),
        )
        self.assertEqual(
            'tls: "10.0.0.1" does not match any of DNSNames ["c.test"] ([Errno -2] Unknown)',
            self.problem("10.0.0.1", "c.test"),
        )


class SystemResolverTests(SynchronousTestCase):
    """The system resolver, with threads that each test finishes itself."""

    def setUp(self):
        self.threads = []
        patcher = mock.patch(f"{SystemResolver.__module__}.run_in_daemon_thread", self.start_thread)
        self.enterContext(patcher)
        self.names = SystemResolver(reactor=None)

    def start_thread(self, reactor, work):
        self.threads.append(Deferred().addCallback(lambda _: work()))
        return self.threads[-1]

    def test_localhost_resolves_both_ways(self):
        forward, reverse = self.names.forward_lookup("localhost"), self.names.reverse_lookup("127.0.0.1")
        for thread in self.threads:
            thread.callback(None)
        self.assertLessEqual(set(self.successResultOf(forward)), {"127.0.0.1", "::1"})
        self.assertIn("localhost", self.successResultOf(reverse))

    def test_cancelled_lookup_counts_against_the_limit_until_its_thread_ends(self):
        for _ in range(2 * LOOKUP_THREADS_MAX):
            lookup = self.names.forward_lookup("localhost")
            lookup.cancel()
            self.failureResultOf(lookup, CancelledError)
        waiting = self.names.reverse_lookup("127.0.0.1")
        self.assertEqual(LOOKUP_THREADS_MAX, len(self.threads))
        self.threads[0].errback(OSError("no response"))
        self.threads[LOOKUP_THREADS_MAX].callback(None)
        self.assertIn("localhost", self.successResultOf(waiting))
