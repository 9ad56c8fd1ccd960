"""The faults that let a member learn late, and the client that looks for their effect."""

from random import Random

from tests.simulation.members import MembershipScenario
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest, PutResponse, RangeRequest, TxnRequest
from twistedetcd.testing.simulation import nemesis
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.delays import ALL_TRAFFIC, delay_one_member, delay_traffic
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.read_after_write import ReadAfterWriteClient

NEVER = (1e9,)


class DelayTests(MembershipScenario):
    def new_nemesis(self, *kinds):
        operator = MembershipOperator(self.caller, self.cluster)
        return nemesis.Nemesis(self.cluster, kinds, NetworkConditions(), operator)

    def restart_all(self):
        for machine in self.cluster.machines:
            machine.kill()
        self.wait_until_serving()
        self.run_for(0.1)

    def test_every_delay_takes_a_direction_in_which_its_kind_of_message_travels(self):
        network, packets = self.world.network, []
        network.packet_trace_hook = lambda packet, _: packets.append(packet)
        self.put(b"a")
        for machine in self.cluster.machines:
            self.request_and_wait(RangeRequest(key=b"a"), machine)
            self.request_and_wait(LeaseKeepAliveRequest(ID=1), machine)
        for seed in range(100):
            end = delay_one_member(self.cluster, Random(seed))
            self.assertTrue(any(map(network.packet_delays[0], packets)), self.world.transcript.tail(1))
            end()

    def disturb(self, seconds):
        """Run each kind of delay for that long, three times; count the resets and the new terms."""
        faults, term, resets = self.new_nemesis(), self.cluster.term, []
        self.patch(self.world.network, "reset", lambda *link: resets.append(link))
        for begin in (nemesis.fail_over, nemesis.delay_messages) * 3:
            end = begin(faults)
            if seconds:
                self.run_for(seconds)
            end()
        self.run_for(3.0)
        self.assertEqual([], self.world.network.packet_delays)
        return len(resets), self.cluster.term - term

    def test_delays_also_reset_connections_and_replace_the_leader(self):
        reset_count, term_count = self.disturb(2.5)
        self.assertGreater(reset_count, 0)
        self.assertGreater(term_count, 1)

    def test_fault_that_ends_before_its_second_step_disturbs_nothing(self):
        self.assertEqual((0, 0), self.disturb(0.0))

    def test_scheduled_delays_do_not_overlap(self):
        self.patch(nemesis, "MEAN_DELAY_INTERVALS_SECONDS", (0.01,))
        self.patch(nemesis, "ELECTION_FAULT_PROBABILITIES", (0.0,))
        faults = self.new_nemesis("delay")
        faults.start()
        self.assertFalse(self.cluster.wait_until(lambda: len(self.world.network.packet_delays) > 1, 8.0))
        self.assertGreater(faults.injected_faults["delay"], 1)

    def test_every_seed_schedules_every_kind_of_a_short_list(self):
        for seed in range(20):
            schedules = nemesis._choose_schedules(["crash", "delay"], Random(seed))
            self.assertEqual([["crash"], ["delay"]], [schedule.kinds for schedule in schedules])

    def test_exception_in_a_round_fails_the_seed(self):
        client = ReadAfterWriteClient(self.cluster, self.caller, 1)
        self.patch(client, "_choose_write_and_reads", lambda: 1 / 0)
        client.start()
        self.wait_until(lambda: self.world.problems)
        self.assertIn("ZeroDivisionError", self.world.problems.pop())

    def test_fault_begins_when_a_member_wins_an_election_until_the_nemesis_stops(self):
        self.patch(nemesis, "MEAN_FAULT_INTERVALS_SECONDS", NEVER)
        self.patch(nemesis, "ELECTION_FAULT_PROBABILITIES", (1.0,))
        faults = self.new_nemesis("clock")
        faults.start()
        self.restart_all()
        self.assertEqual({"clock": 1}, faults.injected_faults)
        faults.stop()
        self.restart_all()
        self.assertEqual({"clock": 1}, faults.injected_faults)

    def test_every_other_member_is_asked_when_a_put_is_acknowledged_even_if_it_is_behind(self):
        follower, leader = self.followers[0], self.leader
        delay_traffic(self.world, [leader], [follower], ALL_TRAFFIC, 0.7)
        client = ReadAfterWriteClient(self.cluster, self.caller, 1)
        client.start()
        self.run_for(3.0)
        client.stop()
        self.run_for(6.0)

        puts = [one for one in self.record.operations if isinstance(one.outcome, PutResponse)]
        reads = [one for one in self.record.operations if isinstance(one.request, RangeRequest | TxnRequest)]
        self.assertGreater(len(puts), 10, "the client hurries while a member is behind")
        for put in puts:
            asked = [read.member for read in reads if 0 < read.called_at - put.returned_at < 0.0001]
            self.assertEqual(["m1.1", "m2.1", "m3.1"], sorted([put.member, *asked]))
