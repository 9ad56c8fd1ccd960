"""Initial members find each other through v3 discovery, against an in-memory discovery service."""

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.channel import NetworkChannel
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.config import Config, parse
from twistedetcd.errors import AuthFailedError, ConfigError, MemberError
from twistedetcd.member_data.initial_cluster import compute_bootstrap_join_info
from twistedetcd.pb.rpc_pb2 import PutResponse, RangeResponse, WatchResponse
from twistedetcd.runtime.joining import v3_discovery
from twistedetcd.runtime.joining.v3_discovery import discovery_dialer, register

TOKEN_PREFIX = "/_etcd/registry/blue"
SIZE_KEY = f"{TOKEN_PREFIX}/_config/size"


def config(name: str = "a", *flags: str, endpoints: str = "r1:2379,r2:2379") -> Config:
    """Return the configuration of an initial member whose host is its name."""
    base = [f"--name={name}", f"--initial-advertise-peer-urls=http://{name}:2380"]
    registry = ["--discovery-token=blue", f"--discovery-endpoints={endpoints}"]
    return parse([*base, *registry, *flags], {}, lambda path: b"")


class FakeDiscoveryService:
    """
    A fake discovery service, and the channels to it.

    Attributes:
        values: Its keys and values, in order of creation.
        error: The error with which each call fails, if any.
        silent: Whether calls get no response.
        before_put: Called before a value is stored.
        call_count: The number of calls so far.
        open: The channels that have not been closed.
    """

    def __init__(self, size: str | None = "3") -> None:
        self.values: dict[str, str] = {} if size is None else {SIZE_KEY: size}
        self.error: Exception | None = None
        self.silent = False
        self.before_put = lambda: None
        self.call_count = 0
        self.open: list[_Channel] = []

    def channel(self, *arguments: Any, **options: Any) -> Any:
        """See `NetworkChannel`."""
        NetworkChannel(*arguments, **options)  # validates the arguments
        self.open.append(_Channel(self, options))
        return self.open[-1]

    def put(self, key: str, value: str) -> None:
        self.values[key] = value
        self.notify_watches(WatchResponse(events=[{}]))

    def notify_watches(self, response: WatchResponse) -> None:
        """Send a response to every watch."""
        for watch in [watch for one in self.open for watch in one.watches]:
            watch.received(response)


class _Channel:
    def __init__(self, registry: FakeDiscoveryService, options: dict[str, Any]) -> None:
        self.registry = registry
        self.options = options
        self.watches: list[_Watch] = []

    def call(self, path: str, request: Any) -> Deferred[Any]:
        registry = self.registry
        registry.call_count += 1
        if registry.error is not None:
            return fail(registry.error)
        response: Deferred[Any] = getattr(self, path.rpartition("/")[2])(request)
        return Deferred() if registry.silent else response

    def Range(self, request: Any) -> Any:
        values, end = self.registry.values, request.range_end or request.key + b"\0"
        pairs = [
            {"key": key.encode(), "value": value.encode(), "create_revision": number}
            for number, (key, value) in enumerate(values.items())
            if request.key <= key.encode() < end
        ]
        return succeed(RangeResponse(kvs=sorted(pairs, key=lambda pair: pair["key"]), header={"revision": 9}))

    def Put(self, request: Any) -> Any:
        self.registry.before_put()
        self.registry.put(request.key.decode(), request.value.decode())
        return succeed(PutResponse())

    def open(self, path: str, received: Any) -> _Watch:
        self.watches.append(_Watch(received))
        return self.watches[-1]

    def close(self) -> None:
        self.registry.open.remove(self)


class _Watch:
    def __init__(self, received: Any) -> None:
        self.received = received
        self.ended: Deferred[None] = Deferred()

    def send(self, request: Any, lasts: bool) -> None:
        self.create_request = request.create_request


class DiscoveryCase(SynchronousTestCase):
    """Starts with a discovery service that expects three members."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.registry = FakeDiscoveryService()
        self.patch(
            v3_discovery, "NetworkChannel", lambda *given, **options: self.registry.channel(*given, **options)
        )

    def register(self, member_config: Config) -> Deferred[Config]:
        dial: Any = None  # the fake channel does not dial
        return Deferred.fromCoroutine(register(member_config, dial, self.clock))

    def discovery_error(
        self, member_config: Config | None = None, kind: type[Exception] = MemberError
    ) -> str:
        failure = self.failureResultOf(self.register(member_config or config()), kind)
        self.assertEqual([], self.registry.open)
        return str(failure.value)


class RegistrationTests(DiscoveryCase):
    """Which members form the initial cluster."""

    def test_all_registered_members_derive_the_same_initial_cluster(self) -> None:
        waiting = [self.register(config(name)) for name in "cab"]
        configs = [self.successResultOf(one) for one in waiting]
        expected = {name: (f"http://{name}:2380",) for name in "abc"}
        self.assertEqual([expected] * 3, [dict(one.initial_cluster) for one in configs])
        self.assertEqual({"blue"}, {one.initial_cluster_token for one in configs})
        self.assertEqual(1, len({compute_bootstrap_join_info(one).cluster_id for one in configs}))
        self.assertEqual([], self.registry.open)

    def test_registration_key_and_value_match_etcd(self) -> None:
        """The expected values are what etcd 3.6.8 registers for the same flags."""
        self.registry.values = {"/_etcd/registry/t1/_config/size": "3"}
        url = "http://127.0.0.1:24521"
        waiting = self.register(config("m2", "--discovery-token=t1", f"--initial-advertise-peer-urls={url}"))
        self.assertEqual(f"m2={url}", self.registry.values["/_etcd/registry/t1/members/26e92192c0e74562"])
        [watch] = self.registry.open[0].watches
        self.assertEqual(10, watch.create_request.start_revision)
        waiting.addErrback(lambda _: None).cancel()

    def test_member_can_register_several_peer_urls(self) -> None:
        self.registry = FakeDiscoveryService("1")
        urls = "http://a:1", "http://a:2"
        registering = self.register(config("a", f"--initial-advertise-peer-urls={','.join(urls)}"))
        self.assertEqual({"a": urls}, dict(self.successResultOf(registering).initial_cluster))

    def test_member_beyond_the_cluster_size_is_refused_without_registering(self) -> None:
        for name in "abc":
            self.register(config(name))
        self.assertEqual(
            "failed to join discovery cluster (discovery: cluster is full)", self.discovery_error(config("d"))
        )
        self.assertEqual(4, len(self.registry.values))

    def test_member_that_loses_the_race_for_the_last_slot_is_refused(self) -> None:
        for name in "ab":
            self.register(config(name))
        self.registry.before_put = lambda: self.registry.values.setdefault(
            f"{TOKEN_PREFIX}/members/1", "x=http://x:1"
        )
        self.assertIn("cluster is full", self.discovery_error(config("c")))

    def test_member_restarted_during_discovery_keeps_its_slot(self) -> None:
        first = self.register(config("a"))
        first.cancel()
        self.failureResultOf(first, CancelledError)
        others = [self.register(config(name)) for name in "bc"]
        self.assertEqual(3, len(self.successResultOf(others[0]).initial_cluster))
        self.assertEqual(3, len(self.successResultOf(self.register(config("a"))).initial_cluster))

    def test_malformed_registration_does_not_count_as_a_member(self) -> None:
        self.registry.put(f"{TOKEN_PREFIX}/members/1", "\xff")
        for name in "ab":
            self.register(config(name))
        self.successResultOf(self.register(config("c")))


class InvalidInputTests(DiscoveryCase):
    """Invalid flags and invalid data in the discovery service."""

    def test_missing_or_invalid_cluster_size_is_refused(self) -> None:
        for size, text in (
            (None, "size key not found"),
            ("0", "is bad"),
            ("three", "is bad"),
            ("9" * 99, "is bad"),
        ):
            self.registry = FakeDiscoveryService(size)
            self.assertIn(text, self.discovery_error())

    def test_invalid_registered_peer_url_fails_discovery(self) -> None:
        self.registry = FakeDiscoveryService("2")
        self.registry.put(f"{TOKEN_PREFIX}/members/1", "x=nowhere")
        self.assertIn("discovery: invalid peer URL", self.discovery_error())

    def test_duplicate_member_name_fails_discovery(self) -> None:
        self.registry = FakeDiscoveryService("2")
        self.registry.put(f"{TOKEN_PREFIX}/members/1", "a=http://x:2380")
        self.assertIn("two members with the same name: a", self.discovery_error())

    def test_invalid_discovery_flags_fail_before_any_request(self) -> None:
        joins = config("a", "--initial-cluster-state=existing")
        self.assertIn("only bootstraps a cluster", self.discovery_error(joins, ConfigError))
        self.assertIn(
            "--discovery-endpoints: invalid endpoint 'r1'",
            self.discovery_error(config(endpoints="r1"), ConfigError),
        )
        self.assertEqual(0, self.registry.call_count)


class RetryTests(DiscoveryCase):
    """A discovery service that is temporarily unavailable."""

    def test_discovery_retries_with_capped_exponential_backoff(self) -> None:
        self.registry.error = UnsentError("no endpoint was reached")
        waiting = self.register(config())
        for call_count, seconds in enumerate((2, 4, 8, 16, 32, 64, 128, 256, 256), 1):
            self.clock.advance(seconds - 0.1)
            self.assertEqual(call_count, self.registry.call_count)
            self.clock.advance(0.1)
            self.assertEqual(call_count + 1, self.registry.call_count)
        self.registry.error = None
        self.clock.advance(256)
        self.assertNoResult(waiting)
        self.assertEqual(2, len(self.registry.values))
        waiting.addErrback(lambda _: None).cancel()

    def test_discovery_request_timeout_flag_sets_the_call_timeout(self) -> None:
        waiting = self.register(config("a", "--discovery-request-timeout=3s"))
        self.assertEqual(3.0, self.registry.open[0].options["call_seconds"])
        waiting.addErrback(lambda _: None).cancel()

    def test_discovery_watch_is_recreated_after_failure_or_cancellation(self) -> None:
        waiting = self.register(config())
        [channel] = self.registry.open
        channel.watches[0].ended.errback(UnansweredError("gone"))
        self.clock.advance(2)
        self.assertEqual(2, len(channel.watches))
        self.registry.notify_watches(WatchResponse(canceled=True, cancel_reason="no leader"))
        self.clock.advance(2)
        self.assertEqual(3, len(channel.watches))
        for name in "bc":
            self.register(config(name))
        self.successResultOf(waiting)

    def test_compacted_discovery_watch_is_recreated_immediately(self) -> None:
        waiting = self.register(config())
        self.registry.notify_watches(WatchResponse(canceled=True, compact_revision=99))
        self.assertEqual(2, len(self.registry.open[0].watches))
        waiting.addErrback(lambda _: None).cancel()

    def test_cancelling_discovery_closes_its_channel_and_timers_at_once(self) -> None:

        def wait_for_others() -> None:
            """No setup is needed."""

        def wait_for_response() -> None:
            self.registry.silent = True

        def wait_for_backoff() -> None:
            self.registry.error = UnsentError("no endpoint was reached")

        for prepare in (wait_for_others, wait_for_response, wait_for_backoff):
            self.registry = FakeDiscoveryService()
            prepare()
            waiting = self.register(config())
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
            self.assertEqual(([], []), (self.registry.open, self.clock.getDelayedCalls()))


class LoginTests(DiscoveryCase):
    """A discovery service that requires authentication."""

    def test_discovery_password_comes_from_the_user_flag_or_its_own_flag(self) -> None:
        for flags in (["--discovery-user=u:p:q"], ["--discovery-user=u", "--discovery-password=p:q"]):
            waiting = self.register(config("a", *flags))
            options = self.registry.open[0].options
            self.assertEqual(("u", "p:q"), (options["user"], options["password"]))
            waiting.addErrback(lambda _: None).cancel()

    def test_wrong_discovery_password_fails_without_retrying(self) -> None:
        self.registry.error = AuthFailedError()
        self.assertIn(
            "invalid user ID or password", self.discovery_error(config("a", "--discovery-user=u:p"))
        )


class DialerTests(SynchronousTestCase):
    """Connection settings for the discovery service."""

    def setUp(self) -> None:
        self.patch(v3_discovery, "Dialer", lambda *arguments: arguments)

    def dialer(self, *flags: str) -> Any:
        return discovery_dialer(config("a", *flags), None)

    def test_any_discovery_tls_flag_overrides_the_insecure_default(self) -> None:
        self.assertIsNone(self.dialer()[1])
        self.assertEqual("", self.dialer("--discovery-insecure-transport=false")[1].trusted_ca_file)
        self.assertEqual("ca", self.dialer("--discovery-cacert=ca")[1].trusted_ca_file)
        self.assertTrue(self.dialer("--discovery-insecure-skip-tls-verify")[1].skip_verify)
        tls = self.dialer("--discovery-cert=c", "--discovery-key=k")[1]
        self.assertEqual(("c", "k"), (tls.cert_file, tls.key_file))

    def test_discovery_dial_and_keepalive_flags_reach_the_dialer(self) -> None:
        names = ("dial-timeout", "keepalive-time", "keepalive-timeout")
        flags = [f"--discovery-{name}={seconds}s" for seconds, name in enumerate(names, 1)]
        self.assertEqual((1.0, 2.0, 3.0), self.dialer(*flags)[2:5])


class CertificateFileTests(SynchronousTestCase):
    def test_unreadable_discovery_certificate_is_a_config_error(self) -> None:
        with self.assertRaisesRegex(ConfigError, "--discovery-cert, .*nowhere"):
            discovery_dialer(config("a", "--discovery-cacert=/nowhere"), Clock())
