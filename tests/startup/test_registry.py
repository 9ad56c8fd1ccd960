"""Founders that find each other in a registry, which is in memory."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.channel import NetworkChannel
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.config import Config, parse
from twistedetcd.errors import AuthFailedError, ConfigError, MemberError
from twistedetcd.pb.rpc_pb2 import PutResponse, RangeResponse, WatchResponse
from twistedetcd.startup import registry
from twistedetcd.startup.initial_cluster import initial_cluster_of
from twistedetcd.startup.registry import register, registry_dialer

HOME = "/_etcd/registry/blue"
SIZE = f"{HOME}/_config/size"


def config(name: str = "a", *flags: str, endpoints: str = "r1:2379,r2:2379") -> Config:
    """A founder, whose URL has its name as host."""
    base = [f"--name={name}", f"--initial-advertise-peer-urls=http://{name}:2380"]
    registry = ["--discovery-token=blue", f"--discovery-endpoints={endpoints}"]
    return parse([*base, *registry, *flags], {}, lambda path: b"")


class Registry:
    """
    An etcd that keeps a registry, and the channels to it.

    Attributes:
        values: Its keys with their values, in the order in which they were made.
        refuses: What each call fails with.
        silent: Whether it answers nothing.
        before_put: Called before a value is stored.
        asked: How many calls there were.
        open: Channels that nobody has closed.
    """

    def __init__(self, size: str | None = "3") -> None:
        self.values: dict[str, str] = {} if size is None else {SIZE: size}
        self.refuses: Exception | None = None
        self.silent = False
        self.before_put = lambda: None
        self.asked = 0
        self.open: list[_Channel] = []

    def channel(self, *arguments: Any, **options: Any) -> Any:
        """See `NetworkChannel`."""
        NetworkChannel(*arguments, **options)  # which checks them
        self.open.append(_Channel(self, options))
        return self.open[-1]

    def put(self, key: str, value: str) -> None:
        self.values[key] = value
        self.tell(WatchResponse(events=[{}]))

    def tell(self, response: WatchResponse) -> None:
        """Tell everybody who watches."""
        for watch in [watch for one in self.open for watch in one.watches]:
            watch.received(response)


class _Channel:
    def __init__(self, registry: Registry, options: dict[str, Any]) -> None:
        self.registry = registry
        self.options = options
        self.watches: list[_Watch] = []

    def call(self, path: str, request: Any) -> Deferred[Any]:
        registry = self.registry
        registry.asked += 1
        if registry.refuses is not None:
            return fail(registry.refuses)
        answer: Deferred[Any] = getattr(self, path.rpartition("/")[2])(request)
        return Deferred() if registry.silent else answer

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
        self.asked = request.create_request


class RegistryCase(SynchronousTestCase):
    """A registry that expects three."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.registry = Registry()
        self.patch(
            registry, "NetworkChannel", lambda *given, **options: self.registry.channel(*given, **options)
        )

    def register(self, of: Config) -> Deferred[Config]:
        dial: Any = None  # is for the channel
        return Deferred.fromCoroutine(register(of, dial, self.clock))

    def refused(self, of: Config | None = None, kind: type[Exception] = MemberError) -> str:
        failure = self.failureResultOf(self.register(of or config()), kind)
        self.assertEqual([], self.registry.open)
        return str(failure.value)


class FoundersTests(RegistryCase):
    """Who founds the cluster."""

    def test_all(self) -> None:
        """Each waits until the last one has come; all see the same, and make the same ids of it."""
        waiting = [self.register(config(name)) for name in "cab"]
        founders = [self.successResultOf(one) for one in waiting]
        expected = {name: (f"http://{name}:2380",) for name in "abc"}
        self.assertEqual([expected] * 3, [dict(one.initial_cluster) for one in founders])
        self.assertEqual({"blue"}, {one.initial_cluster_token for one in founders})
        self.assertEqual(1, len({initial_cluster_of(one).cluster_id for one in founders}))
        self.assertEqual([], self.registry.open)

    def test_registered(self) -> None:
        """Keys and values are etcd's: this is what its release 3.6.8 registers for the same flags."""
        self.registry.values = {"/_etcd/registry/t1/_config/size": "3"}
        url = "http://127.0.0.1:24521"
        waiting = self.register(config("m2", "--discovery-token=t1", f"--initial-advertise-peer-urls={url}"))
        self.assertEqual(f"m2={url}", self.registry.values["/_etcd/registry/t1/members/26e92192c0e74562"])
        [watch] = self.registry.open[0].watches
        self.assertEqual(10, watch.asked.start_revision)
        waiting.addErrback(lambda _: None).cancel()

    def test_several_urls(self) -> None:
        """A founder may have several URLs."""
        self.registry = Registry("1")
        urls = "http://a:1", "http://a:2"
        alone = self.register(config("a", f"--initial-advertise-peer-urls={','.join(urls)}"))
        self.assertEqual({"a": urls}, dict(self.successResultOf(alone).initial_cluster))

    def test_too_many(self) -> None:
        """The first ones count, whoever comes later is told."""
        for name in "abc":
            self.register(config(name))
        self.assertEqual(
            "failed to join discovery cluster (discovery: cluster is full)", self.refused(config("d"))
        )
        self.assertEqual(4, len(self.registry.values))

    def test_overtaken(self) -> None:
        """So is one that was not too late when it looked."""
        for name in "ab":
            self.register(config(name))
        self.registry.before_put = lambda: self.registry.values.setdefault(
            f"{HOME}/members/1", "x=http://x:1"
        )
        self.assertIn("cluster is full", self.refused(config("c")))

    def test_again(self) -> None:
        """A founder that was ended while it waited takes its place again, even if that is the last one."""
        first = self.register(config("a"))
        first.cancel()
        self.failureResultOf(first, CancelledError)
        others = [self.register(config(name)) for name in "bc"]
        self.assertEqual(3, len(self.successResultOf(others[0]).initial_cluster))
        self.assertEqual(3, len(self.successResultOf(self.register(config("a"))).initial_cluster))

    def test_nonsense(self) -> None:
        """What is no member does not count."""
        self.registry.put(f"{HOME}/members/1", "\xff")
        for name in "ab":
            self.register(config(name))
        self.successResultOf(self.register(config("c")))


class ProblemTests(RegistryCase):
    """What is wrong is said in a sentence."""

    def test_size(self) -> None:
        """Somebody must have said how many there will be."""
        for size, text in (
            (None, "size key not found"),
            ("0", "is bad"),
            ("three", "is bad"),
            ("9" * 99, "is bad"),
        ):
            self.registry = Registry(size)
            self.assertIn(text, self.refused())

    def test_urls(self) -> None:
        """A founder whose URL is none makes a cluster that nobody can found."""
        self.registry = Registry("2")
        self.registry.put(f"{HOME}/members/1", "x=nowhere")
        self.assertIn("discovery: invalid peer URL", self.refused())

    def test_same_name(self) -> None:
        """Two founders of one name would be taken for one."""
        self.registry = Registry("2")
        self.registry.put(f"{HOME}/members/1", "a=http://x:2380")
        self.assertIn("two members with the same name: a", self.refused())

    def test_flags(self) -> None:
        """Flags that cannot be meant are refused before anybody is asked."""
        joins = config("a", "--initial-cluster-state=existing")
        self.assertIn("only bootstraps a cluster", self.refused(joins, ConfigError))
        self.assertIn(
            "--discovery-endpoints: invalid endpoint 'r1'", self.refused(config(endpoints="r1"), ConfigError)
        )
        self.assertEqual(0, self.registry.asked)


class TroubleTests(RegistryCase):
    """The registry is not always there."""

    def test_pauses(self) -> None:
        """After each failure there is a pause, twice as long as the last one, up to a limit."""
        self.registry.refuses = UnsentError("no endpoint was reached")
        waiting = self.register(config())
        for asked, seconds in enumerate((2, 4, 8, 16, 32, 64, 128, 256, 256), 1):
            self.clock.advance(seconds - 0.1)
            self.assertEqual(asked, self.registry.asked)
            self.clock.advance(0.1)
            self.assertEqual(asked + 1, self.registry.asked)
        self.registry.refuses = None
        self.clock.advance(256)
        self.assertNoResult(waiting)
        self.assertEqual(2, len(self.registry.values))
        waiting.addErrback(lambda _: None).cancel()

    def test_times(self) -> None:
        """An answer is waited for as long as the flag says."""
        waiting = self.register(config("a", "--discovery-request-timeout=3s"))
        self.assertEqual(3.0, self.registry.open[0].options["call_seconds"])
        waiting.addErrback(lambda _: None).cancel()

    def test_lost_while_waiting(self) -> None:
        """Who loses the watch goes on waiting with another one."""
        waiting = self.register(config())
        [channel] = self.registry.open
        channel.watches[0].ended.errback(UnansweredError("gone"))
        self.clock.advance(2)
        self.assertEqual(2, len(channel.watches))
        self.registry.tell(WatchResponse(canceled=True, cancel_reason="no leader"))
        self.clock.advance(2)
        self.assertEqual(3, len(channel.watches))
        for name in "bc":
            self.register(config(name))
        self.successResultOf(waiting)

    def test_compacted(self) -> None:
        """A watch that begins before the compact revision is made again."""
        waiting = self.register(config())
        self.registry.tell(WatchResponse(canceled=True, compact_revision=99))
        self.assertEqual(2, len(self.registry.open[0].watches))
        waiting.addErrback(lambda _: None).cancel()

    def test_stopped(self) -> None:
        """Whoever is stopped ends at once, whatever it waits for."""

        def wait_for_others() -> None:
            """As it is."""

        def wait_for_answer() -> None:
            self.registry.silent = True

        def wait_for_pause() -> None:
            self.registry.refuses = UnsentError("no endpoint was reached")

        for prepare in (wait_for_others, wait_for_answer, wait_for_pause):
            self.registry = Registry()
            prepare()
            waiting = self.register(config())
            waiting.cancel()
            self.failureResultOf(waiting, CancelledError)
            self.assertEqual(([], []), (self.registry.open, self.clock.getDelayedCalls()))


class LoginTests(RegistryCase):
    """A registry that does not take everybody."""

    def test_user(self) -> None:
        """The password may stand behind the name."""
        for flags in (["--discovery-user=u:p:q"], ["--discovery-user=u", "--discovery-password=p:q"]):
            waiting = self.register(config("a", *flags))
            options = self.registry.open[0].options
            self.assertEqual(("u", "p:q"), (options["user"], options["password"]))
            waiting.addErrback(lambda _: None).cancel()

    def test_refused(self) -> None:
        """A wrong password does not become right by trying again."""
        self.registry.refuses = AuthFailedError()
        self.assertIn("invalid user ID or password", self.refused(config("a", "--discovery-user=u:p")))


class DialerTests(SynchronousTestCase):
    """How the registry is spoken to."""

    def setUp(self) -> None:
        self.patch(registry, "Dialer", lambda *arguments: arguments)

    def dialer(self, *flags: str) -> Any:
        return registry_dialer(config("a", *flags), None)

    def test_tls(self) -> None:
        """Any flag of TLS overrules the one that says that there is none, which is the default."""
        self.assertIsNone(self.dialer()[1])
        self.assertEqual("", self.dialer("--discovery-insecure-transport=false")[1].trusted_ca_file)
        self.assertEqual("ca", self.dialer("--discovery-cacert=ca")[1].trusted_ca_file)
        self.assertTrue(self.dialer("--discovery-insecure-skip-tls-verify")[1].skip_verify)
        shown = self.dialer("--discovery-cert=c", "--discovery-key=k")[1]
        self.assertEqual(("c", "k"), (shown.cert_file, shown.key_file))

    def test_times(self) -> None:
        """Each time limit has its flag."""
        names = ("dial-timeout", "keepalive-time", "keepalive-timeout")
        flags = [f"--discovery-{name}={seconds}s" for seconds, name in enumerate(names, 1)]
        self.assertEqual((1.0, 2.0, 3.0), self.dialer(*flags)[2:5])


class FilesTests(SynchronousTestCase):
    """Certificates are files."""

    def test_missing(self) -> None:
        """One that cannot be read is told at once, with the flags."""
        with self.assertRaisesRegex(ConfigError, "--discovery-cert, .*nowhere"):
            registry_dialer(config("a", "--discovery-cacert=/nowhere"), Clock())
