"""Old names of attributes, methods and parameters work, and do not merely exist."""

from importlib import import_module
from random import random

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.compatibility.surface import class_members
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd._moved.tables import MEMBER_RENAMES_BY_MODULE
from twistedetcd.client.channel import ChannelDependencies, NetworkChannel
from twistedetcd.protocols.grpc import Call
from twistedetcd.protocols.http2.framing import ConnectionFaultError
from twistedetcd.protocols.http2.keepalive import KeepaliveAction, PingStrikes, Verdict
from twistedetcd.testing.clock import MachineClock, SimulatedClock
from twistedetcd.testing.packets import Lane, Packet


class MemberAliasTests(SynchronousTestCase):
    @extended
    def test_every_alias_has_a_target(self):
        for module, classes in MEMBER_RENAMES_BY_MODULE.items():
            for name, renames in classes.items():
                cls = getattr(import_module(f"twistedetcd.{module}"), name)
                self.assertEqual(set(), set(renames.values()) - class_members(cls) - set(dir(cls)), name)

    def test_attribute_can_be_read_and_set_under_either_name(self):
        call = Call(1, None, 0, False)
        call.remote_closed = True
        call.expected_body_bytes = 5
        self.assertEqual((True, 5), (call.is_remote_closed, call.due))

    def test_member_has_its_write_buffer_under_the_old_name(self):
        member = MemberHarness().member
        self.assertIs(member.write_buffer, member.pending)

    def test_enum_member_has_its_old_name(self):
        self.assertIs(KeepaliveAction.KEEP_OPEN, Verdict.KEEP)

    def test_override_under_the_old_name_is_called_and_can_call_super(self):
        calls = []

        class Counting:
            def forget(self):
                calls.append("forget")
                super().forget()

        class CountingClock(Counting, SimulatedClock):
            pass

        clock = CountingClock()
        clock.callLater(1, print).cancel()
        self.assertEqual((["forget"], 1), (calls, clock._stale_entry_count))

    def test_nearest_override_wins_whichever_name_it_uses(self):
        old = type("Old", (SimulatedClock,), {"forget": lambda self: "old"})
        new = type("New", (old,), {"record_stale_heap_entry": lambda self: "new"})
        self.assertEqual("new", type("Last", (new,), {})().record_stale_heap_entry())

    def test_default_that_a_subclass_sets_under_the_old_name_takes_effect(self):
        call = type("Paced", (Call,), {"paced": True})(1, None, 0, False)
        self.assertTrue(call.uses_backpressure)
        call.uses_backpressure = False
        self.assertFalse(call.paced)

    def test_import_star_provides_old_names(self):
        names = {}
        exec("from twistedetcd.testing.cluster import *", names)
        self.assertEqual("application", names["APPLICATION"])


class AdapterTests(SynchronousTestCase):
    def test_channel_takes_its_dependencies_together_or_separately(self):
        clock, endpoints = Clock(), ["a:1"]

        def dial(*arguments):
            return Deferred()

        for channel in (
            NetworkChannel(endpoints, ChannelDependencies(dial, clock, random), user="u"),
            NetworkChannel(endpoints, dial, clock, random, user="u"),
            NetworkChannel(endpoints, dial, clock=clock, jitter=random),
            NetworkChannel(endpoints=endpoints, dial=dial, clock=clock, jitter=random),
        ):
            self.assertEqual((clock, random), (channel.clock, channel.jitter))
        self.assertRaises(TypeError, NetworkChannel, endpoints, dial, clock)

    def test_packet_takes_its_old_field_name(self):
        packet = Packet(1, 2, Lane.STREAM, 0, part=3)
        self.assertEqual((3, 3, 4), (packet.part, packet.chunk_number, packet._replace(part=4).part))

    def test_argument_for_joined_takes_its_old_field_name(self):
        for module in ("cluster.founding", "startup.founding"):
            joined = import_module(f"twistedetcd.{module}").Entrance(ourselves="a", members=(), cluster_id=1)
            self.assertEqual(("a", "a"), (joined.ourselves, joined.local_member))
            self.assertEqual(("b", (), 1), joined._replace(ourselves="b"))

    def test_early_pings_reported_under_the_old_name_are_counted(self):
        strikes = PingStrikes(5)
        for _ in range(3):
            strikes.pinged(0, has_calls=True, answered=False)
        self.assertRaises(ConnectionFaultError, strikes.pinged, 0, True, False)

    def test_simulated_clock_has_its_old_methods(self):
        clock, calls = SimulatedClock(), []
        clock.soon(calls.append, 1)
        self.assertEqual((0, []), (clock.next_time, calls))
        clock.advance(0)
        self.assertEqual((None, [1]), (clock.next_time, calls))

    def test_machine_clock_takes_an_offset_and_can_be_set(self):
        world, calls = SimulatedClock(), []
        world.advance(10)
        clock = MachineClock(world, rate=2, offset=100)
        self.assertEqual(120, clock.seconds())
        clock.callLater(50, calls.append, "due")
        clock.set(50)
        world.advance(0)
        self.assertEqual((170, 20, ["due"]), (clock.seconds(), clock.monotonic(), calls))
