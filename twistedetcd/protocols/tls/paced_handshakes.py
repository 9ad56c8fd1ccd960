"""
Lets the TLS handshakes of a client port begin within a share of each turn.

Only a connection's first input waits. The rest of its handshake answers our own message, so it arrives at the
same pace, and a client that has begun can renew its lease before the next clients are served. A waiting
client has sent no call yet, so a stop may close its connection.
"""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IOpenSSLServerConnectionCreator, IProtocolFactory, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from twistedetcd.protocols.rejections import Rejection, is_probe
from twistedetcd.protocols.tls.handshakes import SecureFactory, TLSServerProtocol
from twistedetcd.protocols.tls.verification import is_interrupted_handshake
from twistedetcd.util.logger import Logger
from twistedetcd.util.turn_share import TurnShare

FIRST_INPUT_BYTES_MAX = 16 * 1024
"""A waiting connection is not read beyond this. A ClientHello has about 2 KiB with post-quantum keys."""


class PacedSecureFactory(SecureFactory):
    """A `SecureFactory` for a `twistedetcd.protocols.port.ClientPortFactory`, which crowds connect to."""

    wrappedFactory: Any

    def __init__(
        self,
        creator: IOpenSSLServerConnectionCreator,
        wrapped: IProtocolFactory,
        refused: Callable[[str, str], None],
        clock: IReactorTime,
    ) -> None:
        super().__init__(creator, wrapped, refused, clock)
        self.protocol = _PacedTLSProtocol
        # It does not grow, because the handshakes that it begins are what makes the next turns long.
        self.handshake_share = TurnShare(clock)


class _PacedTLSProtocol(TLSServerProtocol):
    factory: PacedSecureFactory
    wrappedProtocol: Any
    _log = Logger()
    _first_input: bytes | None = b""
    """What the client has sent so far; ``None`` once the handshake has begun."""
    _waiting: Deferred[None] | None = None
    _is_probe = True

    def _receive_records(self, data: bytes) -> None:
        if self._first_input is None:
            super()._receive_records(data)
            return
        self._first_input += data
        self._is_probe = is_probe(self._first_input)
        share = self.factory.handshake_share
        if self._waiting is not None:
            # Reading continues until then, so that a client that gives up costs no handshake.
            if len(self._first_input) > FIRST_INPUT_BYTES_MAX:
                self.transport.pauseProducing()
        elif share.must_wait():
            self.wrappedProtocol.on_handshake_postponed()
            self._waiting = share.wait(self, len(data))
            self._waiting.addCallback(self._resume_handshake).addErrback(self._on_resumption_failed)
        else:
            self._begin_handshake()

    def _begin_handshake(self) -> None:
        data, self._first_input = self._first_input, None
        assert data is not None, "a handshake begins only once"
        began = self.factory.clock.seconds()
        super()._receive_records(data)
        self.factory.handshake_share.spend(self.factory.clock.seconds() - began)

    def _resume_handshake(self, _: None) -> None:
        self._waiting = None
        if self.disconnecting:
            return
        self.wrappedProtocol.on_handshake_resumed()
        self.transport.resumeProducing()
        self._begin_handshake()

    def _on_resumption_failed(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._log.failure("TLS handshake failed unexpectedly; closing the connection", failure)
            self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._waiting is not None:
            self._waiting.cancel()
        super().connectionLost(reason)

    def _on_handshake_failed(self, description: str) -> None:
        if self._is_probe:
            description += "; the client sent nothing, like a probe"
        else:
            is_interrupted = is_interrupted_handshake(description)
            reason = Rejection.INTERRUPTED_HANDSHAKE if is_interrupted else Rejection.HANDSHAKE
            self.factory.wrappedFactory.rejected_clients.count(reason)
        super()._on_handshake_failed(description)
