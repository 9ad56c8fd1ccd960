"""Membership changes are validated and take effect when they are applied."""

import json

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.legacytree import decode_membership, encode_membership
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import (
    BackendError,
    EtcdError,
    MemberExistError,
    MemberNotFoundError,
    MemberNotLearnerError,
    PeerURLExistError,
    TooManyLearnersError,
)
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.types import ConfChange, ConfChangeType
from twistedetcd.schema import MEMBERS, MEMBERS_REMOVED

MEMBER_1 = Member(1, ("http://a:2380",), name="one", client_urls=("http://a:2379",))
MEMBER_2 = Member(2, ("http://b:2380", "http://c:2380"))
LEARNER = Member(0x3F, ("http://d:2380",), is_learner=True)


def add_change(member: Member) -> ConfChange:
    kind = ConfChangeType.ADD_LEARNER_NODE if member.is_learner else ConfChangeType.ADD_NODE
    return ConfChange(7, kind, member.id, member.to_conf_change_context())


def promote_change(member_id: int) -> ConfChange:
    """Build the change that promotes a learner, as etcd encodes it."""
    context = json.dumps({"id": member_id, "peerURLs": None, "isPromote": True}).encode()
    return ConfChange(8, ConfChangeType.ADD_NODE, member_id, context)


def update_change(member_id: int, *peer_urls: str) -> ConfChange:
    return ConfChange(9, ConfChangeType.UPDATE_NODE, member_id, Member(member_id, peer_urls).to_json())


def remove_change(member_id: int) -> ConfChange:
    return ConfChange(10, ConfChangeType.REMOVE_NODE, member_id)


class ChangesCase(SynchronousTestCase):
    """A cluster of one member."""

    def setUp(self) -> None:
        self.backend = MemoryBackend()
        self.write_buffer = WriteBuffer(self.backend)
        self.cluster = Cluster(self.write_buffer)
        self.apply(add_change(MEMBER_1))

    def apply(self, *changes: ConfChange) -> None:
        """Apply valid changes, and check that the backend and the snapshot encoding agree with the result."""
        for change in changes:
            self.assertIsNone(self.cluster.validate_conf_change(change))
            self.assertIsNone(self.cluster.apply(change))
        restarted = self.restarted()
        self.assertEqual(self.cluster.members, restarted.members)
        self.assertEqual(self.cluster.removed, restarted.removed)
        dump = encode_membership(self.cluster.members, self.cluster.removed, self.cluster.version)
        self.assertEqual((self.cluster.members, self.cluster.removed), decode_membership(dump)[:2])

    def restarted(self) -> Cluster:
        """Return the cluster as a restarted member loads it."""
        cluster = Cluster(self.write_buffer)
        cluster.restore()
        return cluster

    def assert_refused(self, error: type[EtcdError], *changes: ConfChange) -> None:
        """Check that each change is rejected and has no effect."""
        before = self.cluster.members, self.cluster.removed, self.write_buffer.operations
        for change in changes:
            self.assertIsInstance(self.cluster.validate_conf_change(change), error)
            self.assertIsInstance(self.cluster.apply(change), error)
        after = self.cluster.members, self.cluster.removed, self.write_buffer.operations
        self.assertEqual(before, after)


class AddTests(ChangesCase):
    def test_change_type_decides_whether_new_member_is_a_learner(self) -> None:
        self.apply(add_change(MEMBER_2), add_change(LEARNER))
        self.assertEqual([MEMBER_1, MEMBER_2, LEARNER], self.cluster.members)
        self.assertEqual(([MEMBER_1, MEMBER_2], [LEARNER]), (self.cluster.voters, self.cluster.learners))
        self.apply(remove_change(LEARNER.id))
        change = add_change(LEARNER._replace(id=4))._replace(
            context=Member(4, ("http://e:2380",)).to_conf_change_context()
        )
        self.apply(change)
        self.assertEqual([Member(4, ("http://e:2380",), is_learner=True)], self.cluster.learners)

    def test_member_counts_as_started_once_it_has_a_name(self) -> None:
        self.assertEqual([True, False], [MEMBER_1.is_started, MEMBER_2.is_started])

    def test_members_are_found_by_id_and_peer_url(self) -> None:
        self.apply(add_change(MEMBER_2))
        self.assertEqual((MEMBER_1, None), (self.cluster.member(1), self.cluster.member(3)))
        self.assertEqual(MEMBER_2, self.cluster.member_by_peer_url("http://c:2380"))
        self.assertIsNone(self.cluster.member_by_peer_url("http://e:2380"))

    def test_duplicate_member_id_or_peer_url_is_rejected(self) -> None:
        self.assert_refused(MemberExistError, add_change(MEMBER_1), add_change(Member(1, ("http://e:2380",))))
        self.assert_refused(PeerURLExistError, add_change(Member(2, ("http://e:2380", "http://a:2380"))))

    def test_learner_over_the_configured_limit_is_rejected(self) -> None:
        """A duplicate peer URL is reported first."""
        self.apply(add_change(LEARNER))
        self.assert_refused(TooManyLearnersError, add_change(Member(4, ("http://e:2380",), is_learner=True)))
        self.assert_refused(PeerURLExistError, add_change(LEARNER._replace(id=4)))
        self.apply(add_change(MEMBER_2))
        two_learner_cluster = Cluster(self.write_buffer, learners_max=2)
        two_learner_cluster.restore()
        self.assertIsNone(
            two_learner_cluster.apply(add_change(Member(4, ("http://e:2380",), is_learner=True)))
        )
        self.assertEqual(2, len(two_learner_cluster.learners))

    def test_change_without_a_member_id_is_a_no_op(self) -> None:
        operations = self.write_buffer.operations
        self.apply(ConfChange())
        self.assertEqual(operations, self.write_buffer.operations)

    def test_malformed_or_mismatched_change_context_raises_value_error(self) -> None:
        for context in (b"", b"{", b"[]", b"null", MEMBER_1.to_json()):
            for kind in (
                ConfChangeType.ADD_NODE,
                ConfChangeType.ADD_LEARNER_NODE,
                ConfChangeType.UPDATE_NODE,
            ):
                change = ConfChange(7, kind, 2, context)
                self.assertRaises(ValueError, self.cluster.apply, change)


class PromoteTests(ChangesCase):
    def test_promoted_learner_keeps_its_attributes_and_allows_adding_another_learner(self) -> None:
        self.apply(add_change(LEARNER))
        self.cluster.set_attributes(LEARNER.id, "three", ("http://d:2379",))
        self.apply(promote_change(LEARNER.id))
        expected = Member(LEARNER.id, LEARNER.peer_urls, False, "three", ("http://d:2379",))
        self.assertEqual([MEMBER_1, expected], self.cluster.voters)
        self.apply(
            add_change(Member(4, ("http://e:2380",), is_learner=True)), promote_change(4), remove_change(4)
        )
        self.assertEqual([], self.cluster.learners)

    def test_voter_or_unknown_member_cannot_be_promoted(self) -> None:
        self.assert_refused(MemberNotLearnerError, promote_change(1))
        self.assert_refused(MemberNotFoundError, promote_change(2))


class UpdateTests(ChangesCase):
    def test_update_changes_only_the_peer_urls(self) -> None:
        self.apply(add_change(MEMBER_2), update_change(1, "http://e:2380", "http://a:2380"))
        self.assertEqual(
            MEMBER_1._replace(peer_urls=("http://e:2380", "http://a:2380")), self.cluster.member(1)
        )

    def test_updated_learner_remains_a_learner(self) -> None:
        self.apply(add_change(LEARNER), update_change(LEARNER.id, "http://e:2380"))
        self.assertEqual([LEARNER._replace(peer_urls=("http://e:2380",))], self.cluster.learners)
        self.assert_refused(TooManyLearnersError, add_change(Member(4, ("http://f:2380",), is_learner=True)))
        self.apply(promote_change(LEARNER.id))
        self.assertEqual([], self.cluster.learners)

    def test_update_of_unknown_member_or_to_a_used_url_is_rejected(self) -> None:
        self.apply(add_change(MEMBER_2))
        self.assert_refused(MemberNotFoundError, update_change(3, "http://e:2380"))
        self.assert_refused(PeerURLExistError, update_change(2, "http://e:2380", "http://a:2380"))


class RemoveTests(ChangesCase):
    def test_removal_records_the_id_and_frees_the_peer_urls(self) -> None:
        self.apply(add_change(LEARNER), remove_change(LEARNER.id))
        self.assertEqual(([MEMBER_1], [0x3F]), (self.cluster.members, self.cluster.removed))
        self.assertEqual((True, False), (self.cluster.is_removed(0x3F), self.cluster.is_removed(1)))
        self.assertIsNone(self.write_buffer.get(MEMBERS, b"3f"))
        self.assertEqual(b"removed", self.write_buffer.get(MEMBERS_REMOVED, b"3f"))
        self.apply(add_change(LEARNER._replace(id=4)))

    def test_removed_id_is_rejected_even_after_restart(self) -> None:
        self.apply(add_change(LEARNER), remove_change(LEARNER.id))
        changes = (
            add_change(LEARNER),
            promote_change(0x3F),
            update_change(0x3F, "http://e:2380"),
            remove_change(0x3F),
        )
        self.assert_refused(MemberNotFoundError, *changes)
        self.cluster = self.restarted()
        self.assert_refused(MemberNotFoundError, *changes)

    def test_removing_unknown_member_is_rejected_and_not_recorded(self) -> None:
        self.assert_refused(MemberNotFoundError, remove_change(3))
        self.assertFalse(self.cluster.is_removed(3))

    def test_corrupt_removed_id_fails_restore(self) -> None:
        self.write_buffer.put(MEMBERS_REMOVED, b"xyz", b"removed")
        self.assertRaises(BackendError, self.restarted)


class ReplayTests(ChangesCase):
    """Entries are replayed when the WAL starts before the backend's applied index."""

    def test_replaying_applied_changes_has_no_effect(self) -> None:
        history = (
            add_change(LEARNER),
            promote_change(0x3F),
            update_change(0x3F, "http://e:2380"),
            remove_change(0x3F),
        )
        self.apply(*history)
        before, operations = self.cluster.members, self.write_buffer.operations
        for change in history:
            self.cluster.apply(change)
        self.cluster.set_attributes(0x3F, "three", ("http://d:2379",))
        self.assertEqual((before, operations), (self.cluster.members, self.write_buffer.operations))

    def test_restore_discards_previous_in_memory_membership(self) -> None:
        self.apply(add_change(LEARNER), add_change(MEMBER_2), remove_change(2))
        for bucket, key in ((MEMBERS, b"3f"), (MEMBERS_REMOVED, b"2")):
            self.write_buffer.delete(bucket, key)
        self.cluster.restore()
        self.assertEqual(([MEMBER_1], []), (self.cluster.members, self.cluster.removed))
