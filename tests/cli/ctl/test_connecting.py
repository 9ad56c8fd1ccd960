"""Building a channel to a cluster from the global flags."""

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
from twistedetcd.sockets.discovery import SRVEndpoint

DEFAULTS = {flag.name: flag.default_value for flag in GLOBAL_FLAGS}


class ConnectingTests(SynchronousTestCase):
    """These tests open no connection."""

    def channel(self, *endpoints: str, **settings: Any) -> NetworkChannel:
        """Return the channel built from these endpoints and flag values."""
        named = {name.replace("_", "-"): value for name, value in settings.items()}
        channel = connect(MemoryReactorClock(), {**DEFAULTS, **named}, endpoints)
        assert isinstance(channel, NetworkChannel)
        return channel

    def test_jwt_token_flag_is_used_without_logging_in(self) -> None:
        self.assertEqual("x.y.z", self.channel("a:1", auth_jwt_token="x.y.z").authenticator.token)
        self.assertIsNone(self.channel("a:1", user="a", password="b").authenticator.token)

    def test_unusable_files_and_endpoints_fail_with_etcdctl_exit_status(self) -> None:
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

    def discover(self, *members: SRVEndpoint, **settings: Any) -> tuple[Deferred[Any], io.BytesIO]:
        """Start discovery with these SRV records; return its result and the error stream."""

        async def listed(*_: object) -> list[SRVEndpoint]:
            if not members:
                raise ConfigError("no members found")
            return list(members)

        self.patch(discovery, "discover_client_endpoints", listed)
        self.patch(discovery, "system_resolver", lambda reactor: None)
        errors = io.BytesIO()
        settings = {**DEFAULTS, "discovery-srv": "example.org", **settings}
        discovering = discovery.discover_srv_endpoints(settings, None, Output(errors))
        return Deferred.fromCoroutine(discovering), errors

    def test_srv_records_become_endpoints_and_insecure_ones_can_be_skipped(self) -> None:
        members = (SRVEndpoint("https", "a", 1), SRVEndpoint("http", "::1", 2))
        endpoints_found, errors = self.discover(*members)
        self.assertEqual(["https://a:1", "http://[::1]:2"], self.successResultOf(endpoints_found))
        self.assertEqual(b"", errors.getvalue())
        endpoints_found, errors = self.discover(*members, **{"insecure-discovery": False})
        self.assertEqual(["https://a:1"], self.successResultOf(endpoints_found))
        warning = b'ignoring discovered insecure endpoint "http://[::1]:2"\n'
        self.assertEqual(warning, errors.getvalue())

    def test_discovery_without_srv_records_fails(self) -> None:
        endpoints_found, _ = self.discover()
        self.failureResultOf(endpoints_found, CommandError)
