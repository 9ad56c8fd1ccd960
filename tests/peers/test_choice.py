"""The way to the other members, chosen by name."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.server.coordination.test_peers import FakeImage
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, TimeoutError
from twistedetcd.interfaces import IHTTPCarrier, IPeerObservatory, IPeerTransport, IPeerTransportFactory
from twistedetcd.peers.choice import NoPeers, NoPeersFactory, OnOtherClock, open_transport
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.protocols.yielding import GivingWay
from twistedetcd.raft.types import Message, MessageType

NONE = "--peer-transport=none"
THREE = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3"


def config(*flags: str) -> Config:
    return parse(flags, {}, lambda path: b"")


class ChoiceTests(SynchronousTestCase):
    """``--peer-transport``."""

    def test_nobody(self) -> None:
        """A member may be told to stay alone."""
        self.assertIsInstance(open_transport(config(NONE), None), NoPeers)

    def test_tcp(self) -> None:
        """Without the flag others are reached over TCP; nothing is opened yet."""
        self.assertIsInstance(open_transport(config(), None), PeerTransport)

    def test_giving_way(self) -> None:
        """A leader is given way, since what was written has left, with TLS and without."""
        secured = config("--listen-peer-urls=https://127.0.0.1:1", "--peer-auto-tls")
        for chosen in (config(), secured):
            transport: Any = open_transport(chosen, None)
            self.assertIsInstance(transport._give_way, GivingWay)

    def test_one_of_several(self) -> None:
        """A member that is to be one of several is not left without a way to the others."""
        several = config(NONE, "--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1", THREE)
        joining = config(NONE, "--initial-cluster-state=existing")
        for refused in (several, joining):
            error = self.assertRaises(ConfigError, open_transport, refused, None)
            self.assertEqual(
                "--peer-transport=none supports only single-member clusters; use --peer-transport=auto",
                str(error),
            )

    def test_unknown(self) -> None:
        """The names of those that there are are told."""
        error = self.assertRaises(ConfigError, open_transport, config("--peer-transport=pigeon"), None)
        self.assertIn("unknown peer transport 'pigeon'; available: auto, none, rafthttp, tcp", str(error))
        error = self.assertRaises(ConfigError, open_transport, config("--peer-transport=none:a=1"), None)
        self.assertEqual("--peer-transport=none has no option 'a'; available: none", str(error))


class NoPeersTests(SynchronousTestCase):
    """The way to nobody."""

    def test_contract(self) -> None:
        """It is a transport all the same, and keeps nothing of what it is given."""
        verifyObject(IPeerTransportFactory, NoPeersFactory())
        transport: Any = NoPeers()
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


class OnOtherClockTests(SynchronousTestCase):
    """A transport that is handed in, made for the reactor as its application has it."""

    def test_times(self) -> None:
        """Since when a peer is heard is told on the member's clock; all else is the transport's own."""
        transport: Any = open_transport(config(), None)
        heard: dict[int, float] = {2: 1_000_000_040.0}
        self.patch(transport, "active_since", heard.get)
        ours = OnOtherClock(transport, lambda: 1_000_000_100.0, lambda: 500.0)
        self.assertEqual((440.0, None), (ours.active_since(2), ours.active_since(3)))
        for contract in (IPeerTransport, IPeerObservatory, IHTTPCarrier):
            verifyObject(contract, ours)
        self.assertEqual(transport.statistics(), ours.statistics())
        ours.http = site = object()
        self.assertIs(site, transport.http)
