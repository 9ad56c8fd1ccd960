"""Publication of a member's name and client URLs."""

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import Code
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.types import NO_MEMBER, ConfChange, ConfChangeType
from twistedetcd.server.reconfiguration.publishing import (
    PUBLISH_RETRY_SECONDS,
    PUBLISH_RETRY_SECONDS_MAX,
    AttributePublisher,
)
from twistedetcd.server.wait import Waiter

LEADER_ID = 8
UNNAMED = Member(7, ("http://a:1",))
NAMED = UNNAMED._replace(name="a", client_urls=("http://a:2",))


class PublishingTests(SynchronousTestCase):
    """The proposal is repeated until it is applied."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.cluster = Cluster(WriteBuffer(MemoryBackend()))
        self.change(UNNAMED, ConfChangeType.ADD_NODE)
        self.proposed: list[Any] = []
        self.publisher = AttributePublisher(self.clock, NAMED, self.cluster, self.propose)
        self.publisher.start()
        self.publisher.on_leader_changed(LEADER_ID)

    def restart(self) -> None:
        """Replace the publisher with that of a member whose attributes the cluster already has."""
        self.publisher.stop()
        self.cluster.set_attributes(7, NAMED.name, NAMED.client_urls)
        self.proposed.clear()
        self.publisher = AttributePublisher(self.clock, NAMED, self.cluster, self.propose)
        self.publisher.start()

    def change(self, member: Member, kind: ConfChangeType) -> None:
        self.assertIsNone(self.cluster.apply(ConfChange(0, kind, member.id, member.to_conf_change_context())))

    def propose(self, kind: str, message: Any, waiter: Waiter | None) -> None:
        self.proposed.append(message)

    def test_member_attributes_are_proposed_again_until_applied(self) -> None:
        self.clock.pump([PUBLISH_RETRY_SECONDS] * 2)
        self.assertEqual(3, len(self.proposed))
        self.assertEqual("a", self.proposed[-1].member_attributes.name)
        self.cluster.set_attributes(7, NAMED.name, NAMED.client_urls)
        self.publisher.reply(b"")
        self.clock.pump([PUBLISH_RETRY_SECONDS] * 4)
        self.assertEqual(3, len(self.proposed))
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_publication_retries_back_off_to_a_limit_during_a_long_wait(self) -> None:
        self.clock.pump([PUBLISH_RETRY_SECONDS] * 300)
        self.proposed.clear()
        self.clock.pump([PUBLISH_RETRY_SECONDS_MAX / 4] * 40)
        self.assertEqual(10, len(self.proposed))

    def test_leader_change_resets_the_publication_backoff(self) -> None:
        self.clock.pump([PUBLISH_RETRY_SECONDS] * 300)
        self.proposed.clear()
        self.publisher.on_leader_changed(LEADER_ID + 1)
        self.clock.advance(PUBLISH_RETRY_SECONDS)
        self.assertEqual(2, len(self.proposed))

    def test_nothing_is_proposed_again_without_a_leader(self) -> None:
        self.publisher.on_leader_changed(NO_MEMBER)
        self.clock.pump([PUBLISH_RETRY_SECONDS] * 30)
        self.assertEqual(1, len(self.proposed))

    def test_restarted_follower_is_caught_up_only_after_applying_its_own_proposal(self) -> None:
        self.restart()
        self.publisher.on_leader_changed(LEADER_ID)
        self.assertEqual((1, False), (len(self.proposed), self.publisher.is_caught_up))
        self.publisher.reply(b"")
        self.assertTrue(self.publisher.is_caught_up)

    def test_restarted_member_that_becomes_the_leader_proposes_nothing(self) -> None:
        self.restart()
        self.publisher.on_leader_changed(NAMED.id)
        self.assertEqual(([], True), (self.proposed, self.publisher.is_caught_up))

    def test_leader_that_is_deposed_before_it_is_ready_proposes_as_a_follower(self) -> None:
        self.restart()
        self.publisher.on_leader_changed(NAMED.id)
        self.publisher.on_leader_changed(LEADER_ID)
        self.assertEqual((1, False), (len(self.proposed), self.publisher.is_caught_up))

    def test_rejected_proposal_of_member_attributes_is_retried(self) -> None:
        self.publisher.fail(Code.UNAVAILABLE, "etcdserver: no leader")
        self.clock.advance(PUBLISH_RETRY_SECONDS)
        self.assertEqual(2, len(self.proposed))

    def test_member_attributes_are_not_proposed_again_after_stop(self) -> None:
        self.publisher.stop()
        self.publisher.fail(Code.UNAVAILABLE, "etcdserver: server stopped")
        self.clock.advance(10 * PUBLISH_RETRY_SECONDS)
        self.assertEqual(1, len(self.proposed))
