"""A member whose data has changed on disk stops before the damage reaches another member."""

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import DataDamagedError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.schema import LEASE, MEMBERS
from twistedetcd.testing.simulation.process import MemberProcess


class DamageTests(MembershipScenario):
    def setUp(self):
        super().setUp()
        self.fatal_errors = []
        exit_on_error = MemberProcess._exit_on_error

        def record_and_exit(process, error):
            self.fatal_errors.append(error)
            process.machine.is_restart_disabled = True
            exit_on_error(process, error)

        self.patch(MemberProcess, "_exit_on_error", record_and_exit)
        self.request_and_wait(pb.LeaseGrantRequest(ID=1, TTL=600), self.leader)
        self.write_keys(3)
        self.wait_for_backends()

    def assert_stopped_for_damage(self, machine, path):
        [error] = self.fatal_errors
        self.assertIsInstance(error, DataDamagedError)
        self.assertIn(path, str(error))
        self.assertIsNone(machine.process)

    def restart_after(self, flip_bit):
        machine = self.followers[0]
        self.crash_and_hold(machine)
        self.assertTrue(flip_bit(machine))
        machine.start()
        self.run_for(1.0)
        return machine

    def test_member_with_a_damaged_key_does_not_start(self):
        self.assert_stopped_for_damage(self.restart_after(lambda one: one.flip_bit_in_store()), "member/snap")

    def test_member_with_a_damaged_lease_does_not_start(self):
        self.assert_stopped_for_damage(self.restart_after(lambda one: one.flip_bit_in_store(LEASE)), "snap")

    def test_record_that_cannot_be_loaded_is_reported_as_damage(self):
        self.assert_stopped_for_damage(self.restart_after(lambda one: one.flip_bit_in_store(MEMBERS)), "snap")

    def roll_back(self, machine):
        """Lose entries that the member has acknowledged, and restart it in a cluster that is then idle."""
        volume = machine.files.crashed(1.0)
        self.write_keys(3)
        self.run_for(1.0)
        self.crash_and_hold(machine)
        machine.files = volume
        machine.crash(1.0)
        machine.expected_failure_reason = "its volume was rolled back"
        machine.start()
        machine.expected_failure_reason = "its volume was rolled back"
        self.run_for(5.0)

    def test_rolled_back_follower_stops_even_in_an_idle_cluster(self):
        machine = self.followers[0]
        self.roll_back(machine)
        self.assert_stopped_for_damage(machine, "rolled back")

    def test_rolled_back_leader_catches_up_from_its_successor(self):
        """The successor has counted none of its acknowledgements, so to it this member merely lags."""
        machine = self.leader
        self.roll_back(machine)
        self.assertEqual([], self.fatal_errors)
        self.assertEqual(self.commit_index(self.leader), self.commit_index(machine))

    def test_member_with_a_damaged_wal_does_not_start(self):
        self.assert_stopped_for_damage(self.restart_after(lambda one: one.flip_bit_in_wal()), ".wal")

    def catch_up_from_damaged_leader(self, *bucket):
        """Return the leader, and whether the two other members have the same keys afterwards."""
        leader, (behind, intact) = self.leader, self.followers
        self.crash_and_hold(behind)
        self.write_keys(50)
        self.assertTrue(leader.flip_bit_in_store(*bucket))
        last = self.commit_index(leader)
        behind.start()
        self.wait_until(lambda: behind.is_serving and self.node(behind).applied_index >= last, 60.0)
        hashes = {self.request_and_wait(pb.HashKVRequest(), one).hash for one in (behind, intact)}
        return leader, len(hashes) == 1

    def test_leader_stops_instead_of_sending_a_damaged_snapshot(self):
        leader, do_others_agree = self.catch_up_from_damaged_leader()
        self.assertTrue(do_others_agree)
        self.assert_stopped_for_damage(leader, "member/snap")

    def test_unreadable_member_list_is_reported_as_damage(self):
        self.assert_stopped_for_damage(self.catch_up_from_damaged_leader(MEMBERS)[0], "member/snap")

    def test_damage_spreads_if_the_checksum_is_not_verified(self):
        self.patch(RecordChecksum, "verify", lambda *_, **__: None)
        self.assertFalse(self.catch_up_from_damaged_leader()[1])
        # The simulation reports it too if the damaged revision is among those that a watch has seen.
        self.world.problems[:] = [text for text in self.world.problems if "elsewhere" not in text]

    def test_installed_snapshot_is_protected_at_once(self):
        behind = self.followers[0]
        self.crash_and_hold(behind)
        self.write_keys(50)
        self.resume_members(behind)
        self.assertEqual(1, len(self.kv_hashes()))
        self.assertTrue(self.assembly(behind).member.snapshot_transfer.snapshot_receive_stats)
        self.assert_stopped_for_damage(self.restart_after(lambda one: one.flip_bit_in_store()), "member/snap")

    def test_compacting_a_damaged_record_does_not_hide_the_damage(self):
        machine = self.followers[0]
        machine.flip_bit_in_store()
        self.request_and_wait(pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"), self.leader)
        revision = self.request_and_wait(pb.PutRequest(key=b"k"), self.leader).header.revision
        self.request_and_wait(pb.CompactionRequest(revision=revision, physical=True), machine)
        self.assert_stopped_for_damage(self.restart_after(lambda one: True), "member/snap")
