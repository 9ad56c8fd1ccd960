"""When the process yields the CPU."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.protocols import yielding
from twistedetcd.protocols.turn import Turn
from twistedetcd.protocols.yielding import SLOW_YIELD_THRESHOLD_SECONDS, YIELD_SUSPENSION_SECONDS, CPUYielder
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver
from twistedetcd.testing.test_built_in import FRAME_BYTES_MAX
from twistedetcd.util.latency import AVERAGE_WINDOW_SAMPLES


class CPUYielderTests(SynchronousTestCase):
    """The CPU is yielded unless recent yields were slow."""

    def setUp(self) -> None:
        self.now, self.yield_seconds, self.yield_count = 100.0, 0.0, 0
        self.give_way = CPUYielder(lambda: self.now, self.fake_yield)

    def fake_yield(self) -> None:
        self.now += self.yield_seconds
        self.yield_count += 1

    def yields(self, seconds: float) -> bool:
        before, self.yield_seconds = self.yield_count, seconds
        self.give_way()
        return self.yield_count > before

    def test_sched_yield_is_called_every_time_as_long_as_it_returns_quickly(self) -> None:
        self.assertTrue(all(self.yields(0.9 * SLOW_YIELD_THRESHOLD_SECONDS) for _ in range(1000)))

    def test_slow_yield_suspends_yielding_for_a_while(self) -> None:
        self.assertTrue(self.yields((AVERAGE_WINDOW_SAMPLES + 1) * SLOW_YIELD_THRESHOLD_SECONDS))
        until = self.now + YIELD_SUSPENSION_SECONDS
        self.assertFalse(self.yields(0.0))
        self.now = until
        self.assertTrue(self.yields(0.0))

    def test_sched_yield_is_called_only_in_a_standalone_server(self) -> None:
        for standalone, calls in ((False, 0), (True, 1)):
            self.patch(yielding, "is_standalone_process", standalone)
            with mock.patch("os.sched_yield") as sched_yield:
                CPUYielder()()
            self.assertEqual(calls, sched_yield.call_count)


class YieldAfterResponseTests(SynchronousTestCase):
    """End-of-turn work yields the CPU after responding to a single client."""

    def setUp(self) -> None:
        self.events: list[str] = []
        self.turn = Turn(SimulatedClock(), give_way=lambda: self.events.append("way"))

    def work(self, *connections: FakeConnection) -> list[str]:
        """Run a turn whose work flushes these connections and then continues; return the events."""

        def respond() -> None:
            for connection in connections:
                self.turn.write(connection)
            self.turn.write_out()
            self.events.append("on")

        self.turn.before_writing(respond)
        self.turn.flush()
        return self.events

    def test_cpu_is_yielded_after_a_single_response_is_sent(self) -> None:
        self.assertEqual(["written", "way", "on"], self.work(FakeConnection(self.events, sent_all=True)))

    def test_cpu_is_not_yielded_while_the_response_is_still_buffered(self) -> None:
        self.assertEqual(["written", "on"], self.work(FakeConnection(self.events, sent_all=False)))

    def test_cpu_is_not_yielded_after_responses_to_several_clients(self) -> None:
        connections = [FakeConnection(self.events, sent_all=True) for _ in range(2)]
        self.assertEqual(["written", "written", "on"], self.work(*connections))

    def test_cpu_is_not_yielded_after_flushing_several_connections_one_by_one(self) -> None:
        self.turn.before_writing(self.turn.write_soon)
        connections = [FakeConnection(self.events, sent_all=True) for _ in range(3)]
        self.assertEqual(["written"] * 3 + ["on"], self.work(*connections))

    def test_cpu_is_not_yielded_without_a_response(self) -> None:
        self.assertEqual(["on"], self.work())

    def test_cpu_is_not_yielded_after_the_flush_that_ends_a_reactor_turn(self) -> None:
        self.turn.write(FakeConnection(self.events, sent_all=True))
        self.turn.flush()
        self.assertEqual(["written"], self.events)


class FakeConnection:
    """A connection that has something to write."""

    def __init__(self, events: list[str], *, sent_all: bool) -> None:
        self.events, self.sent_all = events, sent_all

    def flush(self) -> bool:
        self.events.append("written")
        return self.sent_all


class AcknowledgementTests(SynchronousTestCase):
    """A follower yields the CPU after acknowledging entries, since its leader is waiting."""

    def test_peer_transport_yields_cpu_only_after_an_append_response(self) -> None:
        clock = SimulatedClock()
        network = MemoryNetwork(clock)
        at_two = RecordingReceiver(2, 9)
        sent: list[Message] = []
        yielded_after: list[int] = []

        def give_way() -> None:
            yielded_after.append(len(sent))

        one, two = [
            PeerTransport(clock, network.at(member), lambda: 0.5, "3.6.0", FRAME_BYTES_MAX, give_way)
            for member in (1, 2)
        ]
        one.add_peer(2, ["http://member/2"])
        two.add_peer(1, ["http://member/1"])
        one.start(RecordingReceiver(1, 9))
        two.start(at_two)
        clock.advance(1.0)
        for message in (
            Message(MessageType.APP, 2, 1, 3, 2, 7, (Entry(3, 8, b"x"),), 7),
            Message(MessageType.HEARTBEAT, 2, 1, 3),
            Message(MessageType.APP_RESP, 2, 1, 3, 0, 8),
        ):
            sent.append(message)
            one.send([message])
        self.assertEqual([3], yielded_after)
        clock.advance(1.0)
        self.assertEqual(sorted(sent), sorted(at_two.messages))
        for transport in (one, two):
            transport.stop()
        clock.advance(60.0)
