"""
Asks about a certificate once its handshake is over, which may take time; until then nothing gets through.

What can be judged at once is better refused in the handshake, by `twistedetcd.protocols.tls.verification`:
there the
other side is told.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IHandshakeListener, IProtocolFactory, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.protocols.log_limit import LogLimiter
from twistedetcd.util.log_events import place

Ask = Callable[[x509.Certificate, str], Awaitable[str]]
"""Returns why the owner of a certificate may not connect from an address; an empty text if it may."""


class AdmittingFactory(WrappingFactory):
    """
    Stands between TLS and the protocols of another factory.

    Args:
        wrapped: The other factory.
        ask: Is asked about each certificate; a connection without one is let through.
        told: Called with the address and the reason if it may not connect, unless the same was told lately.
        clock: Times that.
        is_strict: Whether such a connection is closed, and not only told of.
    """

    noisy = False

    def __init__(
        self,
        wrapped: IProtocolFactory,
        ask: Ask,
        told: Callable[[str, str], None],
        clock: IReactorTime,
        is_strict: bool,
    ) -> None:
        super().__init__(wrapped)
        self.protocol = _Admitted
        self.ask = ask
        self.is_strict = is_strict
        self._told = told
        self._complaints = LogLimiter(clock)

    def buildProtocol(self, addr: IAddress | None) -> ProtocolWrapper | None:  # type: ignore[override]
        protocol = super().buildProtocol(addr)
        # The other factory may refuse a connection, and its wrapper does not check that.
        return None if protocol.wrappedProtocol is None else protocol

    def tell(self, address: Any, reason: str) -> None:
        """Report a connection that should not be."""
        if self._complaints.is_new(address.host, reason):
            self._told(place(address.host, address.port), reason)


@implementer(IHandshakeListener)
class _Admitted(ProtocolWrapper):
    """One connection; while the question is open nothing is read from it, and what came already is held."""

    _log = Logger()
    factory: AdmittingFactory
    transport: Any
    _held: list[bytes] | None = None

    def handshakeCompleted(self) -> None:
        shown = self.transport.getPeerCertificate()
        if shown is None:
            return
        self._held = []
        self.transport.pauseProducing()
        asking = Deferred.fromCoroutine(self._ask(shown.to_cryptography(), self.transport.getPeer()))
        asking.addErrback(self._failed)

    async def _ask(self, certificate: x509.Certificate, address: Any) -> None:
        problem = await self.factory.ask(certificate, address.host)
        if self._held is None:
            return  # it was lost meanwhile
        if problem:
            self.factory.tell(address, problem)
        self._answered(not problem or not self.factory.is_strict)

    def _failed(self, failure: Failure) -> None:
        self._log.failure("Whether a connection may be let through cannot be told; it is closed", failure)
        if self._held is not None:
            self._answered(False)

    def _answered(self, is_admitted: bool) -> None:
        held, self._held = self._held, None
        self.transport.resumeProducing()
        if not is_admitted:
            self.dataReceived = _drop  # type: ignore[method-assign]
            self.loseConnection()
        elif held:
            self.dataReceived(b"".join(held))

    def dataReceived(self, data: bytes) -> None:
        if self._held is None:
            super().dataReceived(data)
        else:
            self._held.append(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._held = None
        super().connectionLost(reason)


def _drop(data: bytes) -> None:
    """Ignore what comes from somebody who is refused."""
