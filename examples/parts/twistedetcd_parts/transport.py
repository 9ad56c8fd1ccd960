"""``--peer-transport unix``: a transport that connects members on one machine through Unix sockets."""

import os
import random
from collections.abc import Sequence
from typing import Any, ClassVar
from urllib.parse import urlsplit

from twisted.internet.endpoints import UNIXClientEndpoint
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory, IStreamClientEndpoint
from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.config import ETCD_VERSION
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IPeerNetworkFactory, PluginOption
from twistedetcd.peers.native.transport import PeerTransport

DIAL_SECONDS = 2.0
FRAME_BYTES_MAX = 16 << 20


class UnixNetwork:
    """
    The network layer for `PeerTransport`: each peer URL maps to a Unix socket named after its host and port.

    Args:
        reactor: The reactor.
        directory: The directory that contains the sockets.
        urls: This member's peer URLs.
    """

    def __init__(self, reactor: Any, directory: str, urls: Sequence[str]) -> None:
        self._reactor = reactor
        self._directory = directory
        self._urls = urls

    def _path(self, url: str) -> str:
        return os.path.join(self._directory, urlsplit(url).netloc)

    def listen(self, factory: IProtocolFactory) -> list[IListeningPort]:
        ports: list[IListeningPort] = []
        try:
            for url in self._urls:
                ports.append(self._reactor.listenUNIX(self._path(url), factory, mode=0o600, wantPID=True))
        except CannotListenError as error:
            for port in ports:
                port.stopListening()
            raise MemberError(
                f"cannot listen on the Unix socket {self._path(url)}: {error.socketError}"
            ) from error
        return ports

    def endpoint(self, url: str) -> IStreamClientEndpoint:
        return UNIXClientEndpoint(self._reactor, self._path(url), DIAL_SECONDS)


def _directory(text: str) -> str:
    if not os.path.isdir(text):
        raise ValueError(f"{text!r} is not a directory")
    return text


@implementer(IPlugin, IPeerNetworkFactory)
class UnixPeersFactory:
    """The plugin that provides ``--peer-transport unix``."""

    name = "unix"
    help = "Unix sockets, for members on one machine."
    options: ClassVar[dict[str, PluginOption]] = {
        "directory": PluginOption(_directory, "directory for the sockets; must be the same for all members"),
    }

    def network(self, config: Any, reactor: Any, **options: Any) -> UnixNetwork:
        return UnixNetwork(reactor, options.get("directory", "."), config.initial_advertise_peer_urls)

    def open(self, config: Any, reactor: Any, **options: Any) -> PeerTransport:
        network = self.network(config, reactor, **options)
        return PeerTransport(reactor, network, random.random, ETCD_VERSION, FRAME_BYTES_MAX)
