"""Membership changes in simulated clusters."""

from dataclasses import replace
from typing import Any

from twisted.python.failure import Failure

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.cluster.reconfig import PEER_CONNECTED_SECONDS_MIN
from twistedetcd.pb.rpc_pb2 import (
    DeleteRangeRequest,
    MemberAddRequest,
    MemberAddResponse,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    MemberUpdateResponse,
    PutRequest,
    PutResponse,
    TxnRequest,
)
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.identity.directories import PeerDirectories
from twistedetcd.testing.checks import Unknown
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.wire import encode_message


class SlowApplyTests(MembershipScenario):
    def test_membership_change_behind_a_slow_entry_causes_no_election(self) -> None:
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)  # no member can be added earlier
        for first in range(0, 3000, 100):
            put = TxnRequest()
            for number in range(first, first + 100):
                put.success.add().request_put.key = b"slow/%05d" % number
            self.request_and_wait(put, self.leader)
        for machine in self.cluster.machines:
            self.assembly(machine).member.apply_loop._scheduler.pause_seconds = 2.0
        terms = [self.node(machine).raft.term for machine in self.cluster.machines]
        deleting = self.send_request(DeleteRangeRequest(key=b"slow/", range_end=b"slow0"), self.leader)
        self.run_for(0.1)
        adding = self.send_request(
            MemberAddRequest(peerURLs=["http://10.0.0.9:2380"], isLearner=True), self.leader
        )
        self.run_for(3.0)
        self.assertEqual(([], []), (deleting, adding))
        self.wait_until(lambda: bool(deleting and adding))
        self.assertEqual(terms, [self.node(machine).raft.term for machine in self.cluster.machines])
        self.assertEqual(3000, deleting[0].deleted)
        self.assertIsInstance(adding[0], MemberAddResponse)
        self.assertEqual(1, len(self.kv_hashes()))


class MembershipViewTests(MembershipScenario):
    """Raft, memory, the backend and snapshots agree on the members."""

    def test_all_members_agree_on_a_learner_promotion_before_and_after_a_restart(self) -> None:
        initial_members = [machine.member_id for machine in self.cluster.machines]
        learner = self.join(self.add(learner=True))
        self.assert_membership_agrees(initial_members, [learner.member_id])
        self.promote(learner.member_id)
        self.assert_membership_agrees([*initial_members, learner.member_id])
        self.remove(learner)
        self.assert_membership_agrees(initial_members)
        again = self.join(self.add(learner=True))
        self.promote(again.member_id)
        self.assert_membership_agrees([*initial_members, again.member_id])
        for machine in self.cluster.machines:
            machine.kill()
        self.wait_until_serving()
        self.assert_membership_agrees([*initial_members, again.member_id])
        last = self.join(self.add())
        self.assert_membership_agrees([*initial_members, again.member_id, last.member_id])
        self.assertEqual(1, len(self.kv_hashes()))

    def test_learner_stays_a_learner_after_its_peer_urls_change(self) -> None:
        learner = self.join(self.add(learner=True))
        moved = "http://10.0.1.4:2380"
        response = self.request_and_wait(
            MemberUpdateRequest(ID=learner.member_id, peerURLs=[moved]), self.leader
        )
        self.assertIsInstance(response, MemberUpdateResponse)
        listed = {one.ID: one for one in self.member_list(self.followers[0]).members}[learner.member_id]
        self.assertEqual(([moved], True, learner.name), (listed.peerURLs, listed.isLearner, listed.name))
        second = MemberAddRequest(peerURLs=["http://10.0.0.9:2380"], isLearner=True)
        self.assert_refused("too many learner members", second)
        initial_members = [machine.member_id for machine in self.cluster.machines if machine is not learner]
        self.assert_membership_agrees(initial_members, [learner.member_id])
        self.promote(learner.member_id)
        self.assert_membership_agrees([*initial_members, learner.member_id])

    def test_replaying_changes_of_a_removed_member_has_no_effect(self) -> None:
        initial_members = [machine.member_id for machine in self.cluster.machines]
        learner = self.join(self.add(learner=True))
        self.promote(learner.member_id)
        self.remove(learner)
        self.run_for(3.0)
        for machine in self.cluster.machines:
            self.assertIsNone(self.snapshot_view(machine), "the log is read from its beginning")
            self.assertEqual(
                (sorted(initial_members), []),
                self.membership_views(machine)[3],
                "and the engine has all of it",
            )
            machine.kill()
        self.wait_until_serving()
        for machine in self.cluster.machines:
            self.assertEqual([(sorted(initial_members), [])] * 4, self.membership_views(machine))
        self.assertEqual(1, len(self.kv_hashes()))

    def test_removed_member_does_not_return_after_restarts(self) -> None:
        """The removal may be in a snapshot or only in the WAL."""
        gone, *_ = self.followers
        self.run_for(6.0)
        for count in (0, 45):
            with_snapshot = bool(count)
            if not with_snapshot:
                self.write_keys(45)
                self.remove(gone)
            self.write_keys(count)
            self.run_for(3.0)
            kept = sorted(machine.member_id for machine in self.cluster.machines)
            for _ in range(2):
                for machine in self.cluster.machines:
                    machine.kill()
                self.wait_until_serving()
                for machine in self.cluster.machines:
                    self.assertEqual([(kept, [])] * 4, self.membership_views(machine))
        # The removed member stops again if it is restarted.
        self.assertTrue(gone.stopped_after_removal)
        gone.start()
        self.run_for(5.0)
        self.assertIsNone(gone.process)


class ForceNewClusterTests(MembershipScenario):
    def force_new_cluster(self, survivor: Machine) -> None:
        """Crash all machines, start one with ``--force-new-cluster``, and restart it twice."""
        others = [machine for machine in self.cluster.machines if machine is not survivor]
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
        self.cluster.machines[:] = [survivor]
        usual = survivor.config
        survivor.config = replace(usual, force_new_cluster=True)
        self.resume_members(survivor)
        for _ in range(2):
            self.assertEqual([([survivor.member_id], [])] * 4, self.membership_views(survivor))
            listed = [one.ID for one in self.member_list().members]
            self.assertEqual([survivor.member_id], listed)
            self.put(b"alone")
            survivor.config = usual
            survivor.kill()
            self.wait_until_serving()
        self.assert_membership_agrees([survivor.member_id])
        for other in others:
            other.expected_failure_reason = "it was removed"
            other.start()
            self.run_for(5.0)
            self.assertFalse(other.is_serving, "it is no member any more")
        self.assertEqual([survivor.member_id], [one.ID for one in self.member_list().members])

    def add_learner_and_remove_follower(self) -> Machine:
        """Return the leader."""
        self.put(b"before")
        self.join(self.add(learner=True))
        leader = self.leader
        self.remove(self.followers[0])
        return leader

    def test_forced_cluster_has_one_voter_with_a_removal_in_the_wal(self) -> None:
        survivor = self.add_learner_and_remove_follower()
        self.force_new_cluster(survivor)
        self.assertIn(b"before", self.keys(survivor))

    def test_forced_cluster_has_one_voter_with_a_removal_in_a_snapshot(self) -> None:
        survivor = self.add_learner_and_remove_follower()
        self.write_keys(60)
        self.force_new_cluster(survivor)
        self.assertIn(b"before", self.keys(survivor))


class MembershipChangeTests(MembershipScenario):
    """Consecutive, concurrent and refused membership changes."""

    def test_next_change_is_accepted_as_soon_as_one_is_acknowledged(self) -> None:
        self.run_for(6.0)
        leader = self.leader
        leader.slow_disk(10.0)
        membership = self.assembly(leader).member.clustering.membership
        rounds: list[object] = []

        def add(_: object = None) -> Any:
            member, added = membership.add([f"http://10.0.9.{len(rounds)}:2380"], True)
            return added.addCallback(lambda _: membership.remove(member.id)).addCallback(rounds.append)

        for _ in range(20):
            count = len(rounds)
            failures: list[Failure] = []
            add().addErrback(failures.append)
            self.wait_until(lambda count=count, failures=failures: len(rounds) > count or failures)
            self.assertEqual([], failures)
        initial_members = sorted(machine.member_id for machine in self.cluster.machines)
        self.assertEqual((initial_members, []), self.membership_views(leader)[0])
        self.assertEqual(20, len(self.assembly(leader).member.cluster.removed))

    def send_to_new_leader(self, request: Any, inherited: Any) -> Any:
        """Return the outcome of a request that reaches a leader before it has applied an inherited one."""
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        old, followers = self.leader, self.followers
        acknowledgments = self.world.network.hold(is_message(MessageType.APP_RESP))
        self.send_request(inherited, old)
        self.run_for(0.2)
        self.crash_and_hold(old)
        self.wait_until(lambda: any(map(self.is_leader, followers)))
        outcome = self.send_request(request, next(filter(self.is_leader, followers)))
        self.run_for(0.2)
        acknowledgments.end()
        self.wait_until(lambda: bool(outcome))
        return outcome[0]

    def test_new_leader_makes_a_change_once_it_has_applied_its_log(self) -> None:
        request = MemberUpdateRequest(ID=self.leader.member_id, peerURLs=["http://10.0.0.9:2380"])
        self.assertIsInstance(self.send_to_new_leader(request, PutRequest(key=b"k")), MemberUpdateResponse)

    def test_new_leader_drops_a_change_that_was_checked_against_an_outdated_membership(self) -> None:
        inherited = MemberAddRequest(peerURLs=["http://10.0.0.8:2380"], isLearner=True)
        request = MemberUpdateRequest(ID=self.leader.member_id, peerURLs=["http://10.0.0.9:2380"])
        self.assertIsInstance(self.send_to_new_leader(request, inherited), Unknown)
        urls = {one.peerURLs[0] for one in self.member_list().members}
        self.assertIn("http://10.0.0.8:2380", urls)
        self.assertNotIn("http://10.0.0.9:2380", urls)

    def test_change_that_timed_out_without_a_leader_is_not_made_later(self) -> None:
        learner = self.add(learner=True).member
        cut_off = self.followers[0]
        self.isolate(cut_off)
        self.wait_until(lambda: not self.node(cut_off).raft.lead)
        self.assertIsInstance(self.request_and_wait(MemberRemoveRequest(ID=learner.ID), cut_off), Unknown)
        self.run_for(10.0)
        self.heal()
        self.run_for(5.0)
        self.assertIn(learner.ID, [one.ID for one in self.member_list(cut_off).members])

    def test_member_follows_a_leader_that_was_added_while_it_was_down(self) -> None:
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        self.join(self.add())
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        away = self.followers[0]
        self.crash_and_hold(away)
        new = self.machine_for(self.add())
        self.wait_until(lambda: new.is_serving)
        self.move_leader(new)
        self.write_keys(3, new)
        self.resume_members(away)
        self.assertEqual(1, len(self.kv_hashes()))

    def test_removing_or_updating_an_unknown_member_fails_with_not_found(self) -> None:
        learner = self.join(self.add(learner=True))
        self.remove(learner)
        for machine in (self.leader, *self.followers):
            cluster = self.assembly(machine).member.cluster
            self.wait_until(lambda cluster=cluster: learner.member_id in cluster.removed)
            for number in (0, learner.member_id):
                self.assert_refused("member not found", MemberRemoveRequest(ID=number), machine)
                update = MemberUpdateRequest(ID=number, peerURLs=["http://10.0.0.9:2380"])
                self.assert_refused("member not found", update, machine)

    def test_oversized_peer_url_list_is_refused(self) -> None:
        urls = [f"http://10.0.0.9:{port}" for port in range(1, 6000)]
        for request in (
            MemberAddRequest(peerURLs=urls, isLearner=True),
            MemberUpdateRequest(ID=self.leader.member_id, peerURLs=urls),
            # Few enough characters, but each takes twelve bytes in the log entry.
            MemberUpdateRequest(ID=self.leader.member_id, peerURLs=["http://" + "\U00020000" * 6000 + ":1"]),
        ):
            self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
            self.assert_refused("request is too large", request)

    def test_at_least_one_of_two_concurrent_additions_succeeds(self) -> None:
        """An unacknowledged addition leaves no trace."""
        self.run_for(6.0)
        requests = [MemberAddRequest(peerURLs=[f"http://10.0.0.{n}:2380"], isLearner=False) for n in (8, 9)]
        outcomes = [self.send_request(request, self.leader) for request in requests]
        self.run_for(12.0)
        made = [one[0].member.ID for one in outcomes if isinstance(one[0], MemberAddResponse)]
        self.assertIn(len(made), (1, 2))
        initial_members = [machine.member_id for machine in self.cluster.machines]
        for machine in self.cluster.machines:
            self.assertEqual([(sorted([*initial_members, *made]), [])] * 4, self.membership_views(machine))

    def test_unreplicated_change_is_neither_applied_nor_acknowledged(self) -> None:
        self.run_for(6.0)
        deposed = self.leader
        before = self.membership_views(deposed)[0]
        self.isolate(deposed)
        outcome = self.send_request(
            MemberAddRequest(peerURLs=["http://10.0.0.9:2380"], isLearner=True), deposed
        )
        self.wait_until(lambda: self.cluster.leader() not in (deposed, None))
        self.assert_put_succeeds(self.leader)
        self.heal()
        self.wait_until_serving()
        self.run_for(8.0)
        self.assertIsInstance(outcome[0], Unknown)
        for machine in self.cluster.machines:
            self.assertEqual([before] * 4, self.membership_views(machine))
        self.join(self.add(learner=True))

    def assert_put_succeeds(self, machine: Machine) -> None:
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"k"), machine), PutResponse)

    def test_change_that_would_break_quorum_is_refused_before_proposal(self) -> None:
        self.run_for(6.0)
        dead, alive = self.followers
        self.crash_and_hold(dead)
        self.run_for(8.0)
        last = self.node(self.leader).raft.status().last_index
        url = "http://10.0.0.9:2380"
        self.assert_refused("unhealthy cluster", MemberAddRequest(peerURLs=[url]))
        self.assert_refused("unhealthy cluster", MemberRemoveRequest(ID=alive.member_id))
        self.assert_refused("unhealthy cluster", MemberRemoveRequest(ID=self.leader.member_id))
        self.assertEqual(last, self.node(self.leader).raft.status().last_index)
        self.remove(dead)
        self.assertEqual(2, len(self.member_list().members))

    def test_learner_that_never_started_cannot_be_promoted(self) -> None:
        added = self.add(learner=True)
        last = self.node(self.leader).raft.status().last_index
        for machine in (self.leader, *self.followers):
            request = MemberPromoteRequest(ID=added.member.ID)
            self.assert_refused("can only promote a learner member which is in sync", request, machine)
        self.assertEqual(last, self.node(self.leader).raft.status().last_index)
        self.join(added)
        self.promote(added.member.ID, through=self.followers[0])
        self.assertEqual(4, sum(not one.isLearner for one in self.member_list().members))

    def test_removed_leader_stops_and_the_others_elect_a_new_one(self) -> None:
        self.run_for(6.0)
        leader = self.leader
        self.remove(leader)
        self.wait_until(lambda: self.cluster.leader() is not None and leader.process is None)
        self.assert_put_succeeds(self.leader)
        self.assert_membership_agrees([machine.member_id for machine in self.cluster.machines])
        self.assertEqual(1, len(self.kv_hashes()))


class ClusterResizeTests(MembershipScenario):
    members = 1

    def test_cluster_grows_from_one_to_three_members_and_shrinks_back(self) -> None:
        first = self.leader
        self.assert_put_succeeds(b"0")
        for number in (2, 3):
            self.join(self.add())
            self.assert_put_succeeds(b"%d" % number)
            self.assert_membership_agrees([machine.member_id for machine in self.cluster.machines])
        self.run_for(6.0)
        for number in (4, 5):
            self.remove(self.leader)  # even in a two-member cluster
            self.wait_until(lambda: self.cluster.leader() is not None)
            self.assert_put_succeeds(b"%d" % number)
            self.assert_membership_agrees([machine.member_id for machine in self.cluster.machines])
        [last] = self.cluster.machines
        self.assertIsNot(first, last)
        last.crash(0.0)
        self.wait_until_serving()
        self.assertLessEqual({b"0", b"2", b"3", b"4", b"5"}, set(self.keys(last)))

    def assert_put_succeeds(self, key: bytes) -> None:
        self.assertIsInstance(self.request_and_wait(PutRequest(key=key), self.leader), PutResponse)


class MemberIdentityTests(MembershipScenario):
    """Recipients and senders of messages, and members that lost their disk."""

    def test_message_addressed_to_another_member_is_ignored(self) -> None:
        leader, (one, other) = self.leader, self.followers
        before = self.node(one).raft.status()
        responses: list[Packet] = []
        is_append_response = is_message(MessageType.APP_RESP)
        self.world.network.packet_trace_hook = lambda packet, what: (
            responses.append(packet)
            if packet.sender == one.member_id and is_append_response(packet)
            else None
        )
        index, term, sender = before.last_index, self.node(one).raft.term, leader.member_id
        entry = Entry(term, index + 1, b"not for you")
        message = Message(MessageType.APP, other.member_id, sender, term, term, index, (entry,), index)
        packet = Packet(sender, one.member_id, Lane.BULK, "message", encode_message(message))
        packet = packet._replace(cluster=self.assembly(one).member.cluster_id)
        self.world.network.send_bypassing_holds(packet)
        self.run_for(0.05)
        after = self.node(one).raft.status()
        self.assertEqual((before.last_index, before.hard_state), (after.last_index, after.hard_state))
        self.assertEqual([], responses)
        # A correctly addressed message gets a response.
        message = message._replace(to=one.member_id, entries=())
        self.world.network.send_bypassing_holds(packet._replace(body=encode_message(message)))
        self.run_for(0.05)
        self.assertEqual(1, len(responses))
        self.world.network.packet_trace_hook = None

    def test_acknowledgement_from_a_non_member_commits_nothing(self) -> None:
        leader = self.leader
        self.isolate(leader)
        outcome = self.send_request(PutRequest(key=b"a"), leader)
        self.run_for(0.05)
        status = self.node(leader).raft.status()
        self.assertGreater(status.last_index, status.hard_state.commit)
        term, last = self.node(leader).raft.term, status.last_index
        for stranger in (0x55, 0x66):
            message = Message(MessageType.APP_RESP, leader.member_id, stranger, term, 0, last)
            self.assembly(leader).member.clustering.receiver.receive(message)
        self.run_for(0.05)
        self.assertEqual(status.hard_state.commit, self.commit_index(leader))
        self.assertEqual([], outcome)
        self.heal()

    def test_wiped_member_that_peers_do_not_recognize_stops_and_can_be_replaced(self) -> None:
        """etcd and earlier releases do not check the identity of its directory."""
        self.patch(PeerDirectories, "check", lambda self, peer, presented: "")
        self.put(b"a")
        wiped = self.followers[0]
        for _ in range(2):
            self.crash_and_hold(wiped)
            wiped.files = SimulatedFiles(self.world.random("new disk"))
            wiped.expected_failure_reason = "its disk was wiped"
            wiped.start()
            wiped.expected_failure_reason = "its disk was wiped"
            self.run_for(3.0)
            self.assertIsNone(wiped.process)
            assert self.world.transcript is not None
            [why] = [line for line in self.world.transcript.lines if "has stopped: " in line][-1:]
            self.assertIn("past the last index 3: log lost or damaged?  If so, remove this member", why)
        self.remove(wiped)
        again = self.join(self.add())
        self.assertNotEqual(wiped.member_id, again.member_id)
        self.assertEqual([b"a"], self.keys(again))
        self.assertEqual(1, len(self.kv_hashes()))

    def test_heartbeat_commit_index_never_exceeds_the_followers_match(self) -> None:
        lagging = self.followers[0]
        self.crash_and_hold(lagging)
        self.write_keys(5)
        commit_indexes: list[int] = []

        def look(packet: Packet, what: str) -> None:
            message = packet.message
            if message and message.type is MessageType.HEARTBEAT and packet.to == lagging.member_id:
                progress = self.node(self.leader).raft.status().progress[lagging.member_id]
                commit_indexes.append(message.commit)
                self.assertLessEqual(message.commit, progress.match)

        self.world.network.packet_trace_hook = look
        self.run_for(1.0)
        self.assertGreater(len(commit_indexes), 5)
        self.assertLess(max(commit_indexes), self.commit_index(self.leader))
        self.resume_members(lagging)
        self.world.network.packet_trace_hook = None


class LostCommitIndexTests(MembershipScenario):
    members = 4
    flags = ()  # A raft snapshot would save the commit index.

    def test_member_with_the_longest_log_is_elected_after_two_removals_and_a_power_loss(self) -> None:
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        leader = self.leader
        leader.process.backend_thread.stall()
        for machine in self.followers[:2]:
            self.remove(machine)
        self.isolate(leader)
        self.send_request(PutRequest(key=b"only in the leader's log"), leader)
        self.run_for(0.1)
        leader.crash(0.0)
        self.heal()
        self.wait_until_serving()
        self.assertEqual([b"only in the leader's log"], self.keys(leader))


class LastVoterTests(MembershipScenario):
    members = 2
    flags = ("--backend-batch-interval=1m",)

    def test_removal_survives_a_power_loss_before_the_next_periodic_commit(self) -> None:
        self.run_for(PEER_CONNECTED_SECONDS_MIN + 1.0)
        survivor = self.leader
        self.remove(self.followers[0])
        self.run_for(0.3)
        survivor.crash(0.0)
        self.wait_until_serving()
