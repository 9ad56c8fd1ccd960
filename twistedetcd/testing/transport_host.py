"""Opens a plugin's peer transports on simulated reactors, for `PeerTransportKit`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.interfaces import IListeningPort, IProtocolFactory, IStreamClientEndpoint

from twistedetcd.config import Config
from twistedetcd.interfaces import IPeerNetworkFactory, IPeerTransport
from twistedetcd.testing.memory_reactor import HOST, MemoryHost, MemoryReactor

if TYPE_CHECKING:
    from twistedetcd.interfaces import PeerNetwork

_FIRST_PORT = 12_380
_PORT_STEP = 100  # A transport may derive further ports from its peer URL's.


class TransportHost:
    """
    Gives each member a peer URL, a configuration and a reactor.

    Args:
        factory: The plugin.
        options: Its parsed options.

    Attributes:
        network: Has the clock, and injects faults.
    """

    def __init__(self, factory: Any, options: Mapping[str, Any]) -> None:
        self._factory, self._options = factory, options
        self._host = MemoryHost()
        self._ports_by_member: dict[int, int] = {}
        self.network = self._host.network

    def mend(self, one: int, other: int) -> None:
        """End a partition, and deliver what it has held back, as TCP's retransmissions would."""
        self.network.mend(one, other)
        for end in self.network.ends:
            end.schedule_delivery()

    def url(self, member: int) -> str:
        """Return a member's peer URL."""
        unused = _FIRST_PORT + _PORT_STEP * len(self._ports_by_member)
        return f"http://{HOST}:{self._ports_by_member.setdefault(member, unused)}"

    def open(self, member: int) -> IPeerTransport:
        """Return a new transport for a member."""
        reactor = MemoryReactor(self._host, member)
        transport: IPeerTransport = self._factory.open(self._config(member), reactor, **self._options)
        return transport

    def peer_network(self, member: int) -> PeerNetwork:
        """Return the network that a member uses before it has a transport."""
        reactor = MemoryReactor(self._host, member)
        if (factory := IPeerNetworkFactory(self._factory, None)) is not None:
            return factory.network(self._config(member), reactor, **self._options)
        return SimulatedTCPNetwork(reactor, self.url(member))

    def _config(self, member: int) -> Config:
        urls = [self.url(member)]
        return Config.from_options(
            name=f"m{member:x}", listen_peer_urls=urls, initial_advertise_peer_urls=urls
        )


@dataclass
class SimulatedTCPNetwork:
    """Stands in for the default `twistedetcd.interfaces.PeerNetwork`, which needs real sockets."""

    reactor: MemoryReactor
    url: str

    def listen(self, factory: IProtocolFactory) -> list[IListeningPort]:
        return [self.reactor.listenTCP(urlsplit(self.url).port or 0, factory)]

    def endpoint(self, url: str) -> IStreamClientEndpoint:
        return TCP4ClientEndpoint(self.reactor, HOST, urlsplit(url).port or 0)
