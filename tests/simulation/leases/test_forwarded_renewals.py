"""A leader needs no heartbeats to renew leases for a follower with which it is a quorum."""

from unittest.mock import patch

from twisted.python.failure import Failure

from tests.simulation import stale_reads
from tests.simulation.leader_change.test_leader_changes import LEASE, RENEWAL, TTL, LeaderChangeScenario
from tests.simulation.members import is_message
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import MessageType
from twistedetcd.server.leases.forwarding import RENEW_INDIVIDUALLY_TTL, decode_int64s, encode_int64s
from twistedetcd.server.messaging.peer_rpcs import RENEW_BATCH_RPC

RESPONSE_SECONDS = 0.2
"""Many round trips, but less than the timeout of a peer RPC."""


def is_batch(packet):
    return packet.kind == f"ask {RENEW_BATCH_RPC.name}"


class ForwardedRenewalScenario(LeaderChangeScenario):
    def is_renewed_without_heartbeats(self, machine):
        """Return whether a renewal succeeds while the leader gets no heartbeat response. Later, it must."""
        responses = self.world.network.hold(is_message(MessageType.HEARTBEAT_RESP))
        renewal = self.send_request(RENEWAL, machine)
        self.run_for(RESPONSE_SECONDS)
        is_renewed = bool(renewal)
        responses.end()
        self.run_for(RESPONSE_SECONDS)
        self.assertEqual([TTL], [response.TTL for response in renewal])
        return is_renewed

    def hold_raft_messages_of_the_old_leader(self):
        self.world.network.hold(
            lambda packet: self.old.member_id in (packet.sender, packet.to) and packet.message is not None
        )

    def elect_at_once(self, *voters):
        """Elect the first of these members, before the old leader notices that it is cut off from them."""
        for voter in voters:
            self.node(voter).forget_leader()
        self.node(voters[0]).campaign()
        self.wait_until(lambda: self.assembly(voters[0]).member.leases.is_leader)
        self.assertTrue(self.is_leader(self.old))
        return voters[0]


class ThreeVoterTests(ForwardedRenewalScenario):
    def test_renewal_through_a_follower_waits_for_no_heartbeat(self):
        self.assertTrue(self.is_renewed_without_heartbeats(self.followers[0]))

    def test_renewal_through_the_leader_keeps_its_round(self):
        self.assertFalse(self.is_renewed_without_heartbeats(self.old))

    def test_renewal_that_is_forwarded_singly_keeps_its_round(self):
        del self.assembly(self.old).member.clustering.peers.rpc.handlers_with_sender[RENEW_BATCH_RPC.name]
        self.assertFalse(self.is_renewed_without_heartbeats(self.followers[0]))

    def test_batch_gets_the_same_ttls_with_and_without_a_round_of_heartbeats(self):
        random, rpc = self.world.random("batches"), self.assembly(self.old).member.clustering.peers.rpc
        lease_ids, short_ttl = range(2, 8), 2
        # The leader's log then has changes that it has not applied.
        self.old.process.wal_thread.extra_delay_seconds = 0.15
        seen_ttls = set()
        for _ in range(40):
            changed = random.choice(lease_ids)
            change = random.choice([pb.LeaseGrantRequest(TTL=short_ttl), pb.LeaseRevokeRequest()])
            change.ID = changed
            self.send_request(change, self.followers[0])
            self.run_for(random.choice([0.05, 0.4]))
            batch = encode_int64s(random.choices(lease_ids, k=random.randint(1, 10)))
            general = rpc.answer(RENEW_BATCH_RPC.name, batch)
            self.assertNoResult(general)
            # At the same instant, because the leases may change during the round.
            general.addCallback(
                lambda response, batch=batch: (
                    response,
                    self.successResultOf(
                        rpc.answer(RENEW_BATCH_RPC.name, batch, self.followers[0].member_id)
                    ),
                )
            )
            self.run_for(0.02)
            with_round, without_round = self.successResultOf(general)
            self.assertEqual(with_round, without_round)
            seen_ttls.update(decode_int64s(with_round))
        self.assertEqual({RENEW_INDIVIDUALLY_TTL, 0, short_ttl}, seen_ttls)

    def test_leader_that_has_failed_renews_nothing(self):
        """An embedded member keeps its connections until the application stops it."""
        follower, member = self.followers[0], self.assembly(self.old).member
        member._controllers = member._controllers._replace(on_fatal_error=lambda failure: None)
        member.failed(Failure(OSError("the disk has failed")))
        self.assertEqual(TTL, self.request_and_wait(RENEWAL, follower).TTL)
        self.assertEqual(0, member.leases.lessor.renewed)

    def test_new_leader_responds_to_no_batch_until_it_has_applied_the_entries_of_its_predecessor(self):
        successor, follower = self.followers
        member = self.assembly(successor).member
        # The lessor is promoted when the first entry of the term is applied.
        with patch.object(member.leases, "start_as_leader"):
            self.move_leader(successor)
            self.run_for(RESPONSE_SECONDS)
            # A known lease would be sent again singly, because it has no expiry yet.
            renewal = self.ask(follower, pb.LeaseKeepAliveRequest(ID=LEASE + 1))
            self.run_for(RESPONSE_SECONDS)
        self.assertTrue(member.node.raft.is_leadership_confirmed_by(follower.member_id))
        self.assertNoResult(renewal)
        member.leases.start_as_leader()
        self.run_for(1)
        self.assertEqual(0, self.successResultOf(renewal).TTL)

    def states_in_which_a_follower_counts(self):
        """Let the leader hold a follower, then block it; return in which state it still needed no round."""
        follower = self.followers[0]
        receiver = self.assembly(self.old).member.clustering.receiver
        counted = []
        for state, owner in ("held", "_notes"), ("blocked", "_guard"):
            with patch.object(receiver, owner) as stand_in:
                setattr(stand_in, f"{state}_peer_ids", {follower.member_id})
                if self.is_renewed_without_heartbeats(follower):
                    counted.append(state)
        return counted

    def test_held_or_blocked_follower_does_not_count_toward_the_quorum(self):
        self.assertEqual([], self.states_in_which_a_follower_counts())

    def test_detects_held_or_blocked_follower_that_counts_toward_the_quorum(self):
        with stale_reads.take_the_renewal_shortcut_for_a_held_or_blocked_sender():
            self.assertEqual(["held", "blocked"], self.states_in_which_a_follower_counts())

    def test_batch_that_reaches_a_deposed_leader_confirms_no_renewal_that_began_after_the_election(self):
        follower, other = self.followers
        batches = self.world.network.hold(lambda packet: packet.to == self.old.member_id and is_batch(packet))
        early = self.ask(follower, RENEWAL)
        self.run_for(0.02)
        self.hold_raft_messages_of_the_old_leader()
        successor = self.elect_at_once(other, follower)
        self.request_and_wait(pb.LeaseRevokeRequest(ID=LEASE), successor)
        late = self.ask(follower, RENEWAL)
        self.run_for(0.02)
        batches.end()
        self.run_for(0.02)
        self.assertEqual(TTL, self.successResultOf(early).TTL)
        self.assertEqual(0, self.successResultOf(late).TTL)

    def test_lease_that_a_deposed_leader_renews_lasts_its_ttl_from_the_call(self):
        follower, other = self.followers
        self.run_for(TTL - 5)
        batches = self.world.network.hold(is_batch)
        called_at = self.world.clock.seconds()
        renewal = self.ask(follower, RENEWAL)
        self.run_for(0.02)
        self.hold_raft_messages_of_the_old_leader()
        lessor = self.assembly(self.elect_at_once(other, follower)).member.leases.lessor
        batches.end()
        self.world.clock.run_until(called_at + TTL)
        self.assertEqual(TTL, self.successResultOf(renewal).TTL)
        self.assertEqual(0, lessor.renewed)
        self.assertIn(LEASE, lessor)


class CheckpointTests(ForwardedRenewalScenario):
    flags = (*ForwardedRenewalScenario.flags, "--feature-gates=LeaseCheckpoint=true")

    def test_deposed_leader_does_not_renew_a_lease_that_its_successor_resumes_from_a_checkpoint(self):
        follower, other = self.followers
        lease_id, ttl, checkpoint_seconds = 2, 700, 300
        self.request_and_wait(pb.LeaseGrantRequest(ID=lease_id, TTL=ttl), self.old)
        self.run_for(checkpoint_seconds + 5)
        self.assertTrue(self.assembly(other).member.leases.lessor._leases[lease_id].remaining_ttl)
        batches = self.world.network.hold(is_batch)
        renewal = self.ask(follower, pb.LeaseKeepAliveRequest(ID=lease_id))
        self.run_for(0.02)
        self.hold_raft_messages_of_the_old_leader()
        leases = self.assembly(self.elect_at_once(other, follower)).member.leases
        batches.end()
        self.run_for(3)
        self.assertEqual(ttl, self.successResultOf(renewal).TTL)
        self.assertGreater(leases.time_to_live(lease_id)[0], ttl - 5)


class FiveVoterTests(ForwardedRenewalScenario):
    members = 5

    def renew_revoked_lease_in_a_minority(self):
        """Cut off the leader with one follower, and return the TTL of a lease that the others revoked."""
        companion, *others = self.followers
        self.isolate(self.old, companion)
        self.request_and_wait(pb.LeaseRevokeRequest(ID=LEASE), self.elect_at_once(*others))
        self.assertTrue(self.is_leader(self.old))
        renewal = self.ask(companion, RENEWAL)
        self.run_for(RESPONSE_SECONDS)
        self.heal()
        self.run_for(2)
        return self.successResultOf(renewal).TTL

    def test_deposed_leader_and_one_follower_renew_nothing(self):
        self.assertEqual(0, self.renew_revoked_lease_in_a_minority())

    def test_detects_deposed_leader_that_renews_for_one_follower(self):
        with stale_reads.take_the_renewal_shortcut_for_any_voter():
            self.assertEqual(TTL, self.renew_revoked_lease_in_a_minority())
