"""Selection of the peer transport plugin, and the no-op transport for single-member clusters."""

from collections.abc import Callable, Sequence
from typing import Any, ClassVar

from twisted.internet.defer import Deferred, fail, succeed
from twisted.plugin import IPlugin
from zope.interface import directlyProvides, implementer, providedBy

from twistedetcd.config import Config
from twistedetcd.config.flagtable import NO_TRANSPORT
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import ConfigError, TimeoutError
from twistedetcd.interfaces import (
    IImage,
    IPeerNetworkFactory,
    IPeerTransport,
    IPeerTransportFactory,
    IRaftReceiver,
    PeerNetwork,
    PluginOption,
)
from twistedetcd.peers.tcp import TCPNetwork
from twistedetcd.raft.types import Message


@implementer(IPeerTransport)
class NullPeerTransport:
    """A no-op peer transport for single-member clusters."""

    def start(self, receiver: IRaftReceiver) -> None:
        """Do nothing: this transport opens no ports."""

    def stop(self) -> Deferred[None]:
        """Return an already fired Deferred: there are no connections to close."""
        return succeed(None)

    def add_peer(self, member: int, urls: Sequence[str]) -> None:
        """Ignore the peer."""

    def remove_peer(self, member: int) -> None:
        """Do nothing: this transport tracks no peers."""

    def send(self, messages: Sequence[Message]) -> None:
        """Drop the messages."""

    def send_snapshot(self, message: Message, image: IImage) -> None:
        """Close the database snapshot without sending it."""
        image.close()

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        """Fail the peer RPC immediately with a timeout error."""
        return fail(TimeoutError())

    def active_since(self, member: int) -> float | None:
        """Return ``None``: no peer is connected."""
        return None


@implementer(IPlugin, IPeerTransportFactory)
class NoPeersFactory:
    """The plugin factory for ``--peer-transport none``."""

    name = NO_TRANSPORT
    help = "No peer connections; for single-member clusters only."
    options: ClassVar[dict[str, PluginOption]] = {}

    def open(self, config: Any, reactor: Any, **options: Any) -> NullPeerTransport:
        """Return a transport that opens no peer connections."""
        return NullPeerTransport()


@implementer(IPeerTransport)
class ClockConvertingTransport:
    """A peer transport wrapper that converts timestamps from the transport's clock to the member's."""

    def __init__(
        self, transport: Any, transport_seconds: Callable[[], float], member_seconds: Callable[[], float]
    ) -> None:
        self._wrapped_transport = transport
        self._read_transport_clock = transport_seconds
        self._read_member_clock = member_seconds
        self._original_since: dict[int, float] = {}
        self._converted_since: dict[int, float] = {}
        directlyProvides(self, providedBy(transport))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped_transport, name)

    @property
    def http(self) -> Any:
        """The wrapped transport's protocol factory for HTTP/1.1 connections on the peer port."""
        return self._wrapped_transport.http

    @http.setter
    def http(self, factory: Any) -> None:
        self._wrapped_transport.http = factory

    def active_since(self, member: int) -> float | None:
        """Return when a peer became active, on the member's clock, or ``None`` if it is inactive."""
        since: float | None = self._wrapped_transport.active_since(member)
        if since is None:
            return None
        # Callers identify a connection by this time, and each conversion gives a slightly different result.
        if since != self._original_since.get(member):
            self._original_since[member] = since
            self._converted_since[member] = self._read_member_clock() - (self._read_transport_clock() - since)
        return self._converted_since[member]


def open_peer_network(config: Config, reactor: Any) -> PeerNetwork:
    """Return the network of ``--peer-transport``, for a member that has no transport yet."""
    factory, options = select_plugin("--peer-transport", config.peer_transport)
    if (own := IPeerNetworkFactory(factory, None)) is not None:
        return own.network(config, reactor, **options)
    return TCPNetwork(config, reactor)


def open_transport(config: Config, reactor: Any) -> IPeerTransport:
    """
    Create the peer transport selected by ``--peer-transport``.

    Raises:
        ConfigError: The transport or an option is unknown, or a multi-member cluster selects ``none``.
    """
    factory, options = select_plugin("--peer-transport", config.peer_transport)
    if factory.name == NO_TRANSPORT and (
        len(config.initial_cluster) > 1 or config.initial_cluster_state != "new"
    ):
        raise ConfigError(
            f"--peer-transport={NO_TRANSPORT} supports only single-member clusters; use --peer-transport=auto"
        )
    return IPeerTransport(factory.open(config, reactor, **options))
