"""Creation of a member's raft state, and the checks of its identity."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.member_data.bootstrap import (
    ConsistentIndex,
    RaftSettings,
    check_advertised_urls,
    check_backend_lists_member,
    is_member_at_index,
    new_raft,
    removed_member_ids,
    restore_raft,
)
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Role,
    Snapshot,
)

ONE, TWO, THREE = (Member(n, (f"http://m{n}:2380",), name=f"m{n}") for n in (1, 2, 3))
ADD, ADD_LEARNER, REMOVE = (
    ConfChangeType.ADD_NODE,
    ConfChangeType.ADD_LEARNER_NODE,
    ConfChangeType.REMOVE_NODE,
)


def entry(index: int, kind: ConfChangeType, number: int) -> Entry:
    """A committed change."""
    entry_type, data = encode_conf_change(ConfChange(0, kind, number))
    return Entry(1, index, data, entry_type)


class NewMemberTests(SynchronousTestCase):
    """Initial and joining members of a cluster."""

    def test_all_initial_members_bootstrap_the_same_log_ordered_by_id(self) -> None:
        logs = []
        for initial_members in ((ONE, TWO, THREE), (TWO, THREE, ONE), (THREE, TWO, ONE)):
            raft, _ = new_raft(initial_members[0], RaftSettings(10, True, lambda n: 0), initial_members)
            ready = raft.ready()
            self.assertEqual(HardState(1, 0, 3), ready.hard_state)
            self.assertEqual((1, 2, 3), raft.status().configuration.voters)
            logs.append(list(ready.entries))
        self.assertEqual([logs[0]] * 3, logs)
        self.assertEqual([(1, 1), (1, 2), (1, 3)], [(logged.term, logged.index) for logged in logs[0]])
        for member, logged in zip((ONE, TWO, THREE), logs[0], strict=True):
            self.assertEqual(ConfChange(0, ADD, member.id, member.to_json()), decode_conf_change(logged))

    def test_member_without_peers_bootstraps_as_the_only_voter(self) -> None:
        raft, _ = new_raft(ONE, RaftSettings(10, True, lambda n: 0))
        self.assertEqual((1,), raft.status().configuration.voters)

    def test_joining_member_never_campaigns_and_accepts_the_leaders_entries(self) -> None:
        raft, _ = restore_raft(
            5,
            Snapshot(),
            HardState(),
            [],
            ConsistentIndex(WriteBuffer(MemoryBackend())),
            RaftSettings(10, True, lambda n: 0),
        )
        for _ in range(100):
            raft.tick()
        self.assertEqual((Role.FOLLOWER, False), (raft.role, raft.has_ready()))
        change = entry(1, ADD, 1)
        raft.step(Message(MessageType.APP, to=5, sender=1, term=3, entries=[change], commit=1))
        ready = raft.ready()
        self.assertEqual(([change], [change]), (list(ready.entries), list(ready.committed)))


class IdentityTests(SynchronousTestCase):
    """Which member a backend belongs to."""

    log = (entry(8, ADD_LEARNER, 5), entry(9, ADD, 5), entry(10, REMOVE, 5), Entry(1, 11, b"x"))

    def test_id_is_a_member_from_the_entry_that_adds_it_until_the_entry_that_removes_it(self) -> None:
        begin = Snapshot(7, 1, ConfState(voters=(1,), learners=(2,)))
        found = [is_member_at_index(5, begin, self.log, index) for index in (7, 8, 9, 10, 11)]
        self.assertEqual([False, True, True, False, False], found)
        self.assertEqual([True, True], [is_member_at_index(n, begin, self.log, 11) for n in (1, 2)])
        self.assertFalse(is_member_at_index(1, Snapshot(), [], 0))

    def test_id_is_removed_only_from_the_index_of_its_removal(self) -> None:
        self.assertEqual([set(), {5}, {5}], [removed_member_ids(self.log, index) for index in (9, 10, 11)])

    def test_advertising_another_members_peer_urls_is_rejected(self) -> None:
        cluster = Cluster(WriteBuffer(MemoryBackend()))
        cluster.apply(ConfChange(0, ADD, 1, ONE.to_json()))
        cluster.apply(ConfChange(0, ADD, 2, TWO.to_json()))
        for urls in (ONE.peer_urls, ("http://elsewhere:1",), (*TWO.peer_urls, *ONE.peer_urls)):
            check_advertised_urls(cluster, 1, urls)
        check_advertised_urls(cluster, 3, TWO.peer_urls)
        error = self.assertRaises(MemberError, check_advertised_urls, cluster, 1, TWO.peer_urls)
        self.assertIn("says that this is member 2: is it the data of another member?", str(error))

    def test_removed_member_fails_the_identity_check(self) -> None:
        cluster = Cluster(WriteBuffer(MemoryBackend()))
        cluster.apply(ConfChange(0, ADD, 1, ONE.to_json()))
        cluster.apply(ConfChange(0, ADD, 2, TWO.to_json()))
        cluster.apply(ConfChange(0, REMOVE, 2))
        check_backend_lists_member(cluster, 1)
        self.assertRaises(MemberRemovedError, check_backend_lists_member, cluster, 2)
