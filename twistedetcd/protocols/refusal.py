"""Lets a port refuse connections on any Twisted server endpoint."""

from typing import Any

from twisted.internet.interfaces import IAddress, ITCPTransport
from twisted.internet.protocol import Factory, Protocol


class _RefusedConnection(Protocol):
    transport: ITCPTransport

    def connectionMade(self) -> None:
        self.transport.abortConnection()


class EndpointFactory(Factory):
    """
    Aborts each connection for which ``port`` builds no protocol.

    A plain listener closes such a connection itself. But Twisted's wrappers, as behind ``ssl:``, raise an
    exception and leave the socket open, so each refusal would keep a file descriptor.
    """

    noisy = False

    def __init__(self, port: Factory) -> None:
        self._port = port

    def buildProtocol(self, addr: IAddress | None) -> Any:
        protocol = self._port.buildProtocol(addr)
        return _RefusedConnection() if protocol is None else protocol

    def doStart(self) -> None:
        self._port.doStart()

    def doStop(self) -> None:
        self._port.doStop()
