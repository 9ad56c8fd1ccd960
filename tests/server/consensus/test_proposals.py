"""Queueing and forwarding of proposals, on a leader and on followers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Client, unguarded_proposals
from twistedetcd.apply.request import LEASE_REVOKE, PUT, Request, RequestEncoder
from twistedetcd.errors import NotPrimaryError, TimeoutError
from twistedetcd.peers.outbox import Outbox
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.types import ConfChange, Role
from twistedetcd.server.consensus import proposals as module


class FakeRaft:
    """Records proposals, or drops them while ``drops`` is set."""

    def __init__(self) -> None:
        self.role = Role.LEADER
        self.term = 3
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
        self.encoder = RequestEncoder(1 << 20)

    def add(self, *datas, as_leader=False, deadline=5.0):
        client = Client()
        for data in datas:
            (self.proposals.add_as_leader if as_leader else self.proposals.add)(data, None, client, deadline)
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

    def add_requests(self, *sizes, kind=PUT, deadline=5.0):
        datas = [self.encoder.encode(kind, bytes(size)) for size in sizes]
        for data in datas:
            self.proposals.add(data, Request(kind, None), Client(), deadline)
        return datas

    def forward(self):
        self.raft.role, self.raft.proposed = Role.FOLLOWER, []
        self.proposals.propose()
        return [data for batch in self.raft.proposed for data in batch]

    def test_follower_forwards_no_more_than_fits_into_a_send_queue(self):
        self.add_requests(*[1_000_000] * 40)
        self.assertTrue(Outbox().put(self.forward() + self.forward()))

    def test_forwarding_continues_in_order_as_requests_are_applied_or_expire(self):
        self.patch(module, "FORWARDING_WINDOW_BYTES", 250)
        first, second, third = self.add_requests(100, 100, 100)
        oversized, small = self.add_requests(300, 1, deadline=9.0)
        self.assertEqual([first, second], self.forward())
        self.assertEqual(self.add_requests(100, kind=LEASE_REVOKE), [revocation := self.forward()[0]])
        self.proposals.take(revocation)
        self.assertEqual([], self.forward())
        self.proposals.take(first)
        self.assertEqual([third], self.forward())
        self.proposals.expire(6.0, lambda _: TimeoutError())
        self.assertEqual([oversized], self.forward())
        self.proposals.take(oversized)
        self.assertEqual([small], self.forward())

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
