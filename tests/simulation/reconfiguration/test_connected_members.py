"""Membership changes and leadership transfers depend on which peers are connected right now."""

from tests.simulation.members import MembershipScenario
from twistedetcd.cluster.reconfig import PEER_CONNECTED_SECONDS_MIN
from twistedetcd.errors import ConnectionLostError, LeaderFailedError, TimeoutError
from twistedetcd.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MoveLeaderRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
)
from twistedetcd.server.leader_change.transfer import POST_TRANSFER_LINGER_SECONDS
from twistedetcd.testing.simulation.machine import Machine

MOMENT_SECONDS = 0.01
"""Far less than the timeout for a silent peer."""


class ConnectedScenario(MembershipScenario):
    """A cluster that has been connected for long enough to allow membership changes."""

    def setUp(self) -> None:
        super().setUp()
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)

    def stop_members(self, *machines: Machine, killed: bool = False) -> None:
        """Stop or kill members, and advance the clock only briefly."""
        for machine in machines:
            machine.is_restart_disabled = True
            if killed:
                machine.kill()
            else:
                machine.stop()
        self.wait_until(lambda: all(machine.process is None for machine in machines))
        self.run_for(MOMENT_SECONDS)

    def assert_unhealthy(self, number: int, machine: Machine) -> None:
        """Assert that removing the member is refused and that the cluster still serves."""
        self.assert_refused("unhealthy cluster", MemberRemoveRequest(ID=number), machine)
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"k"), machine), PutResponse)


class ThreeMemberTests(ConnectedScenario):
    """One of three members has just stopped."""

    def test_removal_that_breaks_quorum_is_refused_right_after_a_stop(self) -> None:
        one, other = self.followers
        leader = self.leader
        self.stop_members(one)
        for machine in (leader, other):
            for number in (leader.member_id, other.member_id):
                self.assert_unhealthy(number, machine)

    def test_removal_that_breaks_quorum_is_refused_right_after_a_kill(self) -> None:
        one, other = self.followers
        self.stop_members(one, killed=True)
        self.assert_unhealthy(other.member_id, self.leader)

    def test_removal_that_breaks_quorum_is_refused_after_the_leader_stops(self) -> None:
        one, other = self.followers
        self.stop_members(self.leader)
        self.wait_until(lambda: self.cluster.leader() in (one, other))
        self.assert_unhealthy(other.member_id, one)

    def test_stopped_member_can_be_removed_immediately(self) -> None:
        one, _ = self.followers
        self.stop_members(one)
        self.remove(one)
        self.assertEqual(2, len(self.member_list().members))

    def test_adding_a_voter_is_refused_right_after_a_member_stops(self) -> None:
        one, _ = self.followers
        self.stop_members(one)
        url = "http://10.0.0.9:2380"
        self.assert_refused("unhealthy cluster", MemberAddRequest(peerURLs=[url]))

    def test_stopping_member_does_not_count_towards_quorum_for_a_removal(self) -> None:
        one, other = self.followers
        self.assembly(one).member.clustering.peers.announce_shutdown()
        self.run_for(MOMENT_SECONDS)
        for machine in (self.leader, other, one):
            self.assert_unhealthy(other.member_id, machine)
        self.remove(one, through=other)

    def test_member_that_announced_its_stop_counts_again_after_restart(self) -> None:
        one, other = self.followers
        self.assembly(one).member.clustering.peers.announce_shutdown()
        self.stop_members(one)
        self.resume_members(one)
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        self.remove(other)

    def test_forwarded_writes_apply_once_during_leadership_transfer(self) -> None:
        one, other = self.followers
        responses = []
        for successor in (one, other, one, other):
            moved = self.send_request(MoveLeaderRequest(targetID=successor.member_id), self.leader)
            responses += self.put_burst(*self.cluster.machines)
            self.assertTrue(moved)
        self.assert_applied_once(responses, one)

    def test_forwarded_writes_apply_once_while_the_leader_stops(self) -> None:
        others = self.followers
        self.leader.is_restart_disabled = True
        self.leader.stop()
        self.assert_applied_once(self.put_burst(*others), others[0])

    def test_stopping_leader_waits_no_longer_for_forwarded_writes_once_they_are_committed(self) -> None:
        leader, others = self.leader, self.followers
        leader.is_restart_disabled = True
        leader.stop()
        puts = [self.send_request(PutRequest(key=b"k"), machine) for machine in others]
        self.wait_until(lambda: leader.process is None, 2 * POST_TRANSFER_LINGER_SECONDS)
        self.assertEqual([PutResponse, PutResponse], [type(response) for [response] in puts])

    def assert_applied_once(self, responses: list[object], machine: Machine) -> None:
        """A write that is forwarded just as the term changes has an unknown outcome."""
        done = sum(isinstance(response, PutResponse) for response in responses)
        unknown = sum(LeaderFailedError.message in str(response) for response in responses)
        applied = self.request_and_wait(RangeRequest(key=b"0"), machine).header.revision - 1
        self.assertIn(applied, range(done, done + unknown + 1))

    def put_burst(self, *machines: Machine) -> list[object]:
        """Send many puts in quick succession, and return their responses."""
        puts = []
        for _ in range(60):
            puts += [self.send_request(PutRequest(key=b"k"), machine) for machine in machines]
            self.run_for(0.0005)
        self.wait_until(lambda: all(puts), 1.0)
        refused = [response for [response] in puts if not isinstance(response, PutResponse)]
        self.assertLess(len(refused), 20)
        reasons = "no leader", LeaderFailedError.message
        self.assertTrue(all(any(one in str(response) for one in reasons) for response in refused), refused)
        return [response for [response] in puts]

    def test_restarted_member_counts_towards_quorum_only_after_a_delay(self) -> None:
        one, other = self.followers
        self.stop_members(one)
        self.resume_members(one)
        self.assert_unhealthy(other.member_id, self.leader)
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        self.remove(other)

    def test_timeout_reports_lost_connection_if_quorum_was_interrupted(self) -> None:
        leader = self.assembly(self.leader).member.clustering
        deadline = leader._clock.seconds() + leader._request_timeout_seconds
        self.assertIs(TimeoutError, type(leader.error_for_missed_deadline(deadline)))
        for follower in self.followers:
            self.assertIs(TimeoutError, type(leader.error_for_missed_deadline(deadline)))
            self.stop_members(follower)
            self.resume_members(follower)
        self.assertIs(ConnectionLostError, type(leader.error_for_missed_deadline(deadline)))

    def test_stopping_leader_transfers_to_a_member_that_is_still_running(self) -> None:
        last = self.leader
        since = self.assembly(last).member.clustering.peers.active_since
        one, other = sorted(self.followers, key=lambda one: (since(one.member_id), one.member_id))
        self.stop_members(one)
        term = self.node(last).raft.term
        last.stop()
        self.wait_until(lambda: last.process is None or last.process.has_exited, 0.5)
        self.assertTrue(self.is_leader(other))
        self.assertEqual(term + 1, self.node(other).raft.term)


class FiveMemberTests(ConnectedScenario):
    """Two of five members have just stopped."""

    members = 5

    def test_stopped_members_must_be_removed_before_a_running_one(self) -> None:
        one, other, third, _ = self.followers
        self.stop_members(one, other)
        self.assert_unhealthy(third.member_id, self.leader)
        self.remove(one)
        self.remove(other)
        self.remove(third)
        self.assertEqual(2, len(self.member_list().members))


class AddedMemberTests(ConnectedScenario):
    """Added members that have not started or have stopped."""

    def test_unstarted_member_is_removable_and_does_not_count_towards_quorum(self) -> None:
        added = self.add()
        one, other = self.followers
        self.remove(one)
        self.assert_refused("not enough started members", MemberRemoveRequest(ID=other.member_id))
        response = self.request_and_wait(MemberRemoveRequest(ID=added.member.ID), self.leader)
        self.assertEqual(2, len(response.members))

    def test_learner_is_removable_and_does_not_count_towards_quorum(self) -> None:
        learner = self.join(self.add(learner=True))
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        one, other = (machine for machine in self.followers if machine is not learner)
        self.stop_members(one)
        self.assert_unhealthy(other.member_id, self.leader)
        self.remove(learner)

    def test_caught_up_learner_can_be_promoted_right_after_it_stops(self) -> None:
        """Like etcd, the check considers only the learner's log."""
        learner = self.join(self.add(learner=True))
        self.run_for(1.0)
        self.stop_members(learner)
        response = self.request_and_wait(MemberPromoteRequest(ID=learner.member_id), self.leader)
        self.assertIsInstance(response, MemberPromoteResponse)
        one, other = (machine for machine in self.followers if machine is not learner)
        self.remove(one)
        self.assert_unhealthy(other.member_id, self.leader)
