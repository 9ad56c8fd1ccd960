"""A change of leader only delays linearizable reads, lease renewals and TTL queries."""

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.errors import LeaderFailedError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from twistedetcd.raft.types import MessageType
from twistedetcd.server.consensus.readindex import ReadIndex
from twistedetcd.server.messaging.peer_rpcs import RENEW_BATCH_RPC

LEASE, TTL = 1, 60
REQUEST_TIMEOUT_SECONDS = 7
RENEWAL, TTL_QUERY = pb.LeaseKeepAliveRequest(ID=LEASE), pb.LeaseTimeToLiveRequest(ID=LEASE)


class LeaderChangeScenario(MembershipScenario):
    def setUp(self):
        super().setUp()
        self.caller.random.random = lambda: 0.5  # No call requires a leader.
        self.old = self.leader
        self.request_and_wait(pb.LeaseGrantRequest(ID=LEASE, TTL=TTL), self.old)

    def ask(self, machine, request):
        return self.caller.ask(machine, request, timeout_seconds=60)

    def elect_successor(self):
        """Wait until the members that the old leader cannot reach have a leader, and return it."""
        others = [one for one in self.cluster.machines if one is not self.old]
        self.wait_until(lambda: any(self.assembly(one).member.leases.is_leader for one in others))
        return next(filter(self.is_leader, others))

    def outcome_after_healing(self, call):
        self.assertNoResult(call)
        self.heal()
        self.run_for(1)
        return self.successResultOf(call)


class ReadTests(LeaderChangeScenario):
    def test_reads_on_a_deposed_leader_see_the_writes_of_its_successor(self):
        self.isolate(self.old)
        get = pb.RangeRequest(key=b"k")
        first = self.ask(self.old, get)
        self.request_and_wait(pb.PutRequest(key=b"k"), self.elect_successor())
        later = self.ask(self.old, pb.TxnRequest(success=[pb.RequestOp(request_range=get)]))
        members = self.ask(self.old, pb.MemberListRequest(linearizable=True))
        self.run_for(0.1)
        self.assertIsInstance(self.outcome_after_healing(first), pb.RangeResponse)
        self.assertEqual(1, self.successResultOf(later).responses[0].response_range.count)
        self.assertEqual(3, len(self.successResultOf(members).members))

    def test_read_on_a_follower_asks_the_new_leader_without_waiting_for_a_retry(self):
        follower, successor = self.followers
        self.world.network.hold(
            lambda packet: packet.to == self.old.member_id and is_message(MessageType.READ_INDEX)(packet)
        )
        read = self.ask(follower, pb.RangeRequest(key=b"k"))
        self.run_for(0.05)
        self.ask(self.old, pb.MoveLeaderRequest(targetID=successor.member_id))
        self.run_for(0.2)
        self.assertIsInstance(self.successResultOf(read), pb.RangeResponse)

    def read_behind_a_late_answer(self):
        """Count the keys seen by a read that arrives between a put and the answer to an older request."""
        follower, successor = self.followers

        def hold_at_follower(*kinds):
            return self.world.network.hold(
                lambda packet: packet.to == follower.member_id and is_message(*kinds)(packet)
            )

        answers, appends = hold_at_follower(MessageType.READ_INDEX_RESP), hold_at_follower(MessageType.APP)
        self.ask(follower, pb.RangeRequest(key=b"k"))
        self.run_for(0.05)
        self.request_and_wait(pb.PutRequest(key=b"k"), self.old)
        later = self.ask(follower, pb.RangeRequest(key=b"k"))
        self.run_for(0.05)
        answers.end()
        self.run_for(0.05)
        self.move_leader(successor)
        appends.end()
        self.run_for(1)
        return self.successResultOf(later).count

    def test_answer_does_not_confirm_a_read_that_arrived_after_its_request(self):
        self.assertEqual(1, self.read_behind_a_late_answer())

    def test_detects_answer_that_confirms_a_read_which_arrived_after_its_request(self):
        handle_read_states = ReadIndex.handle_read_states

        def confirm_all(tracker, states, applied):
            tracker._in_flight += tracker.queued
            tracker.queued.clear()
            handle_read_states(tracker, states, applied)

        self.patch(ReadIndex, "handle_read_states", confirm_all)
        self.assertEqual(0, self.read_behind_a_late_answer())

    def test_waiting_lock_call_survives_the_change(self):
        follower, successor = self.followers
        holder = self.request_and_wait(LockRequest(name=b"job"), self.old)
        self.world.network.hold(
            lambda packet: packet.to == self.old.member_id and is_message(MessageType.READ_INDEX)(packet)
        )
        waiting = self.ask(follower, LockRequest(name=b"job", lease=LEASE))
        self.run_for(0.1)
        self.move_leader(successor)
        self.request_and_wait(UnlockRequest(key=holder.key), successor)
        self.run_for(0.2)
        self.assertIsInstance(self.successResultOf(waiting), LockResponse)


class LeaseTests(LeaderChangeScenario):
    def test_renewal_on_a_deposed_leader_reaches_its_successor(self):
        self.isolate(self.old)
        renewal = self.ask(self.old, RENEWAL)
        lessor = self.assembly(self.elect_successor()).member.leases.lessor
        self.assertEqual(TTL, self.outcome_after_healing(renewal).TTL)
        self.assertEqual(1, lessor.renewed)

    def test_deposed_leader_does_not_renew_a_lease_that_its_successor_has_revoked(self):
        self.isolate(self.old)
        renewal = self.ask(self.old, RENEWAL)
        self.request_and_wait(pb.LeaseRevokeRequest(ID=LEASE), self.elect_successor())
        self.assertEqual(0, self.outcome_after_healing(renewal).TTL)

    def test_ttl_query_on_a_deposed_leader_gets_the_answer_of_its_successor(self):
        self.run_for(20)
        self.isolate(self.old)
        query = self.ask(self.old, TTL_QUERY)
        self.elect_successor()
        self.assertIn(self.outcome_after_healing(query).TTL, range(TTL - 5, TTL + 2))

    def test_requests_that_a_follower_has_forwarded_reach_the_successor(self):
        follower, successor = self.followers
        self.world.network.hold(
            lambda packet: packet.to == self.old.member_id and is_message(MessageType.HEARTBEAT_RESP)(packet)
        )
        renewal, query = self.ask(follower, RENEWAL), self.ask(follower, TTL_QUERY)
        self.run_for(0.05)
        self.ask(self.old, pb.MoveLeaderRequest(targetID=successor.member_id))
        self.run_for(0.5)
        self.assertEqual(TTL, self.successResultOf(renewal).TTL)
        self.assertEqual(TTL, self.successResultOf(query).grantedTTL)

    def test_renewal_that_waits_for_a_lost_revocation_reaches_the_successor(self):
        self.request_and_wait(pb.LeaseGrantRequest(ID=2, TTL=3), self.old)
        self.world.network.hold(
            lambda packet: packet.sender == self.old.member_id and is_message(MessageType.APP)(packet)
        )
        self.run_for(4)
        renewal = self.ask(self.old, pb.LeaseKeepAliveRequest(ID=2))
        self.run_for(0.1)
        self.isolate(self.old)
        self.elect_successor()
        self.assertEqual(3, self.outcome_after_healing(renewal).TTL)

    def test_requests_keep_their_deadline_when_they_start_over(self):
        self.world.network.hold(lambda packet: packet.kind.startswith("ask lease"))
        self.isolate(self.old)
        calls = [self.ask(self.old, RENEWAL), self.ask(self.old, TTL_QUERY)]
        self.run_for(4)
        self.heal()
        self.run_for(REQUEST_TIMEOUT_SECONDS - 4 - 0.5)
        for call in calls:
            self.assertNoResult(call)
        self.run_for(2)  # The last attempt may take a second.
        for call in calls:
            self.assertIn("timed out", str(self.successResultOf(call)))

    def test_renewal_does_not_time_out_with_an_earlier_one_of_its_lease(self):
        follower = self.followers[0]
        self.isolate(follower)
        early = self.ask(follower, RENEWAL)
        self.run_for(REQUEST_TIMEOUT_SECONDS - 1)
        late = self.ask(follower, RENEWAL)
        self.run_for(1.5)
        self.assertIn("no leader", str(self.successResultOf(early)))
        self.assertEqual(TTL, self.outcome_after_healing(late).TTL)

    def test_members_that_take_each_other_for_the_leader_pause_and_give_up(self):
        first, second = self.followers
        for machine, other in (first, second), (second, first):
            raft = self.node(machine).raft
            self.patch(raft, "tick", lambda: None)
            self.patch(raft, "step", lambda message: None)
            raft._raft.lead = other.member_id
        requests = []
        self.world.network.hold(
            lambda packet: packet.kind.startswith("ask lease") and requests.append(packet)
        )
        calls = [self.ask(first, RENEWAL), self.ask(first, TTL_QUERY)]
        self.run_for(REQUEST_TIMEOUT_SECONDS + 0.5)
        for call in calls:  # The error depends on whether an attempt is in flight at the deadline.
            self.assertRegex(str(self.successResultOf(call)), "no leader|request timed out")
        self.assertEqual({first.member_id}, {packet.sender for packet in requests})
        self.assertLess(len(requests), 40 * REQUEST_TIMEOUT_SECONDS)

    def test_renewal_is_repeated_if_the_leader_loses_the_entry_that_clears_its_checkpoint(self):
        handlers = self.assembly(self.old).member.clustering.peers.rpc.handlers_with_sender
        handler = handlers[RENEW_BATCH_RPC.name]

        def fail_once(body, sender):
            handlers[RENEW_BATCH_RPC.name] = handler
            raise LeaderFailedError

        handlers[RENEW_BATCH_RPC.name] = fail_once
        self.assertEqual(TTL, self.request_and_wait(RENEWAL, self.followers[0]).TTL)
