"""Leases, and for compactions during snapshot installation, in simulated clusters."""

from collections.abc import Callable
from typing import Any

from tests.simulation.members import MembershipScenario, is_message
from tests.simulation.storage.test_received_snapshots import SnapshotScenario
from twistedetcd.apply import request as kinds
from twistedetcd.member_data import disk
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    PutResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.raft.types import MessageType
from twistedetcd.testing.packets import Packet
from twistedetcd.testing.simulation.machine import Machine

EXTRA_TTL_SECONDS = 2.5
"""The TTL that a new leader may add: the time since the last checkpoint, plus its extension."""


class LeaseScenario(MembershipScenario):
    """Three members, with helpers for leases."""

    def grant(self, number: int, ttl: int, machine: Machine | None = None) -> None:
        """Grant a lease."""
        response = self.request_and_wait(LeaseGrantRequest(ID=number, TTL=ttl), machine or self.leader)
        self.assertIsInstance(response, LeaseGrantResponse)

    def attach(self, key: bytes, lease: int) -> None:
        """Put a key with a lease; 0 for none."""
        self.assertIsInstance(
            self.request_and_wait(PutRequest(key=key, lease=lease), self.leader), PutResponse
        )

    def revoke(self, lease: int, machine: Machine | None = None) -> None:
        response = self.request_and_wait(LeaseRevokeRequest(ID=lease), machine or self.leader)
        self.assertIsInstance(response, LeaseRevokeResponse)

    def remaining_ttl(self, lease: int, machine: Machine | None = None) -> int:
        """Return the remaining TTL in seconds, retrying until the request succeeds."""
        found: list[Any] = []

        def fetch_ttl() -> bool:
            response = self.request_and_wait(LeaseTimeToLiveRequest(ID=lease), machine or self.leader)
            found[:] = [response.TTL] if isinstance(response, LeaseTimeToLiveResponse) else []
            return bool(found)

        self.wait_until(fetch_ttl)
        return int(found[0])

    def forwarded_kinds(self) -> set[str]:
        """Return a set that collects the kinds of requests forwarded to a leader from now on."""
        sent: set[str] = set()
        forwarded = is_message(MessageType.PROP)

        def look(packet: Packet, what: str) -> None:
            if forwarded(packet):
                assert packet.message is not None
                sent.update(kinds.decode(entry.data).kind for entry in packet.message.entries)

        self.world.network.packet_trace_hook = look
        return sent

    def transfer_with_pending_proposal(self, to: Machine, wanted: Callable[[], bool]) -> None:
        """Transfer leadership, delaying it until the old leader has a proposal pending."""
        hold = self.world.network.hold(is_message(MessageType.TIMEOUT_NOW))
        deposed = self.leader
        while not (hold.held and wanted()):
            hold.drop()  # Raft cancels the transfer after an election timeout
            self.assembly(deposed).member.clustering.move_leader(to.member_id).addErrback(lambda _: None)
            self.cluster.wait_until(lambda: bool(hold.held) and wanted(), 0.9)
        hold.end()
        self.wait_until(lambda: self.cluster.leader() is to)


class LeaseTests(LeaseScenario):
    def test_revoke_deletes_keys_identically_on_all_members(self) -> None:
        self.grant(7, 60)
        for number in range(50):
            self.attach(b"%d" % (number * 37 % 50), 7)
        self.revoke(7, self.followers[0])
        self.assertEqual([], self.keys(self.leader))
        self.assertEqual(1, len(self.kv_hashes()))
        for machine in self.cluster.machines:
            self.crash_and_hold(machine, 0.0)
        self.resume_members(*self.cluster.machines)
        self.assertEqual(1, len(self.kv_hashes()))
        self.assertEqual(-1, self.remaining_ttl(7))

    def test_keep_alive_succeeds_before_the_leader_applies_the_grant(self) -> None:
        one, other = self.followers
        for number in range(0, 3000, 100):
            puts = [RequestOp(request_put=PutRequest(key=b"%05d" % n)) for n in range(number, number + 100)]
            self.assertIsInstance(self.request_and_wait(TxnRequest(success=puts), one), TxnResponse)
        apply_loop = self.assembly(self.leader).member.apply_loop
        self.patch(apply_loop._scheduler, "pause_seconds", 0.2)
        self.send_request(DeleteRangeRequest(key=b"0", range_end=b"1"), one)
        self.wait_until(lambda: apply_loop.is_blocked)
        self.grant(7, 60, one)
        self.assertTrue(apply_loop.is_blocked, "the leader does not know of the lease yet")
        response = self.request_and_wait(LeaseKeepAliveRequest(ID=7), other)
        self.assertIsInstance(response, LeaseKeepAliveResponse)
        self.assertEqual(60, response.TTL)

    def test_time_to_live_stays_within_the_grant_across_leader_changes(self) -> None:
        self.grant(7, 60)
        outcomes: list[list[Any]] = []
        for number in range(12):
            target = self.followers[number % 2]
            self.assembly(self.leader).member.clustering.move_leader(target.member_id)
            for _ in range(20):
                for machine in self.cluster.machines:
                    outcomes.append(self.send_request(LeaseTimeToLiveRequest(ID=7), machine))
                self.run_for(0.001)
            self.wait_until(lambda target=target: self.cluster.leader() is target)
        self.run_for(10.0)
        ttls = [response[0].TTL for response in outcomes if isinstance(response[0], LeaseTimeToLiveResponse)]
        self.assertGreater(len(ttls), 100)
        self.assertTrue(all(0 < ttl <= 60 + 1 for ttl in ttls), (min(ttls), max(ttls)))

    def test_former_leader_does_not_forward_lease_expirations(self) -> None:
        sent = self.forwarded_kinds()
        for number in range(1, 31):
            self.grant(number, 3)
            self.attach(b"%d" % number, number)
        deposed = self.leader
        writes = self.assembly(deposed).member.writes
        self.transfer_with_pending_proposal(self.followers[0], lambda: bool(writes.pending_count))
        self.wait_until(lambda: not self.keys(self.leader), 30.0)
        self.assertEqual(set(), sent & {kinds.LEASE_REVOKE})
        self.assertEqual(1, len(self.kv_hashes()))
        self.assertEqual(-1, self.remaining_ttl(1))


class CheckpointTests(LeaseScenario):
    """Remaining TTLs are checkpointed every second."""

    flags = (*LeaseScenario.flags, "--feature-gates=LeaseCheckpoint=true")

    def setUp(self) -> None:
        self.patch(disk, "LEASE_CHECKPOINT_SECONDS", 1.0)
        super().setUp()

    def test_checkpoint_of_a_revoked_lease_does_not_shorten_the_next_lease_with_its_id(self) -> None:
        self.grant(7, 5)
        self.run_for(1.0)
        responses = self.world.network.hold(is_message(MessageType.APP_RESP))
        self.send_request(LeaseRevokeRequest(ID=7), self.leader)
        self.run_for(0.01)
        self.send_request(LeaseGrantRequest(ID=7, TTL=60), self.leader)
        self.run_for(1.6)
        responses.end()
        self.run_for(0.3)
        self.leader.crash()
        self.wait_until_serving()
        self.assertGreater(self.remaining_ttl(7), 50)

    def test_checkpointed_ttl_survives_leader_changes_and_restarts(self) -> None:
        """A renewal restores the full TTL."""
        self.grant(7, 60)
        self.run_for(20.0)
        passed = 20.0
        for _ in range(3):
            self.move_leader(self.followers[0])
            self.run_for(5.0)
            passed += 5 - EXTRA_TTL_SECONDS
            self.assertLessEqual(self.remaining_ttl(7), 60 - passed)
        for machine in self.cluster.machines:
            machine.kill()
        self.wait_until_serving()
        self.assertLessEqual(self.remaining_ttl(7), 60 - passed + EXTRA_TTL_SECONDS)
        response = self.request_and_wait(LeaseKeepAliveRequest(ID=7), self.followers[0])
        self.assertIsInstance(response, LeaseKeepAliveResponse)
        self.assertEqual(60, response.TTL)
        self.move_leader(self.followers[0])
        self.assertGreaterEqual(self.remaining_ttl(7), 58)

    def test_former_leader_does_not_forward_checkpoints(self) -> None:
        sent = self.forwarded_kinds()
        self.grant(7, 60)
        self.run_for(3.0)
        writes = self.assembly(self.leader).member.writes
        self.transfer_with_pending_proposal(self.followers[0], lambda: bool(writes.pending_count))
        self.run_for(5.0)
        self.assertEqual(set(), sent & {kinds.LEASE_CHECKPOINT})


class SnapshotInstallationTests(SnapshotScenario, LeaseScenario):
    """Leases and compactions on a member that installs a snapshot."""

    def test_keys_belong_to_their_latest_lease_after_a_snapshot(self) -> None:
        away = self.followers[-1]
        for lease in (1, 2, 3, 4, 5):
            self.grant(lease, 600)
        self.attach(b"moved", 1)
        self.attach(b"freed", 3)
        self.attach(b"again", 4)
        self.wait_until(lambda: self.caught_up(away))
        self.isolate(away)
        self.attach(b"moved", 2)
        self.attach(b"freed", 0)
        self.attach(b"again", 0)
        self.attach(b"late", 5)
        self.write_keys(50)
        self.heal()
        self.wait_until(lambda: self.caught_up(away) and self.installed == 1)
        self.move_leader(away)
        for lease, gone in ((1, b""), (3, b""), (4, b""), (2, b"moved"), (5, b"late")):
            before = set(self.keys(away))
            self.revoke(lease)
            self.assertEqual({gone} - {b""}, before - set(self.keys(away)), lease)
        self.assertEqual(1, len(self.kv_hashes()))

    def test_pending_compactions_complete_when_a_snapshot_is_installed(self) -> None:
        away = self.followers[-1]
        self.write_keys(30)
        self.wait_until(lambda: self.caught_up(away))
        member = self.assembly(away).member
        self.patch(member.compactions._scheduler, "pause_seconds", 30.0)
        outcomes = []
        for revision in (5, 10, 15):
            outcome: list[Any] = []
            request = CompactionRequest(revision=revision, physical=True)
            self.caller.ask(away, request, 60.0).addCallback(outcome.append)
            outcomes.append(outcome)
            self.run_for(0.1)
        self.assertEqual([[]] * 3, outcomes)
        self.isolate(away)
        self.write_keys(50)
        self.heal()
        self.wait_until(lambda: self.caught_up(away) and self.installed == 1)
        self.run_for(1.0)
        self.assertTrue(all(isinstance(outcome[0], CompactionResponse) for outcome in outcomes), outcomes)
        self.patch(member.compactions._scheduler, "pause_seconds", 0.0)
        response = self.request_and_wait(CompactionRequest(revision=20, physical=True), away)
        self.assertIsInstance(response, CompactionResponse)
        self.assertEqual(1, len(self.kv_hashes()))


class LeaseZeroTests(MembershipScenario):
    def test_renewing_lease_zero_returns_ttl_zero_on_every_member(self):
        for machine in self.cluster.machines:
            self.assertEqual(0, self.request_and_wait(LeaseKeepAliveRequest(), machine).TTL)
