"""Acknowledged writes and linearizable reads in simulated clusters."""

from itertools import pairwise
from typing import Any

from tests.server.harness import Client
from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse
from twistedetcd.raft.types import MessageType
from twistedetcd.server.consensus.readindex import ReadKind
from twistedetcd.server.leader_change import slow_disk
from twistedetcd.testing.checks import Refused, Unknown
from twistedetcd.testing.packets import Packet
from twistedetcd.testing.simulation.machine import Machine

IS_APPEND = is_message(MessageType.APP)


class SingleMemberTests(MembershipScenario):
    members = 1

    def test_put_is_not_acknowledged_before_the_wal_is_synced(self) -> None:
        for number in range(5):
            self.put(b"acknowledged %d" % number)
            self.machine.slow_disk(10_000.0)
            outcome = self.send_request(PutRequest(key=b"held %d" % number))
            self.run_for(0.5)
            self.assertEqual([], outcome)
            self.machine.crash(0.0)
            self.machine.clear_disk_faults()
            self.wait_until_serving()
            self.assertNotIsInstance(outcome[0], PutResponse)
        acknowledged = {b"acknowledged %d" % number for number in range(5)}
        self.assertEqual(acknowledged, {key for key in self.keys() if key.startswith(b"ack")})

    def test_read_after_power_loss_sees_the_last_acknowledged_write(self) -> None:
        for number in range(5):
            self.put(b"k", b"%d" % number)
            self.machine.crash(0.0)
            self.wait_until_serving()
            response = self.request_and_wait(RangeRequest(key=b"k"))
            self.assertEqual(b"%d" % number, response.kvs[0].value)


class ReadTests(MembershipScenario):
    """Three members."""

    def start_read(self, machine: Machine) -> list[Any]:
        return self.send_request(RangeRequest(key=b"k"), machine)

    def put_value(self, value: bytes) -> None:
        """Put the key through the leader, which must acknowledge it."""
        self.assertIsInstance(
            self.request_and_wait(PutRequest(key=b"k", value=value), self.leader), PutResponse
        )

    def test_new_leader_serves_writes_acknowledged_by_its_predecessor(self) -> None:
        self.put_value(b"old")
        before = self.leader
        one, other = self.followers
        self.world.clock.advance(0.3)
        # The followers receive the entry, but not the new commit index.
        commit_hold = self.world.network.hold(
            lambda packet: (
                packet.sender == before.member_id
                and (message := packet.message) is not None
                and (message.type is MessageType.HEARTBEAT or (IS_APPEND(packet) and not message.entries))
            )
        )
        self.put_value(b"new")
        self.isolate(before)
        self.wait_until(lambda: self.is_leader(one) or self.is_leader(other))
        leader = self.cluster.leader()
        assert leader is not None
        commit_hold.drop()
        commit_hold.end()
        self.heal()
        self.wait_until_serving()
        self.assertEqual(b"new", self.request_and_wait(RangeRequest(key=b"k"), leader).kvs[0].value)

    def test_read_waits_until_the_new_leader_commits_its_first_entry(self) -> None:
        self.put_value(b"new")
        before = self.leader
        hold = self.world.network.hold(lambda packet: packet.sender != before.member_id and IS_APPEND(packet))
        self.crash_and_hold(before)
        self.wait_until(lambda: any(self.is_leader(one) for one in self.cluster.machines))
        leader = self.cluster.leader()
        assert leader is not None
        read = self.start_read(leader)
        self.run_for(0.3)
        self.assertEqual([], read)
        hold.end()
        self.run_for(0.3)
        self.assertEqual(b"new", read[0].kvs[0].value)

    def test_pre_vote_keeps_a_rejoining_member_from_raising_the_term(self) -> None:
        away = self.followers[0]
        leader, term = self.leader, self.node(self.leader).raft.term
        self.isolate(away)
        self.run_for(30.0)
        self.heal()
        self.run_for(5.0)
        self.assertEqual((leader, term), (self.leader, self.node(away).raft.term))
        self.put_value(b"new")

    def test_isolated_candidate_with_a_higher_term_rejoins_the_cluster(self) -> None:
        away = self.followers[0]
        leader = self.leader
        # A leadership transfer skips the pre-vote, but the candidate's messages are lost.
        self.isolate(away, ways="out")
        self.node(leader).transfer_leader(away.member_id)
        self.assembly(leader).member.node.flush()
        self.wait_until(lambda: self.node(away).raft.term > self.node(leader).raft.term)
        self.isolate(away)
        self.run_for(5.0)
        self.heal()
        self.wait_until(lambda: len({self.node(machine).raft.term for machine in self.cluster.machines}) == 1)
        self.wait_until(lambda: self.cluster.leader() is not None)
        self.put_value(b"new")
        self.wait_until(lambda: self.node(away).applied_index == self.node(self.leader).applied_index)

    def test_reads_on_an_isolated_follower_time_out(self) -> None:
        self.put_value(b"old")
        away = self.followers[0]
        self.isolate(away)
        reads = [self.start_read(away)]
        self.put_value(b"new")
        reads.append(self.start_read(away))
        self.run_for(4.0)
        self.assertEqual([[], []], reads)
        self.run_for(5.0)
        for read in reads:
            self.assertIsInstance(read[0], Refused | Unknown)
        self.heal()
        self.run_for(1.0)
        self.assertEqual(b"new", self.request_and_wait(RangeRequest(key=b"k"), away).kvs[0].value)

    def test_deposed_leader_serves_no_stale_read(self) -> None:
        self.put_value(b"old")
        deposed = self.leader
        self.isolate(deposed)
        self.wait_until(lambda: self.cluster.leader() is not deposed and len(self.followers) == 2)
        self.put_value(b"new")
        read = self.start_read(deposed)
        self.run_for(0.5)
        self.assertEqual([], read)
        self.heal()
        self.run_for(8.0)
        if isinstance(read[0], RangeResponse):
            self.assertEqual(b"new", read[0].kvs[0].value)

    def test_restarted_follower_refuses_reads_until_it_has_the_missed_writes(self) -> None:
        self.put_value(b"old")
        away = self.followers[0]
        self.crash_and_hold(away)
        self.put_value(b"new")
        hold = self.world.network.hold(lambda packet: packet.to == away.member_id and IS_APPEND(packet))
        away.start()
        self.run_for(2.0)
        self.assertFalse(away.is_serving)
        hold.end()
        self.resume_members(away)
        read = self.start_read(away)
        self.run_for(1.0)
        self.assertEqual(b"new", read[0].kvs[0].value)

    def test_restarted_follower_of_an_idle_cluster_serves_reads(self) -> None:
        self.put_value(b"new")
        self.run_for(1.0)
        away = self.followers[0]
        for chance in (0.0, 1.0):
            self.crash_and_hold(away, chance)
            self.resume_members(away)
            # Now its log says that all of it is committed, and the backend has it.
            self.run_for(1.0)
        self.assertEqual(b"new", self.request_and_wait(RangeRequest(key=b"k"), away).kvs[0].value)


class SlowDiskTests(MembershipScenario):
    """A leader whose disk takes longer than an election timeout."""

    def test_requests_time_out_when_there_is_no_leader(self) -> None:
        """
        A put sent after the leader was lost is reported as never proposed; one in flight is indeterminate.
        """
        survivor = self.followers[0]
        others = [machine for machine in self.cluster.machines if machine is not survivor]
        member = self.assembly(survivor).member

        def put(key: bytes) -> Client:
            client, request = Client(), PutRequest(key=key)
            member.intake.propose(kinds.PUT, request.SerializeToString(), request, client)
            return client

        for machine in others:
            self.crash_and_hold(machine)
        soon = put(b"soon")
        self.run_for(4.0)
        late, read = put(b"late"), Client()
        member.reads.add(ReadKind.CATCH_UP, lambda call, request: call.reply(b""), read, None)
        self.run_for(8.0)
        self.assertIn("etcdserver: request timed out", str(soon.outcome))
        self.assertEqual((Code.DEADLINE_EXCEEDED, "context deadline exceeded"), late.outcome)
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: request timed out"), read.outcome)
        self.resume_members(*others)
        self.assertNotIn(b"late", self.keys())

    def test_leader_keeps_sending_heartbeats_during_slow_syncs(self) -> None:
        self.patch(slow_disk, "SLOW_FSYNC_SECONDS", 1.0)  # so that it does not transfer its leadership
        self.assert_put_succeeds(b"a")
        leader, term = self.leader, self.cluster.term
        leader.files.latency_function = lambda what, path: 0.8 if what.startswith("sync") else 0.0
        heartbeat_times = [self.world.clock.seconds()]
        is_heartbeat = is_message(MessageType.HEARTBEAT)

        def look(packet: Packet, what: str) -> None:
            if packet.sender == leader.member_id and is_heartbeat(packet):
                heartbeat_times.append(self.world.clock.seconds())

        self.world.network.packet_trace_hook = look
        for number in range(20):
            self.send_request(PutRequest(key=b"%d" % number), leader)
            self.run_for(0.4)
        pauses = [later - earlier for earlier, later in pairwise(heartbeat_times)]
        self.assertLess(max(pauses), 0.3)
        self.assertEqual((leader, term), (self.leader, self.cluster.term))

    def test_leader_with_a_stalled_disk_is_replaced_without_data_loss(self) -> None:
        self.assert_put_succeeds(b"a")
        stalled = self.leader
        usual = stalled.files.latency_function
        stalled.files.latency_function = lambda what, path: 8.0 if what.startswith("sync") else 0.0
        outcome = self.send_request(PutRequest(key=b"b"), stalled)
        self.wait_until(lambda: self.cluster.leader() not in (stalled, None))
        self.assert_put_succeeds(b"c")
        stalled.files.latency_function = usual
        self.run_for(20.0)
        self.wait_until_serving()
        keys = self.keys(stalled)
        self.assertLessEqual({b"a", b"c"}, set(keys))
        if isinstance(outcome[0], PutResponse):
            self.assertIn(b"b", keys)
        self.assertEqual(1, len(self.kv_hashes()))

    def assert_put_succeeds(self, key: bytes) -> None:
        self.assertIsInstance(self.request_and_wait(PutRequest(key=key), self.leader), PutResponse)
