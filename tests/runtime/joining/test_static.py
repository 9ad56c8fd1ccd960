"""What a new member requests from its peers before its first start."""

import json
from collections.abc import Mapping
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.cluster.member import member_id
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, MemberError
from twistedetcd.member_data.initial_cluster import JoinInfo, compute_bootstrap_join_info
from twistedetcd.peers.rafthttp.headers import ORIGIN_HEADER
from twistedetcd.protocols.http1.client import HTTPRequestError, HTTPResponse
from twistedetcd.runtime.joining.static import first_start_needs_network, prepare_first_start
from twistedetcd.testing.simulated_files import SimulatedFiles

URLS = {name: f"http://10.0.0.{number}:2380" for number, name in enumerate("abc", 1)}
CLUSTER_ID = 0xABC


def config(name: str, *flags: str, cluster: Mapping[str, str] = URLS) -> Config:
    listed = ",".join(f"{one}={url}" for one, url in cluster.items())
    url = f"--initial-advertise-peer-urls={cluster.get(name, 'http://10.0.0.9:2380')}"
    return parse([f"--name={name}", f"--initial-cluster={listed}", url, *flags], {}, lambda path: b"")


def member_json(name: str, number: int, **more: Any) -> dict[str, Any]:
    return {"id": number, "peerURLs": [URLS[name]], "name": name, "clientURLs": ["http://c"], **more}


class FakePeers:
    """Fake peers that serve the given responses by URL, and refuse all other connections."""

    def __init__(self, responses: Mapping[str, Any]) -> None:
        self.responses = responses
        self.requested_urls: list[str] = []

    async def get(self, peer_url: str, path: str) -> HTTPResponse:
        url = peer_url + path
        self.requested_urls.append(url)
        response = self.responses.get(url)
        if response is None:
            raise HTTPRequestError("connection refused")
        if isinstance(response, HTTPResponse):
            return response
        return HTTPResponse(json.dumps(response).encode(), {"x-etcd-cluster-id": f"{CLUSTER_ID:x}"})


class FirstStartCase(SynchronousTestCase):
    """Runs the checks before a first start against fake peers."""

    def prepare_first_start(self, member_config: Config, responses: Mapping[str, Any]) -> JoinInfo | None:
        self.peers = FakePeers(responses)
        return self.successResultOf(
            Deferred.fromCoroutine(prepare_first_start(member_config, self.peers.get, Clock()))
        )

    def startup_error(
        self, member_config: Config, responses: Mapping[str, Any], kind: type[Exception] = MemberError
    ) -> str:
        self.peers = FakePeers(responses)
        failure = self.failureResultOf(
            Deferred.fromCoroutine(prepare_first_start(member_config, self.peers.get, Clock())), kind
        )
        return str(failure.value)


class BootstrapTests(FirstStartCase):
    """A member that bootstraps a cluster."""

    def test_new_member_contacts_peers_unless_it_bootstraps_a_single_member_cluster(self) -> None:
        single_member = parse([], {}, lambda path: b"")
        files = SimulatedFiles(Random(1))
        self.assertFalse(first_start_needs_network(single_member, files))
        self.assertTrue(first_start_needs_network(config("a"), files))
        self.assertTrue(
            first_start_needs_network(
                parse(["--initial-cluster-state=existing"], {}, lambda path: b""), files
            )
        )
        by_token = ["--discovery-token=a", "--discovery-endpoints=b:1"]
        for discovery_flags in (by_token, ["--discovery-srv=a"]):
            self.assertTrue(first_start_needs_network(parse(discovery_flags, {}, lambda path: b""), files))

    def test_bootstrap_proceeds_if_no_peer_is_reachable(self) -> None:
        self.assertIsNone(self.prepare_first_start(config("a"), {}))
        self.assertEqual([f"{URLS['b']}/members", f"{URLS['c']}/members"], self.peers.requested_urls)

    def test_bootstrap_proceeds_if_peers_list_the_member_as_unstarted(self) -> None:
        number = member_id((URLS["a"],), "etcd-cluster")
        waiting = json.dumps([member_json("a", number, clientURLs=None), member_json("b", 2)]).encode()
        response = HTTPResponse(
            waiting, {"x-etcd-cluster-id": f"{compute_bootstrap_join_info(config('a')).cluster_id:x}"}
        )
        self.assertIsNone(self.prepare_first_start(config("a"), {f"{URLS['b']}/members": response}))

    def test_bootstrap_is_refused_if_a_peer_lists_the_member_as_started(self) -> None:
        """The member has lost its data, and may have voted before."""
        number = member_id((URLS["a"],), "etcd-cluster")
        self.assertIn(
            f"member {number:x} has already been bootstrapped",
            self.startup_error(config("a"), {f"{URLS['c']}/members": [member_json("a", number)]}),
        )

    def respond_as_b(self, origin: str, token: str = "etcd-cluster") -> dict[str, HTTPResponse]:
        members = [member_json("b", member_id((URLS["b"],), token))]
        headers = {"x-etcd-cluster-id": f"{CLUSTER_ID:x}", ORIGIN_HEADER: origin}
        return {f"{URLS['b']}/members": HTTPResponse(json.dumps(members).encode(), headers)}

    def test_bootstrap_is_refused_beside_a_restored_or_recovered_member(self) -> None:
        for origin in (f"restored-{1:032x}", f"recovered-{1:016x}"):
            error = self.startup_error(config("a"), self.respond_as_b(origin))
            self.assertIn(f"the member at {URLS['b']} was restored or recovered", error)

    def test_bootstrap_proceeds_beside_a_formed_member_or_a_restored_one_with_another_token(self) -> None:
        for peer in (self.respond_as_b(f"formed-{1:032x}"), self.respond_as_b(f"restored-{1:032x}", "old")):
            self.assertIsNone(self.prepare_first_start(config("a"), peer))

    def test_peer_of_another_cluster_causes_only_a_warning(self) -> None:
        others = {f"{URLS['b']}/members": [member_json("b", 2)]}
        with captured_logs() as events:
            self.assertIsNone(self.prepare_first_start(config("a"), others))
        [warning] = [event for event in events if event["log_level"].name == "warn"]
        self.assertIn("cluster ID mismatch", warning["reason"])

    def test_name_missing_from_initial_cluster_fails_before_any_request(self) -> None:
        self.assertIn('couldn\'t find local name "z"', self.startup_error(config("z"), {}, ConfigError))
        self.assertEqual([], self.peers.requested_urls)


class JoinTests(FirstStartCase):
    """A member that joins an existing cluster."""

    def setUp(self) -> None:
        self.config = config("c", "--initial-cluster-state=existing")
        self.members = [
            member_json("a", 1),
            member_json("b", 2),
            {"id": 3, "peerURLs": [URLS["c"]], "name": "", "isLearner": True},
        ]
        self.responses: dict[str, Any] = {
            f"{URLS['b']}/members": self.members,
            f"{URLS['a']}/version": {"etcdserver": "3.6.14", "etcdcluster": "3.6.0"},
        }

    def test_joining_member_takes_its_id_from_the_first_peer_that_responds(self) -> None:
        join_info = self.prepare_first_start(self.config, self.responses)
        assert join_info is not None
        ourselves = join_info.local_member
        self.assertEqual((3, "c", CLUSTER_ID), (ourselves.id, ourselves.name, join_info.cluster_id))
        self.assertEqual([1, 2, 3], [member.id for member in join_info.members])
        self.assertTrue(ourselves.is_learner)

    def test_join_fails_and_lists_each_error_if_no_peer_responds(self) -> None:
        text = self.startup_error(self.config, {})
        self.assertIn("cannot fetch cluster info from peer urls", text)
        self.assertIn(f"{URLS['a']}: connection refused; {URLS['b']}: connection refused", text)

    def test_malformed_member_list_is_reported_as_a_peer_error(self) -> None:
        header = {"x-etcd-cluster-id": "abc"}
        for response in (
            HTTPResponse(b"<html>", header),
            HTTPResponse(b"[]", header),
            HTTPResponse(b'[{"id": "x"}]', header),
            HTTPResponse(b"7", header),
            HTTPResponse(json.dumps(self.members).encode(), {}),
            HTTPResponse(b"[" * 100_000, header),
        ):
            self.responses[f"{URLS['b']}/members"] = response
            self.assertIn(f"{URLS['b']}: ", self.startup_error(self.config, self.responses))

    def test_join_fails_if_initial_cluster_omits_a_started_member(self) -> None:
        self.members.append({"id": 4, "peerURLs": ["http://10.0.0.4:2380"], "name": "d"})
        self.assertIn("member count is unequal", self.startup_error(self.config, self.responses))

    def test_join_fails_if_the_cluster_version_is_unsupported_or_undecided(self) -> None:
        self.responses[f"{URLS['a']}/version"] = {"etcdcluster": "3.9.0"}
        self.assertIn(
            "incompatible with current running cluster", self.startup_error(self.config, self.responses)
        )
        self.responses[f"{URLS['a']}/version"] = {"etcdcluster": "not_decided"}
        self.assertIn("its version is unknown", self.startup_error(self.config, self.responses))


class OldEtcdTests(FirstStartCase):
    def test_join_is_refused_if_the_peers_server_or_cluster_version_is_3_4(self) -> None:
        members = [member_json("a", 1), member_json("b", 2), member_json("c", 3, clientURLs=None)]
        for server, cluster in (("3.4.37", "3.4.0"), ("3.4.37", "3.0.0"), ("3.5.33", "3.4.0")):
            responses = {
                f"{URLS['a']}/members": members,
                f"{URLS['a']}/version": {"etcdserver": server, "etcdcluster": cluster},
            }
            self.assertIn(
                "incompatible", self.startup_error(config("c", "--initial-cluster-state=existing"), responses)
            )
