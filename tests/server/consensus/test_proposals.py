"""Queueing and forwarding of proposals, on a leader and on followers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Client, unguarded_proposals
from twistedetcd.apply.request import PUT, Request, RequestEncoder
from twistedetcd.errors import NotPrimaryError, TimeoutError
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.types import ConfChange, Role
from twistedetcd.server.consensus import proposals as module


class FakeRaft:
    """Records proposals, or drops them while ``drops`` is set."""

    def __init__(self) -> None:
        self.role = Role.LEADER
        self.term = 3
        self.lead = 1
        self.drops = False
        self.proposed: list[Any] = []

    def propose(self, datas: Sequence[bytes]) -> None:
        if self.drops:
            raise ProposalDroppedError
        self.proposed.append(list(datas))

    def propose_single_member(self, datas: Sequence[bytes]) -> bool:
        return False  # not a single-member cluster

    def propose_conf_change(self, change: ConfChange) -> None:
        if self.drops:
            raise ProposalDroppedError
        self.proposed.append(change)


class ProposalsTests(SynchronousTestCase):
    """Requests are proposed in order of arrival, and at most once."""

    def setUp(self) -> None:
        self.raft: Any = FakeRaft()
        self.proposals = unguarded_proposals(self.raft)

    def add(self, *datas, as_leader=False, deadline=5.0):
        client = Client()
        for data in datas:
            add = self.proposals.add_as_leader if as_leader else self.proposals.add
            add(data, Request(PUT, None), client, deadline)
        return client

    def test_committed_entry_is_matched_to_its_waiter_exactly_once(self):
        """A leader matches it by identity, and a follower by its request id."""
        for role in (Role.LEADER, Role.FOLLOWER):
            self.raft.role = role
            data = RequestEncoder(1 << 20).encode(PUT, b"")
            client = self.add(data)
            self.proposals.propose()
            committed = data if role is Role.LEADER else bytes(bytearray(data))
            self.assertIs(client, self.proposals.take(committed).waiter)
            self.assertIsNone(self.proposals.take(committed))

    def test_leader_proposes_queued_requests_as_one_batch_before_conf_changes(self) -> None:
        change = ConfChange(1)
        self.proposals.applied_term = self.raft.term
        self.add(b"a", b"b")
        self.proposals.add_conf_change(change)
        self.proposals.propose()
        self.proposals.propose()
        self.proposals.propose_conf_changes()
        self.assertEqual([[b"a", b"b"], change], self.raft.proposed)

    def test_follower_forwards_proposals_in_size_limited_batches(self) -> None:
        self.patch(module, "FORWARDED_BATCH_BYTES_MAX", 4)
        self.raft.role = Role.FOLLOWER
        self.add(b"aa", b"bb", b"c", b"dddddd", b"e")
        self.proposals.propose()
        batches = [[b"aa", b"bb"], [b"c"], [b"dddddd"], [b"e"]]
        self.assertEqual(batches, self.raft.proposed)

    def test_proposal_dropped_by_raft_stays_queued_for_retry(self) -> None:
        self.raft.drops = True
        self.add(b"a")
        self.proposals.add_conf_change(ConfChange(1))
        self.proposals.propose()
        self.raft.drops = False
        self.proposals.propose()
        self.assertEqual([[b"a"]], self.raft.proposed)

    def test_leader_only_proposal_fails_after_losing_leadership(self) -> None:
        for role, term in ((Role.FOLLOWER, 3), (Role.LEADER, 5)):
            self.raft.role, self.raft.term = Role.LEADER, 3
            mine = b"revoke %d" % term
            client = self.add(mine, as_leader=True)
            self.add(b"put %d" % term)
            self.raft.role, self.raft.term = role, term
            self.proposals.propose()
            self.assertEqual([b"put %d" % term], self.raft.proposed[-1])
            self.assertEqual(NotPrimaryError.message, client.outcome[1])
        self.raft.role = Role.FOLLOWER
        self.assertRaises(NotPrimaryError, self.add, b"revoke", as_leader=True)
        self.assertEqual([], self.proposals.queued)

    def test_dropped_leader_only_proposal_is_retried_in_the_same_term(self) -> None:
        client = self.add(b"revoke", as_leader=True)
        self.raft.drops = True
        self.proposals.propose()
        self.raft.drops = False
        self.proposals.propose()
        self.assertEqual(([[b"revoke"]], None), (self.raft.proposed, client.outcome))

    def test_expired_proposal_is_removed_from_the_queue(self) -> None:
        wanted, expired = b"wanted", b"late"
        self.add(expired, as_leader=True, deadline=1.0)
        self.add(wanted)
        self.proposals.expire(2.0, lambda deadline: TimeoutError())
        self.assertEqual([wanted], self.proposals.queued)
        self.add(expired)  # stands for a new request at the same memory address
        self.raft.term = 4
        self.proposals.propose()
        self.assertEqual([[wanted, expired]], self.raft.proposed)
