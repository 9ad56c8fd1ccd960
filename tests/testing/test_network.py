"""The simulated network: a transport like any other, and faults on demand."""

from collections.abc import Sequence
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.clock import MachineClock, SimulatedClock
from twistedetcd.testing.network import LANE_IN_FLIGHT_PACKETS_MAX, LinkFaults, SimulatedNetwork, SiteLink
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.testing.peers import SimulatedTransport
from twistedetcd.testing.peertransport import ONE, TWO, PeerTransportKit
from twistedetcd.testing.receiver import RecordingReceiver


class SimulatedTransportTests(PeerTransportKit, SynchronousTestCase):
    """Without faults, the simulated transport passes the conformance suite."""

    closed_seconds = 0.5

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = SimulatedNetwork(self.clock, Random(1))
        self.clocks: dict[int, MachineClock] = {}
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        self.clock.advance(60.0)
        self.assertEqual([], self.clock.getDelayedCalls())

    def make(self, member: int) -> SimulatedTransport:
        self.clocks[member] = MachineClock(self.clock)
        return self.network.transport(member, self.clocks[member])

    def urls(self, member: int) -> Sequence[str]:
        return (f"simulated://{member:x}",)

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)

    def disconnect(self, one: int, other: int) -> None:
        self.network.partition([one], [other])

    def reconnect(self, one: int, other: int) -> None:
        self.network.heal()

    def stall(self, member: int) -> None:
        self.clocks[member].pause()

    def go_on(self, member: int) -> None:
        self.clocks[member].resume()


class RestartTests(SynchronousTestCase):
    def test_restarted_member_does_not_get_the_answer_to_an_rpc_from_before(self) -> None:
        """A real answer takes the connection of its request, which ends with the process."""
        network = SimulatedNetwork(clock := SimulatedClock(), Random(1))
        answers = network.hold(lambda packet: packet.kind.startswith("answer"))

        def start(member: int, peer: int) -> SimulatedTransport:
            transport = network.transport(member)
            transport.add_peer(peer, ("simulated://peer",))
            transport.start(RecordingReceiver(member, 1))
            self.addCleanup(transport.stop)
            return transport

        asking, _ = start(ONE, TWO), start(TWO, ONE)
        earlier = asking.ask(TWO, "word", b"", 10.0)
        clock.advance(1.0)
        asking.stop()
        self.failureResultOf(earlier)
        network.hold(lambda packet: packet.kind.startswith("ask"))
        later = start(ONE, TWO).ask(TWO, "word", b"", 10.0)
        self.assertEqual(1, len(answers.held))
        answers.end()
        clock.advance(1.0)
        self.assertNoResult(later)
        later.addErrback(lambda failure: None)  # The clean-up fails it.


class FaultTests(SynchronousTestCase):
    """Network fault injection."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = SimulatedNetwork(self.clock, Random(1))
        self.receivers = {member: RecordingReceiver() for member in (ONE, TWO)}
        self.transports = {member: self.network.transport(member) for member in (ONE, TWO)}
        for member, transport in self.transports.items():
            transport.add_peer(ONE if member == TWO else TWO, ())
            transport.start(self.receivers[member])

    def send(self, count: int = 100, sender: int = ONE, kind: MessageType = MessageType.APP_RESP) -> None:
        to = ONE if sender == TWO else TWO
        self.transports[sender].send([Message(kind, to, sender, index=number) for number in range(count)])

    def append(self, index: int) -> Message:
        return Message(MessageType.APP, to=TWO, sender=ONE, term=1, index=index)

    def arrived(self, member: int = TWO) -> list[int]:
        return [message.index for message in self.receivers[member].messages]

    def test_dropped_messages_report_the_peer_unreachable_once(self) -> None:
        self.network.faults = LinkFaults(drop=0.3)
        self.send()
        self.clock.advance(1.0)
        self.assertTrue(50 < len(self.arrived()) < 90, self.arrived())
        self.assertEqual(sorted(self.arrived()), self.arrived())
        self.assertEqual([TWO], self.receivers[ONE].lost)

    def test_messages_are_duplicated_except_proposals(self) -> None:
        self.network.faults = LinkFaults(duplicate=0.3)
        self.send()
        self.send(kind=MessageType.PROP, sender=TWO)
        self.clock.advance(2.0)
        self.assertTrue(110 < len(self.arrived()) < 150)
        self.assertEqual(list(range(100)), sorted(set(self.arrived())))
        self.assertEqual(list(range(100)), self.arrived(ONE))

    def test_messages_are_reordered_without_loss(self) -> None:
        self.network.faults = LinkFaults(reorder=0.3)
        self.send()
        self.clock.advance(1.0)
        self.assertNotEqual(list(range(100)), self.arrived())
        self.assertEqual(list(range(100)), sorted(self.arrived()))

    def test_latency_can_apply_to_one_direction_only(self) -> None:
        self.network.set_faults(ONE, TWO, LinkFaults(latency_seconds=(2.0, 3.0)))
        self.send(1)
        self.send(1, sender=TWO)
        self.clock.advance(1.0)
        self.assertEqual(([], [0]), (self.arrived(TWO), self.arrived(ONE)))
        self.clock.advance(2.0)
        self.assertEqual([0], self.arrived(TWO))

    def test_one_way_partition_also_drops_packets_in_flight(self) -> None:
        self.send(1)
        self.network.partition([ONE], [TWO], "out")
        self.send(1, sender=TWO)
        self.clock.advance(1.0)
        self.assertEqual(([], [0]), (self.arrived(TWO), self.arrived(ONE)))
        self.network.heal()
        self.send(1)
        self.clock.advance(1.0)
        self.assertEqual([0], self.arrived(TWO))

    def test_held_packets_arrive_only_when_released(self) -> None:

        def wanted(packet: Packet) -> bool:
            return packet.message is not None and packet.message.index > 1

        hold = self.network.hold(wanted)
        self.send(5)
        self.clock.advance(1.0)
        self.assertEqual([0, 1], self.arrived())
        hold.release(1)
        self.clock.advance(1.0)
        self.assertEqual([0, 1, 2], self.arrived())
        hold.held.pop()
        hold.end()
        self.send(5)
        self.clock.advance(1.0)
        self.assertEqual([0, 1, 2, 3, 0, 1, 2, 3, 4], self.arrived())

    def test_silenced_member_receives_on_time_but_its_outgoing_messages_are_delayed(self) -> None:
        self.network.silence(ONE, 3.0)
        self.send(3)
        self.clock.advance(2.9)
        self.assertEqual([], self.arrived())
        self.transports[TWO].send([Message(MessageType.APP, ONE, TWO, 1, index=7)])
        self.clock.advance(0.05)
        self.assertEqual([7], self.arrived(ONE))
        self.clock.advance(0.1)
        self.assertEqual([0, 1, 2], self.arrived())

    def test_delayed_packet_holds_up_the_rest_of_its_lane_but_no_other_lane(self) -> None:
        self.network.packet_delays.append(lambda packet: 2.0 if packet.message == self.append(1) else 0.0)
        heartbeat = Message(MessageType.HEARTBEAT, to=TWO, sender=ONE, term=1, index=9)
        self.transports[ONE].send([self.append(0), self.append(1), self.append(2), heartbeat])
        self.clock.advance(1.9)
        self.assertEqual([0, 9], sorted(self.arrived()))
        self.clock.run_until(self.network.delayed_until + 0.01)
        self.assertEqual([1, 2], self.arrived()[2:])

    def test_packet_that_is_sent_after_a_delay_has_ended_overtakes_none(self) -> None:
        self.network.packet_delays.append(lambda packet: 2.0)
        self.transports[ONE].send([self.append(0)])
        self.network.packet_delays.clear()
        self.transports[ONE].send([self.append(1)])
        self.clock.advance(3.0)
        self.assertEqual([0, 1], self.arrived())

    def test_delayed_packet_is_lost_with_its_connection_and_holds_up_no_other(self) -> None:
        self.network.packet_delays.append(lambda packet: 2.0)
        self.transports[ONE].send([self.append(0)])
        self.network.packet_delays.clear()
        self.network.reset(ONE, TWO)
        self.transports[ONE].send([self.append(1)])
        self.clock.advance(0.1)
        self.assertEqual([1], self.arrived())
        self.clock.advance(3.0)
        self.assertEqual([1], self.arrived())

    def test_slow_dns_delays_traffic_of_a_newly_started_member(self) -> None:
        self.network.dns_delay_seconds = 3.0
        self.network.detach(TWO, self.transports[TWO])
        self.transports[TWO] = self.network.transport(TWO)
        self.transports[TWO].add_peer(ONE, [])
        self.transports[TWO].start(self.receivers[TWO])
        self.send(3)
        self.transports[TWO].send([Message(MessageType.APP, ONE, TWO, 1, index=7)])
        self.clock.advance(2.9)
        self.assertEqual(([], []), (self.arrived(), self.arrived(ONE)))
        self.clock.advance(0.2)
        self.assertEqual(([0, 1, 2], [7]), (self.arrived(), self.arrived(ONE)))

    def test_packets_in_flight_are_not_delivered_after_a_restart(self) -> None:
        self.send(5)
        self.network.detach(TWO, self.transports[TWO])
        again = self.network.transport(TWO)
        again.start(self.receivers[TWO])
        self.clock.advance(1.0)
        self.assertEqual([], self.arrived())
        self.send(5)
        self.clock.advance(1.0)
        self.assertEqual(5, len(self.arrived()))

    @extended
    def test_paused_member_receives_buffered_messages_on_resume(self) -> None:
        clock = MachineClock(self.clock)
        self.network.detach(TWO, self.transports[TWO])
        self.network.transport(TWO, clock).start(self.receivers[TWO])
        clock.pause()
        self.send(LANE_IN_FLIGHT_PACKETS_MAX + 10)
        self.clock.advance(5.0)
        self.assertEqual([], self.arrived())
        clock.resume()
        self.clock.advance(1.0)
        self.assertEqual(list(range(LANE_IN_FLIGHT_PACKETS_MAX)), self.arrived())

    def send_bytes(self, lane: Lane, size: int) -> None:
        self.network.send(Packet(ONE, TWO, lane, lane.name, bytes(size), cluster=-1))

    def test_lanes_share_the_rate_of_their_link(self) -> None:
        self.network.faults = LinkFaults(bytes_per_second=1000)
        self.send_bytes(Lane.BULK, 1000)
        self.send_bytes(Lane.STREAM, 1000)
        self.clock.advance(1.9)
        self.assertEqual((1, 0), (self.network.arrived["BULK"], self.network.arrived["STREAM"]))
        self.clock.advance(0.2)
        self.assertEqual(1, self.network.arrived["STREAM"])

    def test_urgent_packet_waits_behind_a_backlog_only_briefly(self) -> None:
        self.network.faults = LinkFaults(bytes_per_second=1000)
        self.send_bytes(Lane.BULK, 10_000)
        self.send_bytes(Lane.URGENT, 10)
        self.clock.advance(0.1)
        self.assertEqual(0, self.network.arrived["URGENT"])
        self.clock.advance(0.1)
        self.assertEqual(1, self.network.arrived["URGENT"])

    def test_link_between_sites_adds_its_latency_and_rate_even_after_healing(self) -> None:
        self.network.site_by_member.update({ONE: "near", TWO: "far"})
        self.network.connect_sites("far", "near", SiteLink(latency_seconds=1.0, bytes_per_second=1000))
        self.network.heal()
        self.send_bytes(Lane.BULK, 1000)
        self.clock.advance(1.9)
        self.assertEqual(0, self.network.arrived["BULK"])
        self.clock.advance(0.2)
        self.assertEqual(1, self.network.arrived["BULK"])

    def test_same_seed_produces_the_same_network_faults(self) -> None:
        runs = []
        for _ in range(2):
            self.setUp()
            self.network.faults = LinkFaults(drop=0.2, duplicate=0.2, reorder=0.2)
            self.send()
            self.clock.advance(2.0)
            runs.append(self.arrived())
        self.assertEqual(*runs)
