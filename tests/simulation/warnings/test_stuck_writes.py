"""The leader warns if no write commits, but never of a backlog that moves."""

from collections import Counter
from dataclasses import replace

from tests.simulation.members import is_message
from tests.simulation.warnings.test_warnings import WarningScenario
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.raft.types import MessageType
from twistedetcd.server.warning_list import POLL_SECONDS
from twistedetcd.server.warnings import quorum
from twistedetcd.testing.network import LinkFaults
from twistedetcd.testing.simulation.stuck_writes import StuckWriteMonitor

is_append = is_message(MessageType.APP)


class StuckScenario(WarningScenario):
    flags = ("--heartbeat-interval=1000", "--election-timeout=5000")

    def assert_warns_until_appends_arrive(self):
        hold = self.world.network.hold(is_append)
        self.write_keys(1)
        self.assert_none_for(40)
        self.wait_until(self.warnings_by_kind, 15)
        names = ", ".join(one.name for one in self.followers)
        self.assert_appears("fault_tolerance", f"the leader is waiting for {names}.", self.leader)
        hold.end()
        self.assert_all_clear()


class TwoVoterTests(StuckScenario):
    members = 2

    def test_cluster_without_fault_tolerance_warns_too(self):
        self.assert_warns_until_appends_arrive()


class SoleVoterTests(StuckScenario):
    members = 1

    def test_stalled_disk_is_not_blamed_on_the_network(self):
        self.machine.process.wal_thread.extra_delay_seconds = 100
        self.write_keys(1)
        self.run_for(60)
        self.assertEqual(["storage_stalled"], list(self.warnings_by_kind()))


class ThreeVoterTests(StuckScenario):
    def test_links_that_pass_only_heartbeats(self):
        self.assert_warns_until_appends_arrive()

    def assert_quiet_with_backlog(self, pause_seconds):
        """Write for a minute, so often that the leader always has uncommitted entries."""
        leader = self.leader
        raft = self.node(leader).raft
        for _ in range(round(60 / pause_seconds)):
            self.send_request(PutRequest(key=b"k"), leader)
            self.run_for(pause_seconds)
            self.assertLess(raft.committed, raft.status().last_index)
            self.assertNotIn("fault_tolerance", self.warnings_by_kind())

    def test_slow_disks_raise_no_warning(self):
        for machine in self.cluster.machines:
            machine.process.wal_thread.extra_delay_seconds = 2.0
        self.assert_quiet_with_backlog(1.0)

    def test_latency_of_100_ms_raises_no_warning(self):
        self.world.network.faults = LinkFaults(latency_seconds=(0.1, 0.1))
        self.assert_quiet_with_backlog(0.19)

    def delay_appends(self):
        """Make each entry wait for more than two polls, as behind a bulk load."""
        hold = self.world.network.hold(is_append)
        for number in range(1, 6):
            self.world.clock.callLater(number * (2 * POLL_SECONDS + 2) - 1.001, hold.release)

    def test_bulk_load_that_keeps_both_followers_behind_raises_no_warning(self):
        self.delay_appends()
        self.assert_quiet_with_backlog(1.0)

    def test_simulation_notices_a_warning_that_overlooks_commits(self):
        member = self.assembly(self.leader).member

        def faulty_warnings():
            for warning in quorum.stuck_write_warnings(member.cluster, member.node.raft):
                yield replace(warning, subject=quorum.STUCK_SUBJECT_PREFIX)

        StuckWriteMonitor(self.leader.process, Counter())
        member.warnings.sources.append(faulty_warnings)
        member.warnings.start()  # The running timer would call the method that the monitor has replaced.
        self.delay_appends()
        for _ in range(55):
            self.write_keys(1)
        self.assertIn("warns falsely", self.world.problems[0])
        self.world.problems.clear()
