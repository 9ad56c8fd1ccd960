"""Three Raft members with crashes, on a network that drops, duplicates and reorders messages."""

import contextlib
import random

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.raft.driver import Member, storage_with
from tests.tiers import extended
from twistedetcd.raft.errors import LocalMessageError, PeerNotFoundError, ProposalDroppedError
from twistedetcd.raft.roles import MESSAGE_HANDLERS_BY_ROLE
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfState, Entry, HardState, Message, MessageType, Role

VOTERS = (1, 2, 3)


class Cluster:
    """A seeded simulation of three members."""

    def __init__(self, seed: int, *, crashes: bool = True) -> None:
        self.random = random.Random(seed)
        self.crashes = crashes
        self.members = {
            id: self.start_member(id, storage_with(VOTERS, [], HardState(1, 0, 1))) for id in VOTERS
        }
        self.messages: list[Message] = []
        self.leaders: dict[int, int] = {}
        self.committed: dict[int, Entry] = {}
        self.commits = dict.fromkeys(VOTERS, 0)
        self.proposed = 0

    def start_member(self, id: int, storage: MemoryStorage) -> Member:
        applied = storage.first_index() - 1
        return Member(
            id,
            storage,
            applied=applied,
            election_ticks=4,
            randrange=self.random.randrange,
            max_inflight_messages=3,
        )

    def step(self) -> None:
        """Perform one random action."""
        action_roll = self.random.random()
        id = self.random.choice(VOTERS)
        member = self.members[id]
        if action_roll < 0.30:
            member.node.tick()
        elif action_roll < 0.36:
            self.proposed += 1
            with contextlib.suppress(ProposalDroppedError):
                member.node.propose([b"%d" % self.proposed])
        elif action_roll < 0.38 and self.crashes:
            self.commits[id] = 0
            self.members[id] = self.start_member(id, member.storage)
        elif action_roll < 0.39:
            self.compact(member)
        elif self.messages:
            self.deliver()
        self.process_ready(id)
        self.check(id)

    def compact(self, member: Member) -> None:
        applied = member.applied[-1].index if member.applied else 0
        if applied > member.storage.first_index():
            member.storage.create_snapshot(applied, ConfState(VOTERS))
            member.storage.compact(applied)

    def deliver(self) -> None:
        message = self.messages.pop(self.random.randrange(len(self.messages)))
        fault_roll = self.random.random()
        if fault_roll < 0.1:
            if message.type is MessageType.SNAP:
                self.members[message.sender].node.report_snapshot(message.to, delivered=False)
            return
        if fault_roll < 0.2:
            self.messages.append(message)
        with contextlib.suppress(ProposalDroppedError):
            self.members[message.to].node.step(message)
        if message.type is MessageType.SNAP and fault_roll >= 0.2:
            self.members[message.sender].node.report_snapshot(message.to, delivered=True)
        self.process_ready(message.to)

    def process_ready(self, id: int) -> None:
        member = self.members[id]
        while member.node.has_ready():
            member.sent = []
            ready = member.process_ready()
            self.messages += member.sent
            if member.node.role is Role.LEADER:
                assert self.leaders.setdefault(member.node.term, id) == id, "two leaders in one term"
            for entry in ready.committed:
                known = self.committed.setdefault(entry.index, entry)
                assert known == entry, "two entries at one index"

    def check(self, id: int) -> None:
        status = self.members[id].node.status()
        assert status.applied <= status.hard_state.commit <= status.last_index
        assert self.commits[id] <= status.hard_state.commit
        self.commits[id] = status.hard_state.commit
        for progress in status.progress.values():
            assert 0 <= progress.match < progress.next and progress.match <= status.last_index

    def heal(self) -> None:
        """Tick all members and deliver every message in order, for long enough to converge."""
        for _ in range(60):
            for id in VOTERS:
                self.members[id].node.tick()
                self.process_ready(id)
            while self.messages:
                message = self.messages.pop(0)
                with contextlib.suppress(ProposalDroppedError):
                    self.members[message.to].node.step(message)
                if message.type is MessageType.SNAP:
                    self.members[message.sender].node.report_snapshot(message.to, delivered=True)
                    self.process_ready(message.sender)
                self.process_ready(message.to)


class SafetyTests(SynchronousTestCase):
    """Raft's safety properties (raft paper, figure 3)."""

    @extended
    @settings(max_examples=25, derandomize=True)
    @given(st.integers(0, 2**32))
    def test_cluster_stays_safe_under_random_faults_and_converges(self, seed: int) -> None:
        """Each term has one leader, each index has one entry, and commit indexes never decrease."""
        cluster = Cluster(seed)
        for _ in range(600):
            cluster.step()
        cluster.heal()
        commits = {member.node.status().hard_state.commit for member in cluster.members.values()}
        self.assertEqual(1, len(commits))
        self.assertEqual(1, [m.node.role for m in cluster.members.values()].count(Role.LEADER))

    def test_same_seed_produces_the_same_history(self) -> None:
        histories = []
        for _ in range(2):
            cluster = Cluster(7)
            for _ in range(800):
                cluster.step()
            histories.append((cluster.committed, cluster.leaders, cluster.messages))
        self.assertEqual(histories[0], histories[1])


class IncomingMessageTests(SynchronousTestCase):
    """Handling of messages from other members."""

    def setUp(self) -> None:
        self.member = Member(storage=storage_with(VOTERS, [], HardState(1, 0, 1)), applied=1, pre_vote=False)

    def test_local_message_type_from_a_peer_is_rejected(self) -> None:
        hup = Message(MessageType.HUP, to=1, sender=2)
        self.assertRaises(LocalMessageError, self.member.node.step, hup)

    def test_response_from_unknown_member_is_rejected(self) -> None:
        response = Message(MessageType.APP_RESP, to=1, sender=9, term=1)
        self.assertRaises(PeerNotFoundError, self.member.node.step, response)

    def test_vote_requests_share_a_ready_with_the_vote_to_persist(self) -> None:
        self.member.node.campaign()
        ready = self.member.node.ready()
        self.assertEqual(HardState(2, 1, 1), ready.hard_state)
        expected = [Message(MessageType.VOTE, to, 1, 2, 1, 1) for to in (2, 3)]
        self.assertEqual(expected, list(ready.messages))

    def test_member_votes_for_only_one_candidate_per_term(self) -> None:
        """Raft paper, 5.2."""
        node = self.member.node
        for candidate in (2, 3):
            node.step(Message(MessageType.VOTE, to=1, sender=candidate, term=5, index=1, log_term=1))
        responses = [(m.to, m.reject) for m in self.member.process_ready().messages]
        self.assertEqual([(2, False), (3, True)], responses)
        self.assertEqual(HardState(5, 2, 1), self.member.storage.initial_state()[0])

    def test_follower_of_an_active_leader_ignores_vote_requests(self) -> None:
        """Dissertation, 6.2."""
        node = self.member.node
        node.step(Message(MessageType.HEARTBEAT, to=1, sender=2, term=5))
        node.step(Message(MessageType.VOTE, to=1, sender=3, term=6, index=9, log_term=5))
        self.assertEqual((5, 2), (node.term, node.lead))

    def test_every_role_handles_vote_requests_and_storage_responses(self) -> None:
        for role in Role:
            self.assertIn(MessageType.VOTE, MESSAGE_HANDLERS_BY_ROLE[role])
            self.assertIn(MessageType.STORAGE_APPEND_RESP, MESSAGE_HANDLERS_BY_ROLE[role])
