"""addresses: a certificate lists the address that its owner dials from, or a name that leads there."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from twistedetcd.protocols.tls.addresses import SystemNames, address_problem
from twistedetcd.protocols.tls.certificates import read_certificates


class FakeNames:
    """Names and addresses that are known, and what was looked up."""

    def __init__(self, **addresses: str) -> None:
        self.addresses = {name.replace("_", "."): address for name, address in addresses.items()}
        self.reverse: dict[str, str] = {}
        self.asked: list[str] = []

    async def names_of(self, address: str) -> Sequence[str]:
        self.asked.append(address)
        if address not in self.reverse:
            raise OSError(1, "Unknown host")
        return [self.reverse[address]]

    async def addresses_of(self, name: str) -> Sequence[str]:
        self.asked.append(name)
        if name not in self.addresses:
            raise OSError(-2, "Unknown")
        return [self.addresses[name]]


class AddressTests(SynchronousTestCase):
    """The rule is etcd's."""

    def setUp(self) -> None:
        self.authority = Authority(self.mktemp())
        self.names = FakeNames(a_test="10.0.0.1", b_test="10.0.0.2", six_test="fd00::1")

    def problem(self, host: str, *listed: str) -> str:
        """Why a certificate for these may not come from that address."""
        [certificate] = read_certificates(self.authority.issue("x", listed)[0])
        asking = Deferred.fromCoroutine(address_problem(certificate, host, self.names))
        result: str = self.successResultOf(asking)
        return result

    def test_listed(self) -> None:
        """An address that is listed is enough, however it is written, and nothing is looked up."""
        for host, *listed in (
            ("10.0.0.1", "10.0.0.1"),
            ("10.0.0.1", "c.test", "10.0.0.9", "10.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("fe80::1%eth0", "fe80::1"),
            ("fd00:0::1", "fd00::1"),
            ("10.0.0.1",),
        ):
            self.assertEqual("", self.problem(host, *listed))
        self.assertEqual([], self.names.asked)

    def test_another_address(self) -> None:
        """Whoever lists addresses alone must come from one of them."""
        self.assertEqual(
            "x509: certificate is valid for 10.0.0.9, not 10.0.0.1", self.problem("10.0.0.1", "10.0.0.9")
        )
        self.assertEqual([], self.names.asked)

    def test_names_forward(self) -> None:
        """A name that is listed leads to the address."""
        for host, *listed in (
            ("10.0.0.1", "a.test"),
            ("10.0.0.2", "10.0.0.9", "nowhere.test", "b.test"),
            ("::ffff:10.0.0.2", "B.test"),
            ("fd00::1", "six.test"),
        ):
            self.assertEqual("", self.problem(host, *listed))

    def test_names_reverse(self) -> None:
        """Or the address has a name that is listed, by a star as well."""
        self.names.reverse = {"10.0.0.7": "m1.deep.Example.org."}
        for listed in ("m1.deep.example.org", "*.deep.example.org", "*.example.org", "M1.deep.example.org"):
            self.assertEqual("", self.problem("10.0.0.7", listed))
        for listed in ("example.org", "*.m1.deep.example.org", "*.org.", "deep.example.org"):
            self.assertNotEqual("", self.problem("10.0.0.7", listed))

    def test_strangers(self) -> None:
        """Whoever has none of it is told of with what was listed, and with what kept it from being found."""
        self.names.reverse = {"10.0.0.1": "a.test"}
        self.assertEqual(
            'tls: "10.0.0.1" does not match any of DNSNames ["b.test" "*.b.test"]',
            self.problem("10.0.0.1", "b.test", "*.b.test"),
        )
        self.assertEqual(
            'tls: "10.0.0.1" does not match any of DNSNames ["c.test"] ([Errno -2] Unknown)',
            self.problem("10.0.0.1", "c.test"),
        )


class SystemTests(SynchronousTestCase):
    """The system is asked in threads, which the test runs itself."""

    def test_loopback(self) -> None:
        """It knows the way to localhost and back."""
        ran: list[Any] = []

        class Pool:
            def callInThreadWithCallback(self, done: Any, function: Any, *arguments: Any) -> None:
                ran.append(function)
                done(True, function(*arguments))

        class Reactor:
            def getThreadPool(self) -> Pool:
                return Pool()

            def callFromThread(self, function: Any, *arguments: Any) -> None:
                function(*arguments)

        names = SystemNames(Reactor())
        found: Any = names.addresses_of("localhost")
        self.assertLessEqual(set(self.successResultOf(found)), {"127.0.0.1", "::1"})
        found = names.names_of("127.0.0.1")
        self.assertIn("localhost", self.successResultOf(found))
        self.assertEqual(2, len(ran))
