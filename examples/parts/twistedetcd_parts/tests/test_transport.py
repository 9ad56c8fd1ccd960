"""Conformance tests for the Unix transport, on real sockets that the tests can disconnect and stall."""

from __future__ import annotations

import tempfile
from types import SimpleNamespace
from typing import Any

from twisted.internet import reactor as installed_reactor
from twisted.internet.defer import fail
from twisted.internet.error import ConnectError
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.peertransport import STEP_SECONDS, PeerTransportKit
from twistedetcd_parts.transport import FRAME_BYTES_MAX, UnixNetwork, UnixPeersFactory

reactor: Any = installed_reactor


class _StallableProtocol(ProtocolWrapper):
    """A protocol wrapper that stops reading while its member is stalled."""

    def connectionMade(self) -> None:
        super().connectionMade()
        self.factory.network.apply_stall(self)

    def resumeProducing(self) -> None:
        self.factory.network.apply_stall(self)


class _StallableFactory(WrappingFactory):
    protocol = _StallableProtocol
    noisy = False

    def __init__(
        self, wrapped: Any, network: FaultInjectingNetwork, pair: frozenset[str] = frozenset()
    ) -> None:
        super().__init__(wrapped)
        self.network = network
        self.pair = pair
        network.factories.append(self)


class FaultInjectingNetwork(UnixNetwork):
    """One member's network, with injected partitions and stalls that are shared by all members."""

    def __init__(self, directory: str, url: str, partitions: set[frozenset[str]], stalled: set[str]) -> None:
        super().__init__(reactor, directory, [url])
        self.url, self.partitions, self.stalled = url, partitions, stalled
        self.factories: list[_StallableFactory] = []

    def listen(self, factory: Any) -> Any:
        return super().listen(_StallableFactory(factory, self))

    def endpoint(self, url: str) -> Any:
        return _Endpoint(self, super().endpoint(url), frozenset((self.url, url)))

    def apply_stall(self, connection: _StallableProtocol) -> None:
        """Pause reading on a connection if its member is stalled, and resume it otherwise."""
        if self.url in self.stalled:
            connection.transport.pauseProducing()
        else:
            connection.transport.resumeProducing()


class _Endpoint:
    def __init__(self, network: FaultInjectingNetwork, endpoint: Any, pair: frozenset[str]) -> None:
        self._network, self._endpoint, self._pair = network, endpoint, pair

    def connect(self, factory: Any) -> Any:
        if self._pair in self._network.partitions:
            return fail(ConnectError(string="cut"))
        connecting = self._endpoint.connect(_StallableFactory(factory, self._network, self._pair))
        return connecting.addCallback(lambda wrapper: wrapper.wrappedProtocol)


class TransportTests(PeerTransportKit, SynchronousTestCase):
    """The Unix socket transport conforms to `IPeerTransport`."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.sockets = tempfile.TemporaryDirectory()  # socket paths are limited to about 100 characters
        self.partitions: set[frozenset[str]] = set()
        self.stalled: set[str] = set()
        self.networks: list[FaultInjectingNetwork] = []
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        self.advance(STEP_SECONDS)  # the last sockets close
        self.sockets.cleanup()

    def make(self, member: int) -> PeerTransport:
        network = FaultInjectingNetwork(self.sockets.name, *self.urls(member), self.partitions, self.stalled)
        self.networks.append(network)
        return PeerTransport(self.clock, network, lambda: 0.5, "3.6.0", FRAME_BYTES_MAX)

    def make_peer_network(self, member: int) -> UnixNetwork:
        config = SimpleNamespace(initial_advertise_peer_urls=self.urls(member))
        return UnixPeersFactory().network(config, reactor, directory=self.sockets.name)

    def urls(self, member: int) -> tuple[str]:
        return (f"http://{member:x}",)

    def advance(self, seconds: float) -> None:
        while seconds > 0:
            self.clock.advance(min(seconds, STEP_SECONDS))
            seconds -= STEP_SECONDS
            for _ in range(5):
                reactor.iterate(0)

    def disconnect(self, one: int, other: int) -> None:
        pair = frozenset((*self.urls(one), *self.urls(other)))
        self.partitions.add(pair)
        for network in self.networks:
            for factory in network.factories:
                for connection in list(factory.protocols) if factory.pair == pair else ():
                    connection.transport.abortConnection()

    def reconnect(self, one: int, other: int) -> None:
        self.partitions.discard(frozenset((*self.urls(one), *self.urls(other))))

    def stall(self, member: int) -> None:
        self.stalled.update(self.urls(member))
        self._apply_stalls()

    def go_on(self, member: int) -> None:
        self.stalled.difference_update(self.urls(member))
        self._apply_stalls()

    def _apply_stalls(self) -> None:
        for network in self.networks:
            for factory in network.factories:
                for connection in factory.protocols:
                    network.apply_stall(connection)
