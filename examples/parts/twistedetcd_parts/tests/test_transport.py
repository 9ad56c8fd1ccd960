"""Conformance tests for the Unix transport, on real sockets that the tests can disconnect and stall."""

from __future__ import annotations

import tempfile
from typing import Any

from twisted.internet import reactor as installed_reactor
from twisted.internet.defer import fail
from twisted.internet.error import ConnectError
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.peertransport import STEP_SECONDS, PeerTransportKit
from twistedetcd_parts.transport import FRAME_BYTES_MAX, UnixNetwork

reactor: Any = installed_reactor


class _Held(ProtocolWrapper):
    """A protocol wrapper that stops reading while its member is stalled."""

    def connectionMade(self) -> None:
        super().connectionMade()
        self.factory.network.read_or_not(self)

    def resumeProducing(self) -> None:
        self.factory.network.read_or_not(self)


class _Holding(WrappingFactory):
    protocol = _Held
    noisy = False

    def __init__(self, wrapped: Any, network: TroubledNetwork, pair: frozenset[str] = frozenset()) -> None:
        super().__init__(wrapped)
        self.network = network
        self.pair = pair
        network.factories.append(self)


class TroubledNetwork(UnixNetwork):
    """One member's network, with injected partitions and stalls that are shared by all members."""

    def __init__(self, directory: str, url: str, cut: set[frozenset[str]], stalled: set[str]) -> None:
        super().__init__(reactor, directory, [url])
        self.url, self.cut, self.stalled = url, cut, stalled
        self.factories: list[_Holding] = []

    def listen(self, factory: Any) -> Any:
        return super().listen(_Holding(factory, self))

    def endpoint(self, url: str) -> Any:
        return _Endpoint(self, super().endpoint(url), frozenset((self.url, url)))

    def read_or_not(self, end: _Held) -> None:
        """Pause reading on a connection if its member is stalled, and resume it otherwise."""
        if self.url in self.stalled:
            end.transport.pauseProducing()
        else:
            end.transport.resumeProducing()


class _Endpoint:
    def __init__(self, network: TroubledNetwork, endpoint: Any, pair: frozenset[str]) -> None:
        self._network, self._endpoint, self._pair = network, endpoint, pair

    def connect(self, factory: Any) -> Any:
        if self._pair in self._network.cut:
            return fail(ConnectError(string="cut"))
        connecting = self._endpoint.connect(_Holding(factory, self._network, self._pair))
        return connecting.addCallback(lambda held: held.wrappedProtocol)


class TransportTests(PeerTransportKit, SynchronousTestCase):
    """The Unix socket transport conforms to `IPeerTransport`."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.sockets = tempfile.TemporaryDirectory()  # socket paths are limited to about 100 characters
        self.cut: set[frozenset[str]] = set()
        self.stalled: set[str] = set()
        self.networks: list[TroubledNetwork] = []
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        self.advance(STEP_SECONDS)  # the last sockets close
        self.sockets.cleanup()

    def make(self, member: int) -> PeerTransport:
        network = TroubledNetwork(self.sockets.name, *self.urls(member), self.cut, self.stalled)
        self.networks.append(network)
        return PeerTransport(self.clock, network, lambda: 0.5, "3.6.0", FRAME_BYTES_MAX)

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
        self.cut.add(pair)
        for network in self.networks:
            for factory in network.factories:
                for end in list(factory.protocols) if factory.pair == pair else ():
                    end.transport.abortConnection()

    def reconnect(self, one: int, other: int) -> None:
        self.cut.discard(frozenset((*self.urls(one), *self.urls(other))))

    def stall(self, member: int) -> None:
        self.stalled.update(self.urls(member))
        self._read_or_not()

    def go_on(self, member: int) -> None:
        self.stalled.difference_update(self.urls(member))
        self._read_or_not()

    def _read_or_not(self) -> None:
        for network in self.networks:
            for factory in network.factories:
                for end in factory.protocols:
                    network.read_or_not(end)
