"""Negotiation of the cluster version."""

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.apply import request as kinds
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import EtcdError, NotPrimaryError, TimeoutError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.compatibility.versions import VERSION_POLL_SECONDS, VersionMonitor


class FakePeers:
    """Responds to version RPCs with a canned reply for each member."""

    def __init__(self) -> None:
        self.rpc = self
        self.handlers: dict[str, Any] = {}
        self.replies: dict[int, Any] = {}

    def ask(self, member: int, kind, body: bytes) -> Deferred[bytes]:
        reply = self.replies.get(member, TimeoutError())
        return fail(reply) if isinstance(reply, EtcdError) else succeed(reply)


class VersionsTests(SynchronousTestCase):
    """A leader with two others."""

    def setUp(self) -> None:
        self.clock, self.peers = Clock(), FakePeers()
        self.cluster = Cluster(WriteBuffer(MemoryBackend()))
        for number in (1, 2, 3):
            self.cluster.add(Member(number, (f"http://{number}:2380",)))
        self.proposed: list[str] = []
        peers: Any = self.peers
        self.versions = VersionMonitor(self.clock, self.cluster, 1, "3.6.14", peers, self.propose, bool)

    def propose(self, kind: str, request: Any, waiter: Any) -> None:
        self.proposed.append(
            request.ver if kind == kinds.CLUSTER_VERSION_SET else f"{kind} {request.enabled}"
        )

    def test_cluster_version_is_the_lowest_member_version(self) -> None:
        self.peers.replies = {2: b"3.6.2", 3: b"3.5.9"}
        self.versions.start_as_leader()
        self.assertEqual(["3.5.0"], self.proposed)
        self.assertEqual(b"3.6.14", self.successResultOf(self.peers.rpc.handlers["version"](b"")))

    def test_cluster_version_rises_only_when_all_members_report_a_newer_one(self) -> None:
        self.cluster.set_version("3.5.0")
        self.peers.replies = {2: b"3.6.2"}
        self.versions.start_as_leader()
        self.peers.replies[3] = b"nonsense"
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual([], self.proposed)
        self.peers.replies[3] = b"3.6.0"
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["3.6.0"], self.proposed)

    def test_downgrade_lowers_the_version_and_ends_when_all_members_run_it(self) -> None:
        self.cluster.set_version("3.6.0")
        self.cluster.set_downgrade("3.5.0")
        self.patch(self.versions, "_local_version", "3.5.21")
        self.peers.replies = {2: b"3.6.2", 3: b"3.6.14"}
        self.versions.start_as_leader()
        self.assertEqual([], self.proposed, "one that runs it already would be two lower than itself")
        self.patch(self.versions, "_local_version", "3.6.14")
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["3.5.0"], self.proposed)
        self.cluster.set_version("3.5.0")
        self.patch(self.versions, "_local_version", "3.5.21")
        for others in ({2: b"3.6.2", 3: b"3.5.2"}, {2: b"3.5.1"}):
            self.peers.replies = dict(others)
            self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["3.5.0"], self.proposed)
        self.peers.replies[3] = b"3.5.2"
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["3.5.0", "downgrade_info_set False"], self.proposed)

    def test_downgrade_is_checked_at_the_configured_interval_or_never_for_zero(self) -> None:
        self.cluster.set_version("3.5.0")
        self.cluster.set_downgrade("3.5.0")
        peers: Any = self.peers
        for seconds, polls in ((0.0, 99), (3 * VERSION_POLL_SECONDS, 3)):
            self.versions.stop()
            self.peers.replies = {2: b"3.6.2", 3: b"3.5.2"}
            self.versions = VersionMonitor(
                self.clock, self.cluster, 1, "3.5.9", peers, self.propose, bool, seconds
            )
            self.versions.start_as_leader()
            self.peers.replies = {2: b"3.5.2", 3: b"3.5.2"}
            for _ in range(polls - 1):
                self.clock.advance(VERSION_POLL_SECONDS)
                self.assertEqual([], self.proposed)
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["downgrade_info_set False"], self.proposed)

    def test_former_leader_ignores_late_version_responses(self) -> None:
        delayed_replies: list[Deferred[bytes]] = [Deferred(), Deferred()]
        remaining = iter(delayed_replies)
        self.patch(self.peers, "ask", lambda *_: next(remaining))
        self.versions.start_as_leader()
        self.versions.stop()
        for reply in delayed_replies:
            reply.callback(b"3.6.0")
        self.assertEqual(([], []), (self.proposed, self.clock.getDelayedCalls()))

    def test_known_cluster_version_is_logged_at_startup(self):
        self.cluster.set_version("3.6.0")
        with captured_logs() as events:
            VersionMonitor(self.clock, self.cluster, 1, "3.6.0", self.versions._peers, lambda *_: None, bool)
        self.assertEqual(
            ["enabled capabilities for version cluster_version=3.6"], [*map(formatEvent, events)]
        )

    def test_each_version_or_downgrade_change_is_logged_once(self) -> None:
        with captured_logs() as events:
            for version, target in (
                ("3.5.0", ""),
                ("3.5.0", ""),
                ("3.6.0", ""),
                ("3.6.0", "3.5.0"),
                ("3.6.0", ""),
                ("3.6.0", "3.5.0"),
                ("3.5.0", "3.5.0"),
                ("3.5.0", ""),
            ):
                self.cluster.set_version(version)
                self.cluster.set_downgrade(target)
                self.versions.log_version_change()
        self.assertEqual(
            [
                "set initial cluster version cluster_version=3.5.0",
                "enabled capabilities for version cluster_version=3.5",
                "updated cluster version from=3.5.0 to=3.6.0",
                "enabled capabilities for version cluster_version=3.6",
                "cluster downgrade enabled target_version=3.5.0",
                "the downgrade was cancelled target_version=3.5.0",
                "cluster downgrade enabled target_version=3.5.0",
                "updated cluster version from=3.6.0 to=3.5.0",
                "enabled capabilities for version cluster_version=3.5",
                "the cluster has been downgraded cluster_version=3.5.0",
            ],
            [formatEvent(event) for event in events],
        )

    def test_rejected_version_proposal_is_retried_at_the_next_poll(self) -> None:
        self.peers.replies = {2: b"3.6.2", 3: b"3.6.2"}
        self.patch(self.versions, "_propose", self.refuse)
        self.versions.start_as_leader()
        self.patch(self.versions, "_propose", self.propose)
        self.clock.advance(VERSION_POLL_SECONDS)
        self.assertEqual(["3.6.0"], self.proposed)

    def refuse(self, *_: Any) -> None:
        raise NotPrimaryError
