"""Selection of the peer transport by name, the no-op transport, and the clock-converting wrapper."""

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.server.messaging.test_peers import FakeImage
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, TimeoutError
from twistedetcd.interfaces import IHTTPCarrier, IPeerObservatory, IPeerTransport, IPeerTransportFactory
from twistedetcd.peers.choice import (
    ClockConvertingTransport,
    NoPeersFactory,
    NullPeerTransport,
    open_transport,
)
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.protocols.yielding import CPUYielder
from twistedetcd.raft.types import Message, MessageType

NO_TRANSPORT_FLAG = "--peer-transport=none"
THREE_MEMBERS_FLAG = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3"


def config(*flags: str) -> Config:
    return parse(flags, {}, lambda path: b"")


class ChoiceTests(SynchronousTestCase):
    """``--peer-transport``."""

    def test_peer_transport_flag_set_to_none_selects_the_no_op_transport(self) -> None:
        self.assertIsInstance(open_transport(config(NO_TRANSPORT_FLAG), None), NullPeerTransport)

    def test_default_transport_speaks_the_native_protocol(self) -> None:
        self.assertIsInstance(open_transport(config(), Clock()), PeerTransport)

    def test_peer_transport_is_configured_to_call_sched_yield_with_and_without_tls(self) -> None:
        secured = config("--listen-peer-urls=https://127.0.0.1:1", "--peer-auto-tls")
        for chosen in (config(), secured):
            transport: Any = open_transport(chosen, Clock())
            self.assertIsInstance(transport._give_way, CPUYielder)

    def test_peer_transport_none_is_rejected_for_a_multi_member_cluster(self) -> None:
        multi_member = config(
            NO_TRANSPORT_FLAG,
            "--name=a",
            "--initial-advertise-peer-urls=http://127.0.0.1:1",
            THREE_MEMBERS_FLAG,
        )
        joining = config(NO_TRANSPORT_FLAG, "--initial-cluster-state=existing")
        for invalid in (multi_member, joining):
            error = self.assertRaises(ConfigError, open_transport, invalid, None)
            self.assertEqual(
                "--peer-transport=none supports only single-member clusters; use --peer-transport=auto",
                str(error),
            )

    def test_unknown_transport_or_option_error_lists_the_available_ones(self) -> None:
        error = self.assertRaises(ConfigError, open_transport, config("--peer-transport=pigeon"), None)
        self.assertRegex(
            str(error), "unknown peer transport 'pigeon'; available: auto, .*none, rafthttp, tcp"
        )
        error = self.assertRaises(ConfigError, open_transport, config("--peer-transport=none:a=1"), None)
        self.assertEqual("--peer-transport=none has no option 'a'; available: none", str(error))


class NoPeersTests(SynchronousTestCase):
    """The no-op transport."""

    def test_no_op_transport_provides_the_interface_and_drops_everything(self) -> None:
        verifyObject(IPeerTransportFactory, NoPeersFactory())
        transport: Any = NullPeerTransport()
        verifyObject(IPeerTransport, transport)
        transport.start(None)
        transport.add_peer(2, ["http://two"])
        message = Message(MessageType.SNAP, to=2, sender=1, term=1)
        transport.send([message])
        image = FakeImage()
        transport.send_snapshot(message, image)
        self.assertEqual(1, image.closed)
        self.failureResultOf(transport.ask(2, "version", b"", 1.0), TimeoutError)
        self.assertIsNone(transport.active_since(2))
        transport.remove_peer(2)
        self.successResultOf(transport.stop())


class ClockConvertingTransportTests(SynchronousTestCase):
    """An application-supplied transport that runs on the reactor's clock."""

    def test_converted_time_changes_only_with_the_connection(self) -> None:
        transport: Any = open_transport(config(), Clock())
        active_times: dict[int, float] = {2: 40.0}
        self.patch(transport, "active_since", active_times.get)
        member_clock = Clock()
        wrapper = ClockConvertingTransport(transport, lambda: 100.0, member_clock.seconds)
        before = wrapper.active_since(2)
        member_clock.advance(0.001)
        self.assertEqual(before, wrapper.active_since(2))
        active_times[2] = 100.0
        self.assertEqual(0.001, wrapper.active_since(2))

    def test_peer_connection_time_is_converted_from_the_reactor_clock_to_the_member_clock(self) -> None:
        """Everything else is delegated to the wrapped transport."""
        transport: Any = open_transport(config(), Clock())
        active_times: dict[int, float] = {2: 1_000_000_040.0}
        self.patch(transport, "active_since", active_times.get)
        wrapper = ClockConvertingTransport(transport, lambda: 1_000_000_100.0, lambda: 500.0)
        self.assertEqual((440.0, None), (wrapper.active_since(2), wrapper.active_since(3)))
        for interface in (IPeerTransport, IPeerObservatory, IHTTPCarrier):
            verifyObject(interface, wrapper)
        self.assertEqual(transport.statistics(), wrapper.statistics())
        wrapper.http = site = object()
        self.assertIs(site, transport.http)
