"""The way to a cluster, as flags describe it."""

from __future__ import annotations

import io
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.ctl import discovery
from twistedetcd.cli.ctl.connecting import connect
from twistedetcd.cli.ctl.display import Output
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS
from twistedetcd.cli.errors import CommandError
from twistedetcd.client.channel import NetworkChannel
from twistedetcd.errors import ConfigError
from twistedetcd.sockets.discovery import Listed

DEFAULTS = {flag.name: flag.initial for flag in GLOBAL_FLAGS}


class ConnectingTests(SynchronousTestCase):
    """Nothing is dialled here."""

    def channel(self, *endpoints: str, **settings: Any) -> NetworkChannel:
        """The channel that settings give."""
        named = {name.replace("_", "-"): value for name, value in settings.items()}
        found = connect(MemoryReactorClock(), {**DEFAULTS, **named}, endpoints)
        assert isinstance(found, NetworkChannel)
        return found

    def test_token(self) -> None:
        """A token goes with calls as it is, and nobody logs in."""
        self.assertEqual("x.y.z", self.channel("a:1", auth_jwt_token="x.y.z").login.token)
        self.assertIsNone(self.channel("a:1", user="a", password="b").login.token)

    def test_refused(self) -> None:
        """Files and endpoints that cannot be used are told at once, by etcdctl's exit status."""
        both = "KeyFile and CertFile must both be present[key: , cert: c]"
        missing = "open /no/such: no such file or directory"
        for endpoints, settings, status, reason in (
            ((), {}, 2, "etcdclient: no available endpoints"),
            (("a:1",), {"cert": "c"}, 128, both),
            (("a:1",), {"cacert": "/no/such"}, 128, missing),
            (("a:1",), {"cert": "/no/such", "key": "k"}, 128, missing),
            (("a",), {}, 1, "invalid endpoint 'a': expected HOST:PORT"),
        ):
            with self.assertRaises(CommandError) as caught:
                self.channel(*endpoints, **settings)
            self.assertEqual((status, reason), (caught.exception.status, str(caught.exception)))


class DiscoveryTests(SynchronousTestCase):
    """``--discovery-srv``"""

    def finding(self, *members: Listed, **settings: Any) -> tuple[Deferred[Any], io.BytesIO]:
        """The endpoints that records give, and where others are told of."""

        async def listed(*_: object) -> list[Listed]:
            if not members:
                raise ConfigError("no members found")
            return list(members)

        self.patch(discovery, "discover_members", listed)
        self.patch(discovery, "system_resolver", lambda reactor: None)
        errors = io.BytesIO()
        settings = {**DEFAULTS, "discovery-srv": "example.org", **settings}
        finding = discovery.discover(settings, None, Output(errors))
        return Deferred.fromCoroutine(finding), errors

    def test_found(self) -> None:
        """Records are endpoints; those without TLS are passed over if they are not wanted."""
        members = (Listed("https", "a", 1), Listed("http", "::1", 2))
        found, errors = self.finding(*members)
        self.assertEqual(["https://a:1", "http://[::1]:2"], self.successResultOf(found))
        self.assertEqual(b"", errors.getvalue())
        found, errors = self.finding(*members, **{"insecure-discovery": False})
        self.assertEqual(["https://a:1"], self.successResultOf(found))
        said = b'ignoring discovered insecure endpoint "http://[::1]:2"\n'
        self.assertEqual(said, errors.getvalue())

    def test_nothing(self) -> None:
        """No records are an error."""
        found, _ = self.finding()
        self.failureResultOf(found, CommandError)
