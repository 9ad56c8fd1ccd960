"""Regression tests for bugs that other Raft libraries have had."""

from collections.abc import Sequence
from itertools import combinations

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member, single_leader
from tests.raft.network import Network
from tests.tiers import extended
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import (
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Role,
    Snapshot,
)


class OneEntryPerReadStorage(MemoryStorage):
    """A storage that returns one entry per read, however many are requested."""

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """See `Storage.entries`."""
        return super().entries(low, high, bytes_max)[:1]


class CommitTests(SynchronousTestCase):
    """The commit index that a Ready reports."""

    def test_commit_index_is_not_lowered_by_entry_pagination(self) -> None:
        """Each committed entry is still applied once and in order, even if the member restarts halfway."""
        datas = [b"%d" % number for number in range(10)]
        member = single_leader(storage=OneEntryPerReadStorage(), max_committed_bytes_per_ready=1000)
        member.node.propose(datas)
        member.process_ready()
        last = member.storage.last_index()
        ready = member.process_ready()
        assert ready.hard_state is not None
        self.assertEqual((last, datas[:1]), (ready.hard_state.commit, member.data()))
        for _ in range(4):
            state = member.process_ready().hard_state
            self.assertIn(state, (None, ready.hard_state))
        self.assertEqual(datas[:5], member.data())
        restarted = Member(storage=member.storage, applied=member.applied[-1].index)
        self.assertEqual(last, restarted.node.status().hard_state.commit)
        restarted.run_until_idle()
        self.assertEqual(datas[5:], restarted.data())


class UncommittedSizeLimitTests(SynchronousTestCase):
    """The limit on the total size of uncommitted proposals."""

    def test_uncommitted_size_is_reset_when_a_leader_is_reelected(self) -> None:
        network = Network(max_uncommitted_bytes=100)
        network.elect(1)
        network.isolate(1)
        with self.assertRaises(ProposalDroppedError):
            for _ in range(20):
                network.propose(1, bytes(20))
        network.elect(2)
        network.heal()
        network.propose(2, b"from the new one")
        network.tick(2)
        self.assertEqual([2], network.leaders())
        network.elect(1)
        network.propose(1, bytes(1000))
        network.propose(1, b"and another")
        self.assertEqual([b"from the new one", bytes(1000), b"and another"], network[3].data())

    def test_empty_entry_is_accepted_despite_uncommitted_size_limit(self) -> None:
        network = Network(max_uncommitted_bytes=100)
        network.elect(1)
        network.isolate(1)
        network.propose(1, bytes(1000))
        self.assertRaises(ProposalDroppedError, network.propose, 1, b"x")
        last = network[1].node.status().last_index
        network.propose(1, b"")
        self.assertEqual(last + 1, network[1].node.status().last_index)


class JointConfigurationTests(SynchronousTestCase):
    """A joint configuration survives restarts and snapshots."""

    joint = ConfState(
        voters=(1, 4, 5), learners=(), voters_outgoing=(1, 2, 3), learners_next=(3,), auto_leave=False
    )

    def restarted_network(self) -> Network:
        """Five members that start from a snapshot with this configuration."""
        network = Network(5)
        for id in network.voters:
            storage = MemoryStorage()
            storage.apply_snapshot(Snapshot(5, 1, self.joint))
            storage.set_hard_state(HardState(1, 0, 5))
            network.members[id] = Member(id, storage, applied=5, **network.config)
        return network

    def wins_election(self, reachable: set[int], candidate: int) -> bool:
        """Return whether a candidate is elected when only ``reachable`` can communicate with it."""
        network = self.restarted_network()
        network.isolate(*reachable)
        network[candidate].node.campaign()
        network.run_until_idle()
        return network[candidate].node.role is Role.LEADER

    @extended
    def test_election_after_restart_in_joint_configuration_needs_both_majorities(self) -> None:
        for size in range(1, 6):
            for chosen in combinations(range(1, 6), size):
                reachable = set(chosen)
                both = len(reachable & {1, 2, 3}) >= 2 and len(reachable & {1, 4, 5}) >= 2
                for candidate in reachable:
                    self.assertEqual(both, self.wins_election(reachable, candidate), (reachable, candidate))

    def test_leaving_joint_configuration_after_restart_demotes_pending_learners(self) -> None:
        network = self.restarted_network()
        network.elect(1)
        network[1].node.propose_conf_change(ConfChangeV2())
        network.run_until_idle()
        for id in (1, 4, 5):
            self.assertEqual(ConfState((1, 4, 5), (3,)), network[id].node.status().configuration)
