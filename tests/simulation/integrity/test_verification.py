"""What a member does when its periodic verification, or a snapshot, finds its store damaged."""

from contextlib import closing

from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.members import MembershipScenario
from tests.simulation.warnings.test_warnings import WarningAssertions, WarningScenario
from tests.tiers import LONG
from twistedetcd.errors import StoreDamagedError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.schema import KEY
from twistedetcd.server.integrity.damage import DamageHandler, Health
from twistedetcd.server.messaging.peer_rpcs import STORE_HEALTH_RPC

VERIFY_OFTEN = "--checksum-verify-interval=30s"


class DropInTests(WarningScenario):
    flags = (*MembershipScenario.flags, *WarningScenario.flags, VERIFY_OFTEN)

    def test_damaged_leader_warns_sends_no_snapshot_gives_up_leadership_and_keeps_running(self):
        self.write_keys(3)
        machine = self.leader
        process, backend = machine.process, self.assembly(machine).disk.backend.target
        with closing(backend.read()) as view:
            intact = dict(view.range(KEY, b"", None))
        machine.flip_bit_in_store()
        self.assert_appears("damage", "replace this member", machine)
        self.failureResultOf(self.assembly(machine).member.create_db_snapshot(), StoreDamagedError)
        self.run_for(60)
        self.assertIsNot(machine, self.leader)
        self.assertIs(process, machine.process)
        self.assertIsInstance(self.request_and_wait(pb.PutRequest(key=b"k"), machine), pb.PutResponse)
        backend.write({KEY: intact})
        self.assert_all_clear()
        self.assertEqual("", self.assembly(machine).member.snapshot_transfer.known_damage)

    def test_snapshot_that_replaces_a_damaged_store_clears_the_warning(self):
        self.write_keys(3)
        machine = self.followers[0]
        machine.flip_bit_in_store()
        self.assert_appears("damage", "is damaged", machine)
        self.isolate(machine)
        self.run_for(10)
        self.write_keys(60)
        self.heal()
        self.assert_all_clear()
        self.assertEqual(1, len(self.kv_hashes()))

    def test_writes_compactions_and_defragmentations_during_scans_cause_no_warning(self):
        self.write_keys(400)
        for _ in range(12 if LONG else 4):
            self.write_keys(30)
            revision = self.request_and_wait(pb.PutRequest(key=b"k"), self.leader).header.revision
            self.send_request(pb.CompactionRequest(revision=revision), self.leader)
            self.send_request(pb.DefragmentRequest(), self.followers[0])
            self.assert_none_for(2)


class SnapshotTests(WarningScenario):
    flags = (*MembershipScenario.flags, *WarningScenario.flags, "--checksum-verify-interval=24h")

    def test_damage_that_a_snapshot_finds_does_not_cost_the_quorum(self):
        leader, (behind, intact) = self.leader, self.followers
        self.crash_and_hold(behind)
        self.run_for(10)
        self.write_keys(60)
        leader.flip_bit_in_store()
        process = leader.process
        self.resume_members(behind)
        self.assert_appears("damage", "is damaged", leader)
        self.assertIs(process, leader.process)
        hashes = [self.request_and_wait(pb.HashKVRequest(), one).hash for one in (behind, intact)]
        self.assertEqual(hashes[0], hashes[1])


class SelfManagingScenario(WarningAssertions, AutoScenario):
    flags = (*AutoScenario.flags, VERIFY_OFTEN)

    def damage(self, *machines):
        """Damage stores, and have their members learn of it and decide at the same time."""
        ask_peers = DamageHandler._ask_peers

        async def ask_slowly(handler):
            health_by_peer = await ask_peers(handler)
            await deferLater(handler._timer._clock, 0.5)
            return health_by_peer

        self.patch(DamageHandler, "_ask_peers", ask_slowly)
        for machine in machines:
            machine.flip_bit_in_store()
            for listener in self.assembly(machine).member.snapshot_transfer.on_damage_found:
                machine.process.clock.callLater(0, listener, Failure(StoreDamagedError("it is damaged")))

    def least_serving_until_replaced(self, *machines):
        old_ids, counts = {one.member_id for one in machines}, []

        def are_replaced():
            counts.append(sum(one.is_serving for one in self.machines))
            return not old_ids & {one.member_id for one in self.machines}

        self.wait_until(are_replaced, 300)
        self.wait_for_voters(self.members)
        return min(counts)


class SelfManagingTests(SelfManagingScenario):
    def test_damaged_leader_replaces_itself(self):
        self.form()
        machine = self.leader
        machine.flip_bit_in_store()
        self.assert_replaced(machine, machine.member_id)
        self.assert_all_clear()

    def test_damaged_member_waits_until_the_other_voters_are_a_quorum(self):
        self.form()
        machine, down = self.followers
        process = machine.process
        self.crash_and_hold(down)
        machine.flip_bit_in_store()
        self.run_for(90)
        self.assert_appears("damage", "once the other active voters are a quorum", machine)
        self.assertIs(process, machine.process)
        down.is_restart_disabled = False
        self.assert_replaced(machine, machine.member_id)

    def test_two_damaged_members_leave_one_after_the_other(self):
        self.form()
        damaged = self.followers
        self.damage(*damaged)
        self.assertEqual(2, self.least_serving_until_replaced(*damaged))
        self.assertEqual(1, len(self.kv_hashes()))

    def test_two_damaged_members_leave_together_if_they_do_not_report_it(self):
        self.patch(DamageHandler, "_health", Health.INTACT)
        self.form()
        self.damage(*self.followers)
        self.wait_until(lambda: sum(one.is_serving for one in self.machines) == 1)

    def test_no_member_leaves_if_none_could_send_it_a_snapshot(self):
        self.form()
        processes = [one.process for one in self.machines]
        self.damage(*self.machines)
        self.run_for(60)
        self.assert_appears("damage", "once an active voter has an intact store")
        self.assertEqual(processes, [one.process for one in self.machines])

    def test_members_of_an_earlier_release_count_as_intact(self):
        self.form()
        machine = self.followers[0]
        for other in set(self.machines) - {machine}:
            del self.assembly(other).member.clustering.peers.rpc.handlers[STORE_HEALTH_RPC.name]
        self.damage(machine)
        self.assert_replaced(machine, machine.member_id)


class SingleMemberTests(SelfManagingScenario):
    members = 1

    def test_only_voter_keeps_running(self):
        self.form()
        self.wait_for_backends()
        process = self.leader.process
        self.assertTrue(self.leader.flip_bit_in_store())
        self.assert_appears("damage", "is damaged")
        self.run_for(60)
        self.assertIs(process, self.leader.process)
