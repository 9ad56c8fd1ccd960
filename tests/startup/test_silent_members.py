"""Members that are silent, slow or broken hold up neither a founder nor a member that joins."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionRefusedError, DNSLookupError
from twisted.internet.testing import StringTransportWithDisconnection
from twisted.trial.unittest import SynchronousTestCase

from tests.startup.test_joining import CLUSTER, URLS, config, fields
from twistedetcd.cluster.member import member_id
from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.protocols.http1.client import HTTPClient
from twistedetcd.startup.initial_cluster import JoinInfo, initial_cluster_of
from twistedetcd.startup.joining import ANSWER_SECONDS, enter
from twistedetcd.testing.clock import SimulatedClock

Connect = Callable[["Servers", Any], Deferred[Any]]


def answer(body: object, cluster: int, status: str = "200 OK") -> bytes:
    """An answer of HTTP/1.1."""
    text = json.dumps(body).encode()
    head = f"HTTP/1.1 {status}\r\nX-Etcd-Cluster-ID: {cluster:x}\r\nContent-Length: {len(text)}\r\n\r\n"
    return head.encode() + text


def says(data: bytes, every: float = 0.0, after: float = 0.0) -> Connect:
    """A server that says something, at once or a byte at a time."""

    def connect(servers: Servers, factory: Any) -> Deferred[Any]:
        protocol = servers.connected(factory)
        pieces = [data[at : at + 1] for at in range(len(data))] if every else [data]
        for number, piece in enumerate(pieces):
            servers.clock.callLater(after + every * number, servers.say, protocol, piece)
        return succeed(protocol)

    return connect


def closes(servers: Servers, factory: Any) -> Deferred[Any]:
    """A server that closes connections at once."""
    protocol = servers.connected(factory)
    servers.clock.callLater(0, servers.close, protocol)
    return succeed(protocol)


def moves(servers: Servers, factory: Any) -> Deferred[Any]:
    """A name that is looked up for longer than anybody waits."""
    return Deferred()


TROUBLE: Mapping[str, Connect] = {
    "silent": says(b""),
    "refuses": lambda servers, factory: fail(ConnectionRefusedError()),
    "closes at once": closes,
    "trickles": says(answer([fields("b", 2)] * 50, CLUSTER), every=0.5),
    "trickles a head": says(b"HTTP/1.1 200 OK\r\n" + b"x" * 1000, every=0.5),
    "answers 503": says(answer("not yet", CLUSTER, "503 Service Unavailable")),
    "answers nonsense": says(b"\x00\x00\x00\x00"),
    "has no address": lambda servers, factory: fail(DNSLookupError()),
    "is looked up for ever": moves,
}


class Servers:
    """What is at each URL; a URL that is not there is silent."""

    def __init__(self, clock: SimulatedClock, places: Mapping[str, Connect]) -> None:
        self.clock = clock
        self.places = places

    def endpoint(self, url: str) -> Any:
        place = self.places.get(url, self.places.get(url.rpartition("/")[0], TROUBLE["silent"]))
        return _Endpoint(lambda factory: place(self, factory))

    def connected(self, factory: Any) -> Any:
        protocol = factory.buildProtocol(None)
        transport = StringTransportWithDisconnection()
        transport.protocol = protocol
        protocol.makeConnection(transport)
        return protocol

    def close(self, protocol: Any) -> None:
        if protocol.transport.connected:
            protocol.transport.loseConnection()

    def say(self, protocol: Any, data: bytes) -> None:
        if protocol.transport.connected and data:
            protocol.dataReceived(data)


class _Endpoint:
    def __init__(self, connect: Callable[[Any], Deferred[Any]]) -> None:
        self.connect = connect


class SilentCase(SynchronousTestCase):
    """A member enters while another one is in trouble."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()

    def enter(self, of: Config, places: Mapping[str, Connect]) -> Deferred[JoinInfo | None]:
        pages = HTTPClient(self.clock, Servers(self.clock, places).endpoint)
        entering = Deferred.fromCoroutine(enter(of, pages.get, self.clock))
        self.clock.advance(0.01)
        return entering


class FounderTests(SilentCase):
    """A founder asks whether it was part of the cluster before."""

    def setUp(self) -> None:
        super().setUp()
        self.config = config("a")
        self.number = member_id((URLS["a"],), "etcd-cluster")
        self.cluster = initial_cluster_of(self.config).cluster_id

    def test_lost_data(self) -> None:
        """One member that says so in time is enough, whatever is wrong with the others."""
        knows = says(answer([fields("a", self.number)], self.cluster), after=ANSWER_SECONDS - 0.1)
        for name, trouble in TROUBLE.items():
            for bad, good in (("b", "c"), ("c", "b")):
                entering = self.enter(self.config, {URLS[bad]: trouble, URLS[good]: knows})
                self.clock.advance(ANSWER_SECONDS)
                failure = self.failureResultOf(entering, MemberError)
                self.assertIn("has already been bootstrapped", failure.getErrorMessage(), name)

    def test_one_does_not_know(self) -> None:
        """A founder that knows nothing yet speaks for nobody else."""
        fresh = says(answer([fields("a", self.number, clientURLs=None)], self.cluster))
        knows = says(answer([fields("a", self.number)], self.cluster), after=1.0)
        entering = self.enter(self.config, {URLS["b"]: fresh, URLS["c"]: knows})
        self.assertNoResult(entering)
        self.clock.advance(1.0)
        self.failureResultOf(entering, MemberError)

    def test_goes_on(self) -> None:
        """While nobody says so it begins, after a few seconds at most."""
        for name, trouble in TROUBLE.items():
            entering = self.enter(self.config, {URLS["b"]: trouble, URLS["c"]: trouble})
            self.clock.advance(ANSWER_SECONDS)
            self.assertIsNone(self.successResultOf(entering), name)

    def test_waits_for_nobody(self) -> None:
        """When all have answered, or cannot, it begins at once."""
        fresh = says(answer([fields("b", 2, clientURLs=None)], self.cluster))
        entering = self.enter(self.config, {URLS["b"]: fresh, URLS["c"]: TROUBLE["refuses"]})
        self.assertIsNone(self.successResultOf(entering))

    def test_several_urls(self) -> None:
        """One URL of a member is enough."""
        cluster = {"a": URLS["a"], "b": f"{URLS['b']},b=http://10.1.0.2:2380"}
        of = config("a", cluster=cluster)
        fresh = says(answer([fields("b", 2, clientURLs=None)], initial_cluster_of(of).cluster_id))
        for url in (URLS["b"], "http://10.1.0.2:2380"):
            self.assertIsNone(self.successResultOf(self.enter(of, {url: fresh})))


class JoiningTests(SilentCase):
    """A member joins."""

    def setUp(self) -> None:
        super().setUp()
        self.config = config("c", "--initial-cluster-state=existing")
        members = [fields("a", 1), fields("b", 2), {"id": 3, "peerURLs": [URLS["c"]]}]
        self.members = says(answer(members, CLUSTER))
        self.version = says(answer({"etcdserver": "3.6.14", "etcdcluster": "3.6.0"}, CLUSTER))

    def test_one_answers(self) -> None:
        """The answers of one member are enough, whatever is wrong with the other."""
        for name, trouble in TROUBLE.items():
            for bad, good in (("a", "b"), ("b", "a")):
                places = {
                    URLS[bad]: trouble,
                    f"{URLS[good]}/members": self.members,
                    f"{URLS[good]}/version": self.version,
                }
                entering = self.enter(self.config, places)
                self.clock.advance(ANSWER_SECONDS)
                entrance = self.successResultOf(entering)
                assert entrance is not None
                self.assertEqual(3, entrance.ourselves.id, name)

    def test_slow(self) -> None:
        """Without any answer there is no start, so a slow one is waited for."""
        late = says(answer([fields("a", 1)], CLUSTER), after=2 * ANSWER_SECONDS)
        entering = self.enter(self.config, {URLS["a"]: late})
        self.clock.advance(2 * ANSWER_SECONDS - 0.1)
        self.assertNoResult(entering)
        self.clock.advance(0.1)
        self.assertIn("member count", self.failureResultOf(entering, MemberError).getErrorMessage())
