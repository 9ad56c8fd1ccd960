"""Simulated machines reproduce the faults of real ones."""

from twisted.internet.defer import Deferred

from tests.simulation.restore_scenario import RestoreScenario
from tests.simulation.scenario import ClusterScenario
from tests.tiers import extended, quick
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.testing.checks import Refused, Unknown
from twistedetcd.testing.simulation import process
from twistedetcd.testing.simulation.calls import CONNECTION_REFUSED
from twistedetcd.testing.simulation.machine import Machine


@quick
class MachineTests(ClusterScenario):
    """One machine with one member."""

    def test_acknowledged_writes_survive_any_crash(self) -> None:
        for number, chance in enumerate((0.0, 0.5, 1.0, None)):
            self.put(b"%d" % number)
            self.machine.crash(chance)
            self.assertFalse(self.machine.is_serving)
            self.wait_until_serving()
        self.assertEqual([b"0", b"1", b"2", b"3"], self.keys())
        self.assertEqual(5, self.machine.start_count)

    def test_scheduled_power_cut_can_be_cancelled(self) -> None:
        self.machine.cut_power_after(0)
        self.machine.cancel_power_cut()
        self.put(b"a")
        self.assertEqual(1, self.machine.start_count)

    def test_write_unsynced_at_power_loss_is_not_acknowledged(self) -> None:
        self.machine.slow_disk(10_000.0)
        outcome = self.send_request(PutRequest(key=b"a"))
        self.world.clock.advance(0.1)
        self.machine.crash(0.0)
        self.machine.clear_disk_faults()
        self.wait_until_serving()
        self.assertIsInstance(outcome[0], Unknown)
        self.assertIn(self.keys(), ([], [b"a"]))

    def test_killed_process_loses_no_writes(self) -> None:
        self.put(b"a")
        self.machine.kill()
        self.assertEqual(
            Refused(Code.UNAVAILABLE, CONNECTION_REFUSED), self.request_and_wait(PutRequest(key=b"b"))
        )
        self.wait_until_serving()
        self.assertEqual([b"a"], self.keys())

    def test_stopped_member_restarts_with_its_data(self) -> None:
        self.put(b"a")
        self.machine.stop()
        self.assertTrue(self.cluster.wait_until(lambda: self.machine.start_count == 2, 10.0))
        self.wait_until_serving()
        self.assertEqual([b"a"], self.keys())

    def test_paused_machine_handles_requests_only_after_resuming(self) -> None:
        self.machine.pause()
        outcome = self.send_request(PutRequest(key=b"a"))
        self.world.clock.advance(2.0)
        self.assertEqual([], outcome)
        self.machine.resume()
        self.world.clock.advance(1.0)
        self.assertIsInstance(outcome[0], PutResponse)

    @extended
    def test_power_cut_during_any_disk_change_keeps_acknowledged_writes(self) -> None:
        for changes in range(12):
            self.machine.cut_power_after(changes, only_syncs=changes % 2 == 0)
            lives = self.machine.start_count
            for number in range(50):
                self.send_request(PutRequest(key=b"%d-%d" % (changes, number)))
                self.world.clock.advance(0.05)
            self.assertGreater(self.machine.start_count, lives)
            self.wait_until_serving()
        acknowledged = {o.request.key for o in self.record.operations if isinstance(o.outcome, PutResponse)}
        self.assertLessEqual(acknowledged, set(self.keys()))

    @extended
    def test_power_cut_during_shutdown_does_not_fail_the_simulation(self) -> None:
        for changes in range(12):
            self.put(b"%d" % changes)
            self.machine.cut_power_after(changes)
            self.machine.stop()
            self.world.clock.advance(2.0)
            self.machine.crash()
            self.wait_until_serving()
        self.assertEqual([], self.world.problems)

    def test_member_stops_on_a_full_disk_and_recovers_when_space_is_freed(self) -> None:
        self.put(b"a")
        self.machine.fill_disk(100)
        outcome = self.send_request(PutRequest(key=b"b", value=bytes(100_000)))
        self.assertTrue(self.cluster.wait_until(lambda: not self.machine.is_serving, 10.0))
        self.world.clock.advance(3.0)
        self.machine.clear_disk_faults()
        self.wait_until_serving()
        self.assertNotIsInstance(outcome[0], PutResponse)
        self.assertEqual(b"a", self.keys()[0])

    def test_member_refuses_writes_on_a_broken_disk_and_recovers_after_repair(self) -> None:
        self.put(b"a")
        self.machine.break_disk()
        self.assertNotIsInstance(self.request_and_wait(PutRequest(key=b"b")), PutResponse)
        self.machine.clear_disk_faults()
        self.wait_until_serving()
        self.assertEqual(b"a", self.keys()[0])

    def test_suspending_a_machine_postpones_its_timers_by_the_time_suspended(self) -> None:
        assert self.machine.process is not None
        clock, called = self.machine.process.clock, list[float]()
        clock.callLater(1.0, lambda: called.append(self.world.clock.seconds()))
        began = self.world.clock.seconds()
        self.machine.suspend()
        self.world.clock.advance(3600.0)
        self.machine.resume()
        self.world.clock.advance(2.0)
        self.assertLess(abs(began + 3601.0 - called[0]), 0.01)
        self.put(b"a")

    @extended
    def test_request_ids_are_not_reused_after_a_restart(self) -> None:
        """Otherwise old entries would complete new requests."""
        self.patch(process, "INITIAL_UPTIME_SECONDS_MAX", 0.0)
        ids = set()
        for _ in range(2):
            self.machine.kill()
            self.wait_until_serving()
            assert self.machine.process is not None and self.machine.process.assembly is not None
            ids.add(self.machine.process.assembly.member.intake.new_request_id() // 1_000_000)
        self.assertEqual(2, len(ids))


class ClusterTests(ClusterScenario):
    """Three machines."""

    members = 3

    def follower(self) -> Machine:
        leader = self.cluster.leader()
        return next(machine for machine in self.cluster.machines if machine is not leader)

    def test_every_member_accepts_writes_and_serves_reads(self) -> None:
        for machine in self.cluster.machines:
            response = self.request_and_wait(PutRequest(key=machine.name.encode()), machine)
            self.assertIsInstance(response, PutResponse)
        for machine in self.cluster.machines:
            self.assertEqual([b"m1", b"m2", b"m3"], self.keys(machine))

    def test_new_leader_has_acknowledged_writes_after_a_leader_crash(self) -> None:
        self.put(b"a")
        leader = self.cluster.leader()
        assert leader is not None
        leader.is_restart_disabled = True
        leader.crash(0.0)
        self.assertTrue(self.cluster.wait_until(lambda: self.cluster.leader() is not None, 20.0))
        self.assertEqual([b"a"], self.keys(self.cluster.leader()))

    def test_isolated_leader_acknowledges_nothing_while_the_majority_serves(self) -> None:
        leader = self.cluster.leader()
        assert leader is not None
        others = [machine for machine in self.cluster.machines if machine is not leader]
        self.world.network.partition([leader.member_id], [one.member_id for one in others])
        isolated_put = self.send_request(PutRequest(key=b"a"), leader)
        self.world.clock.advance(5.0)
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"b"), others[0]), PutResponse)
        self.world.network.heal()
        self.wait_until_serving()
        self.world.clock.advance(5.0)
        self.assertIsInstance(isolated_put[0], Unknown)
        self.assertEqual(b"b", self.keys(leader)[-1])

    def test_member_that_was_down_for_long_catches_up_by_snapshot(self) -> None:
        images: list[int] = []
        self.world.network.packet_trace_hook = lambda packet, what: (
            images.append(packet.sender) if packet.kind == "image taken" else None
        )
        away = self.follower()
        away.is_restart_disabled = True
        away.crash()
        for number in range(300):
            self.send_request(PutRequest(key=b"%03d" % number, value=bytes(100)), self.cluster.leader())
            self.world.clock.advance(0.01)
        self.world.clock.advance(2.0)
        away.is_restart_disabled = False
        self.wait_until_serving()
        self.assertEqual(300, len(self.keys(away)))
        self.assertEqual([away.member_id], images)


class NoElectionTickAdvanceTests(ClusterScenario):
    """Bootstrap with ``--initial-election-tick-advance=false``."""

    members = 3
    flags = (
        "--heartbeat-interval=500",
        "--election-timeout=5000",
        "--initial-election-tick-advance=false",
    )

    def test_first_election_waits_for_a_full_election_timeout(self) -> None:
        self.assertGreater(self.world.clock.seconds(), 5.0)


class ElectionTickAdvanceTests(ClusterScenario):
    """Bootstrap with the default initial election tick advance."""

    members = 3
    flags = ("--heartbeat-interval=500", "--election-timeout=5000")

    def test_cluster_serves_before_the_first_election_timeout(self) -> None:
        self.assertLess(self.world.clock.seconds(), 5.0)


class CrashDuringStopTests(RestoreScenario):
    def test_collecting_a_member_that_crashed_while_it_stopped_runs_none_of_its_code(self):
        """The collector may get to it in a later seed, which would then not replay."""
        self.create()
        self.form()
        assembly = self.assembly(self.machine)
        self.patch(assembly.member, "stop", Deferred)
        stopping = assembly.stop()
        stopping.send(None)
        stopping.close()  # as the garbage collector does
        self.assertTrue(assembly.backups.running)


class StoppingMachineTests(ClusterScenario):
    members = 3

    def test_power_cut_during_a_stop_is_no_unexpected_exit(self) -> None:
        for machine in self.cluster.machines:
            machine.sync_in_thread = False
            machine.kill()
        self.wait_until_serving()
        self.world.clock.advance(3.0)  # The stores commit, so the next write is the WAL's, in the transfer.
        leader = self.cluster.leader()
        leader.cut_power_after(0)
        leader.stop()
        self.assertTrue(self.cluster.wait_until(lambda: leader.start_count == 3, 10.0))
        self.assertEqual([], self.world.problems)
