"""Silent, slow or broken peers delay neither a bootstrap nor a join for long."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionRefusedError, DNSLookupError
from twisted.internet.testing import StringTransportWithDisconnection
from twisted.trial.unittest import SynchronousTestCase

from tests.runtime.joining.test_static import CLUSTER_ID, URLS, config, member_json
from tests.tiers import extended
from twistedetcd.cluster.member import member_id
from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.member_data.initial_cluster import JoinInfo, compute_bootstrap_join_info
from twistedetcd.protocols.http1.client import HTTPClient, HTTPResponse
from twistedetcd.runtime.joining import static as joining
from twistedetcd.runtime.joining.static import PEER_QUERY_TIMEOUT_SECONDS, prepare_first_start
from twistedetcd.testing.clock import SimulatedClock

Connect = Callable[["Servers", Any], Deferred[Any]]


def http_response(body: object, cluster: int, status: str = "200 OK") -> bytes:
    """Return an HTTP/1.1 response with a JSON body."""
    text = json.dumps(body).encode()
    head = f"HTTP/1.1 {status}\r\nX-Etcd-Cluster-ID: {cluster:x}\r\nContent-Length: {len(text)}\r\n\r\n"
    return head.encode() + text


def sends(data: bytes, every: float = 0.0, after: float = 0.0) -> Connect:
    """Return a server that sends the data, at once or one byte at a time."""

    def connect(servers: Servers, factory: Any) -> Deferred[Any]:
        protocol = servers.connected(factory)
        pieces = [data[at : at + 1] for at in range(len(data))] if every else [data]
        for number, piece in enumerate(pieces):
            servers.clock.callLater(after + every * number, servers.send, protocol, piece)
        return succeed(protocol)

    return connect


def closes(servers: Servers, factory: Any) -> Deferred[Any]:
    """A server that closes connections at once."""
    protocol = servers.connected(factory)
    servers.clock.callLater(0, servers.close, protocol)
    return succeed(protocol)


def never_resolves(servers: Servers, factory: Any) -> Deferred[Any]:
    """A connection attempt whose DNS lookup never finishes."""
    return Deferred()


FAULTY_SERVERS: Mapping[str, Connect] = {
    "silent": sends(b""),
    "refuses": lambda servers, factory: fail(ConnectionRefusedError()),
    "closes at once": closes,
    "trickles": sends(http_response([member_json("b", 2)] * 50, CLUSTER_ID), every=0.5),
    "trickles a head": sends(b"HTTP/1.1 200 OK\r\n" + b"x" * 1000, every=0.5),
    "answers 503": sends(http_response("not yet", CLUSTER_ID, "503 Service Unavailable")),
    "answers nonsense": sends(b"\x00\x00\x00\x00"),
    "has no address": lambda servers, factory: fail(DNSLookupError()),
    "is looked up for ever": never_resolves,
}


class Servers:
    """The fake server at each URL. An unlisted URL accepts connections and sends nothing."""

    def __init__(self, clock: SimulatedClock, servers_by_url: Mapping[str, Connect]) -> None:
        self.clock = clock
        self.servers_by_url = servers_by_url

    def endpoint(self, url: str) -> Any:
        server = self.servers_by_url.get(
            url, self.servers_by_url.get(url.rpartition("/")[0], FAULTY_SERVERS["silent"])
        )
        return _Endpoint(lambda factory: server(self, factory))

    def connected(self, factory: Any) -> Any:
        protocol = factory.buildProtocol(None)
        transport = StringTransportWithDisconnection()
        transport.protocol = protocol
        protocol.makeConnection(transport)
        return protocol

    def close(self, protocol: Any) -> None:
        if protocol.transport.connected:
            protocol.transport.loseConnection()

    def send(self, protocol: Any, data: bytes) -> None:
        if protocol.transport.connected and data:
            protocol.dataReceived(data)


class _Endpoint:
    def __init__(self, connect: Callable[[Any], Deferred[Any]]) -> None:
        self.connect = connect


class FaultyPeerCase(SynchronousTestCase):
    """Runs the checks before a first start while a peer is faulty."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()

    def prepare_first_start(
        self, member_config: Config, servers_by_url: Mapping[str, Connect]
    ) -> Deferred[JoinInfo | None]:
        servers = Servers(self.clock, servers_by_url)

        async def get(url: str, path: str) -> HTTPResponse:
            return await HTTPClient(self.clock, lambda _: servers.endpoint(url + path)).get(url, path)

        starting = Deferred.fromCoroutine(prepare_first_start(member_config, get, self.clock))
        self.clock.advance(0.01)
        return starting


class BootstrapTests(FaultyPeerCase):
    """An initial member checks whether it was part of the cluster before."""

    def setUp(self) -> None:
        super().setUp()
        self.config = config("a")
        self.member_id = member_id((URLS["a"],), "etcd-cluster")
        self.cluster = compute_bootstrap_join_info(self.config).cluster_id

    def test_distant_peer_gets_more_time_with_a_longer_election_timeout(self) -> None:
        seconds = 2 * PEER_QUERY_TIMEOUT_SECONDS
        reports_started = sends(
            http_response([member_json("a", self.member_id)], self.cluster), after=seconds
        )
        starting = self.prepare_first_start(
            config("a", "--election-timeout=3000"), {URLS["b"]: reports_started}
        )
        self.clock.advance(seconds)
        self.assertIn(
            "already been bootstrapped", self.failureResultOf(starting, MemberError).getErrorMessage()
        )

    def test_peer_client_waits_longer_with_a_longer_election_timeout(self) -> None:
        self.patch(joining, "open_peer_network", lambda config, reactor: Servers(self.clock, {}))
        client = joining.create_peer_http_client(config("a", "--election-timeout=3000"), self.clock)
        fetching = Deferred.fromCoroutine(client.get(URLS["b"], "/members"))
        self.clock.advance(29)
        self.assertNoResult(fetching)
        self.clock.advance(1)
        self.failureResultOf(fetching)

    @extended
    def test_one_peer_that_knows_the_member_prevents_bootstrap_despite_faulty_peers(self) -> None:
        reports_started = sends(
            http_response([member_json("a", self.member_id)], self.cluster),
            after=PEER_QUERY_TIMEOUT_SECONDS - 0.1,
        )
        for name, faulty in FAULTY_SERVERS.items():
            for bad, good in (("b", "c"), ("c", "b")):
                starting = self.prepare_first_start(
                    self.config, {URLS[bad]: faulty, URLS[good]: reports_started}
                )
                self.clock.advance(PEER_QUERY_TIMEOUT_SECONDS)
                failure = self.failureResultOf(starting, MemberError)
                self.assertIn("has already been bootstrapped", failure.getErrorMessage(), name)

    def test_bootstrap_waits_for_other_peers_after_one_reports_it_unstarted(self) -> None:
        reports_unstarted = sends(
            http_response([member_json("a", self.member_id, clientURLs=None)], self.cluster)
        )
        reports_started = sends(http_response([member_json("a", self.member_id)], self.cluster), after=1.0)
        starting = self.prepare_first_start(
            self.config, {URLS["b"]: reports_unstarted, URLS["c"]: reports_started}
        )
        self.assertNoResult(starting)
        self.clock.advance(1.0)
        self.failureResultOf(starting, MemberError)

    def test_bootstrap_proceeds_within_the_timeout_if_all_peers_are_faulty(self) -> None:
        for name, faulty in FAULTY_SERVERS.items():
            starting = self.prepare_first_start(self.config, {URLS["b"]: faulty, URLS["c"]: faulty})
            self.clock.advance(PEER_QUERY_TIMEOUT_SECONDS)
            self.assertIsNone(self.successResultOf(starting), name)

    def test_bootstrap_proceeds_at_once_when_every_peer_has_responded_or_failed(self) -> None:
        reports_unstarted = sends(http_response([member_json("b", 2, clientURLs=None)], self.cluster))
        starting = self.prepare_first_start(
            self.config, {URLS["b"]: reports_unstarted, URLS["c"]: FAULTY_SERVERS["refuses"]}
        )
        self.assertIsNone(self.successResultOf(starting))

    def test_response_from_one_url_of_a_peer_is_sufficient(self) -> None:
        cluster = {"a": URLS["a"], "b": f"{URLS['b']},b=http://10.1.0.2:2380"}
        member_config = config("a", cluster=cluster)
        reports_unstarted = sends(
            http_response(
                [member_json("b", 2, clientURLs=None)], compute_bootstrap_join_info(member_config).cluster_id
            )
        )
        for url in (URLS["b"], "http://10.1.0.2:2380"):
            self.assertIsNone(
                self.successResultOf(self.prepare_first_start(member_config, {url: reports_unstarted}))
            )


class JoiningTests(FaultyPeerCase):
    """A member that joins an existing cluster."""

    def setUp(self) -> None:
        super().setUp()
        self.config = config("c", "--initial-cluster-state=existing")
        members = [member_json("a", 1), member_json("b", 2), {"id": 3, "peerURLs": [URLS["c"]]}]
        self.members = sends(http_response(members, CLUSTER_ID))
        self.version = sends(http_response({"etcdserver": "3.6.14", "etcdcluster": "3.6.0"}, CLUSTER_ID))

    @extended
    def test_join_succeeds_with_one_healthy_peer_despite_a_faulty_one(self) -> None:
        for name, faulty in FAULTY_SERVERS.items():
            for bad, good in (("a", "b"), ("b", "a")):
                servers_by_url = {
                    URLS[bad]: faulty,
                    f"{URLS[good]}/members": self.members,
                    f"{URLS[good]}/version": self.version,
                }
                starting = self.prepare_first_start(self.config, servers_by_url)
                self.clock.advance(PEER_QUERY_TIMEOUT_SECONDS)
                join_info = self.successResultOf(starting)
                assert join_info is not None
                self.assertEqual(3, join_info.local_member.id, name)

    def test_join_waits_for_a_slow_peer_if_no_other_responds(self) -> None:
        late = sends(http_response([member_json("a", 1)], CLUSTER_ID), after=2 * PEER_QUERY_TIMEOUT_SECONDS)
        starting = self.prepare_first_start(self.config, {URLS["a"]: late})
        self.clock.advance(2 * PEER_QUERY_TIMEOUT_SECONDS - 0.1)
        self.assertNoResult(starting)
        self.clock.advance(0.1)
        self.assertIn("member count", self.failureResultOf(starting, MemberError).getErrorMessage())
