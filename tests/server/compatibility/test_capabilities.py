"""An entry that some member could not apply is not proposed."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply import request as kinds
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import EtcdError, NotCapableError, TimeoutError, UnsupportedError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.compatibility.capabilities import (
    CAPABILITY_POLL_SECONDS,
    RECONNECTION_POLL_SECONDS,
    Capabilities,
    SavedCapabilities,
)
from twistedetcd.server.messaging.peer_rpcs import CAPABILITIES_RPC

KIND = kinds.DOWNGRADE_INFO_SET
FIRST_RELEASE_REPLY = UnsupportedError("this member does not answer 'capabilities'")


class FakePeers:
    """Responds to capability RPCs with a canned reply for each member."""

    is_stopped = False

    def __init__(self) -> None:
        self.rpc = self
        self.handlers: dict[str, Any] = {}
        self.replies: dict[int, Any] = {}

    def active_since(self, member):
        return None if isinstance(self.replies[member], TimeoutError) else 0.0

    def timeout_seconds(self, kind, wait_seconds):
        return kind.timeout.default_seconds

    def ask(self, member: int, kind, body: bytes, seconds_max: float) -> Deferred[bytes]:
        assert kind == CAPABILITIES_RPC
        reply = self.replies[member]
        if isinstance(reply, Deferred):
            return reply
        return fail(reply) if isinstance(reply, EtcdError) else succeed(reply)


class CapabilitiesTests(SynchronousTestCase):
    """A member with two others."""

    def setUp(self) -> None:
        self.peers: Any = FakePeers()
        self.clock = Clock()
        self.cluster = Cluster(WriteBuffer(MemoryBackend()))
        for number in (1, 2, 3):
            self.cluster.add(Member(number, (f"http://{number}:2380",), number == 3, f"m{number}"))
            self.cluster.set_attributes(number, f"m{number}", ("http://client:2379",))
        self.saved = [b""]
        self.restart()

    def restart(self):
        saved = SavedCapabilities(self.saved[-1], lambda content: succeed(self.saved.append(content)))
        self.capabilities = Capabilities(self.clock, self.cluster, 1, self.peers, saved)
        self.all_capabilities = self.successResultOf(self.peers.rpc.handlers[CAPABILITIES_RPC.name](b""))

    def check_and_wait(self, silently_misapplied: bool = False) -> Deferred[None]:
        checked = self.capabilities.check(KIND, silently_misapplied)
        while not checked.called:
            self.clock.advance(RECONNECTION_POLL_SECONDS)
        return checked

    def rejection_message(self, silently_misapplied: bool = False) -> str:
        checked = self.check_and_wait(silently_misapplied)
        return str(self.failureResultOf(checked, NotCapableError).value)

    def test_capability_check_passes_when_all_members_support_the_request_kind(self) -> None:
        self.assertEqual(
            {
                *kinds.SUPPORTED_KINDS,
                kinds.ALARM_CHANGE_CAPABILITY,
                kinds.ETCD_TOKENS_CAPABILITY,
                kinds.ETCD_HASH_CAPABILITY,
            },
            set(self.all_capabilities.decode().split()),
        )
        self.peers.replies = {2: self.all_capabilities, 3: b"put downgrade_info_set something_newer"}
        self.assertIsNone(self.successResultOf(self.capabilities.check(KIND, True)))

    def test_capability_check_fails_and_names_any_voter_or_learner_on_an_earlier_release(self) -> None:
        for others in (
            {2: FIRST_RELEASE_REPLY, 3: self.all_capabilities},
            {2: self.all_capabilities, 3: FIRST_RELEASE_REPLY},
            {2: self.all_capabilities, 3: b"put txn"},
        ):
            self.peers.replies = dict(others)
            name = "m2" if others[2] is FIRST_RELEASE_REPLY else "m3"
            for silently_misapplied in (False, True):
                self.assertIn(
                    f"member {name} runs an earlier release", self.rejection_message(silently_misapplied)
                )

    def test_unreachable_member_blocks_only_requests_that_old_releases_silently_misapply(self) -> None:
        self.peers.replies = {2: self.all_capabilities, 3: TimeoutError()}
        self.assertIn("member m3 has never reported", self.rejection_message(silently_misapplied=True))
        self.successResultOf(self.check_and_wait())

    def test_upgraded_member_that_is_reconnecting_is_not_taken_for_an_old_one(self):
        self.peers.replies = {2: self.all_capabilities, 3: FIRST_RELEASE_REPLY}
        self.rejection_message()
        self.peers.replies[3] = TimeoutError()
        checked = self.capabilities.check(KIND)
        self.clock.pump([RECONNECTION_POLL_SECONDS] * 5)
        self.peers.replies[3] = self.all_capabilities
        self.clock.advance(RECONNECTION_POLL_SECONDS)
        self.successResultOf(checked)

    def test_member_that_never_started_does_not_block_the_capability_check(self):
        self.cluster.add(Member(4, ("http://4:2380",), name="initial"))
        self.peers.replies = {2: self.all_capabilities, 3: self.all_capabilities, 4: Deferred()}
        self.peers.active_since = lambda member: None
        self.successResultOf(self.capabilities.check(KIND, True))

    def test_reported_capabilities_survive_a_restart(self):
        for reply in (FIRST_RELEASE_REPLY, self.all_capabilities):
            self.peers.replies = {2: self.all_capabilities, 3: reply}
            self.capabilities.poll_stale_capabilities()
            self.restart()
            self.peers.replies = {2: TimeoutError(), 3: TimeoutError()}
            if reply is FIRST_RELEASE_REPLY:
                self.assertIn("m3 runs an earlier release", self.rejection_message())
        self.successResultOf(self.capabilities.check(KIND, True))

    def test_damaged_capabilities_file_is_treated_as_empty(self):
        self.saved.append(b"2 put\n\xff")
        self.restart()
        self.peers.replies = {2: TimeoutError(), 3: self.all_capabilities}
        self.assertIn("m2 has never reported", self.rejection_message(True))

    def test_members_are_polled_until_each_has_reported_its_capabilities(self) -> None:
        self.peers.replies = {2: self.all_capabilities, 3: TimeoutError()}
        self.capabilities.poll_stale_capabilities()
        self.peers.replies = {2: TimeoutError(), 3: self.all_capabilities}
        self.clock.advance(CAPABILITY_POLL_SECONDS)
        self.peers.replies = {2: TimeoutError(), 3: TimeoutError()}
        self.assertIsNone(self.successResultOf(self.capabilities.check(KIND, True)))
        self.clock.advance(CAPABILITY_POLL_SECONDS)
        self.assertEqual([], self.clock.calls)

    def test_last_reported_capabilities_apply_while_a_member_is_unreachable(self) -> None:
        self.peers.replies = {2: self.all_capabilities, 3: self.all_capabilities}
        self.assertIsNone(self.successResultOf(self.capabilities.check(KIND, True)))
        self.peers.replies = {2: self.all_capabilities, 3: TimeoutError()}
        self.assertIsNone(self.successResultOf(self.capabilities.check(KIND, True)))
        self.peers.replies = {2: self.all_capabilities, 3: FIRST_RELEASE_REPLY}
        self.assertIn("m3 runs an earlier release", self.rejection_message())
        self.peers.replies = {2: self.all_capabilities, 3: TimeoutError()}
        self.assertIn("m3 runs an earlier release", self.rejection_message())

    def test_member_added_during_a_capability_check_is_also_asked_for_its_capabilities(self) -> None:
        delayed_reply: Deferred[bytes] = Deferred()
        self.peers.replies = {2: self.all_capabilities, 3: delayed_reply, 0xABC: FIRST_RELEASE_REPLY}
        checked = self.capabilities.check(KIND)
        self.cluster.add(Member(0xABC, ("http://4:2380",)))
        delayed_reply.callback(self.all_capabilities)
        self.assertIn("member abc runs", str(self.failureResultOf(checked, NotCapableError).value))

    def test_single_member_passes_the_check_without_peer_rpcs(self) -> None:
        cluster = Cluster(WriteBuffer(MemoryBackend()))
        cluster.add(Member(1, ("http://1:2380",)))
        self.assertIsNone(
            self.successResultOf(
                Capabilities(self.clock, cluster, 1, self.peers, SavedCapabilities(b"", succeed)).check(KIND)
            )
        )
