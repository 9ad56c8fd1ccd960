"""A TLS connection that verifies its peer, and error messages for failed handshakes."""

from collections.abc import Callable, Sequence

from OpenSSL import SSL
from twisted.internet.error import ConnectionAborted
from twisted.python.failure import Failure

from twistedetcd.protocols.tls.callbacks import set_certificate_verifier
from twistedetcd.protocols.tls.candidates import CandidateCA
from twistedetcd.protocols.tls.chains import CertificateRules, ChainVerifier
from twistedetcd.protocols.tls.one_record import OneRecordConnection
from twistedetcd.protocols.tls.revocation import RevocationLists


class HandshakeRefusedError(SSL.Error):
    """A TLS handshake failed for the given ``reason``."""

    def __init__(self, cause: SSL.Error, reason: str) -> None:
        super().__init__(*cause.args)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


def describe_tls_failure(source: object) -> str:
    """
    Return a one-line explanation of why a TLS connection failed.

    Args:
        source: The failure that the connection was lost with, or its TLS transport.  For a transport the
            result is empty unless the certificate or the handshake was at fault.
    """
    if not isinstance(source, Failure):
        connection = source.getHandle()  # type: ignore[attr-defined]
        return connection.refusal_reason if isinstance(connection, VerifyingConnection) else ""
    if isinstance(source.value, HandshakeRefusedError):
        return source.value.reason
    if isinstance(source.value, SSL.Error):
        return describe_error(source.value)
    if source.check(ConnectionAborted):
        return _ABORTED_MESSAGE
    return f"{_LOST_MESSAGE}: {source.getErrorMessage().rstrip('.')}"


def is_interrupted_handshake(description: str) -> bool:
    """Return whether `describe_tls_failure` found only that the connection closed, and no TLS error."""
    return description.startswith((_ABORTED_MESSAGE, _LOST_MESSAGE))


_ABORTED_MESSAGE = "the handshake did not end in time"
_LOST_MESSAGE = "the connection was lost before the handshake ended"
_NOT_TLS_MESSAGE = "tls: first record does not look like a TLS handshake"
_GO_MESSAGES_BY_OPENSSL_ERROR = {
    "http request": _NOT_TLS_MESSAGE,
    "https proxy request": _NOT_TLS_MESSAGE,
    "wrong version number": _NOT_TLS_MESSAGE,
    "packet length too long": _NOT_TLS_MESSAGE,
    "peer did not return a certificate": "tls: client didn't provide a certificate",
    "unsupported protocol": "tls: client offered only unsupported versions",
    "no shared cipher": "tls: no cipher suite supported by both client and server",
}
"""OpenSSL's error messages, mapped to the Go equivalents that etcd logs."""
_GO_NAMES_BY_OPENSSL_ALERT = {
    "bad record mac": "bad record MAC",
    "certificate expired": "expired certificate",
    "certificate revoked": "revoked certificate",
    "certificate unknown": "unknown certificate",
    "decode error": "error decoding message",
    "decrypt error": "error decrypting message",
    "insufficient security": "insufficient security level",
    "protocol version": "protocol version not supported",
    "unknown ca": "unknown certificate authority",
}
"""Go's alert names, where they differ from OpenSSL's."""


def describe_error(error: SSL.Error) -> str:
    """Translate an OpenSSL error into the message that etcd would log."""
    queue = error.args[0] if error.args else ()
    if not isinstance(queue, Sequence) or isinstance(queue, str) or not queue:
        return f"{_LOST_MESSAGE}: {error.args}"
    message = str(queue[0][-1])
    _, alert, name = message.partition(" alert ")
    if alert:
        return f"remote error: tls: {_GO_NAMES_BY_OPENSSL_ALERT.get(name, name)}"
    return _GO_MESSAGES_BY_OPENSSL_ERROR.get(message, message)


class VerifyingConnection(OneRecordConnection):
    """
    A TLS connection that records the outcome of its handshake.

    Args:
        context: The TLS settings.
        get_lists: Returns the current revocation lists, which may change while a client delays its handshake.

    Attributes:
        handshake_completed: Whether the handshake succeeded.
        refusal_reason: The reason that it failed, if it did.
    """

    def __init__(self, context: SSL.Context, get_lists: Callable[[], RevocationLists] | None = None) -> None:
        super().__init__(context)
        self._get_lists = get_lists
        self.handshake_completed = False
        self.refusal_reason = ""
        self._verifier: ChainVerifier | None = None
        self._retained_verify_callback: object = None

    def require_certificate(self, rules: CertificateRules, candidates: Sequence[CandidateCA] = ()) -> None:
        """Require a peer certificate that `ChainVerifier` accepts.  Call this before the handshake."""
        self._verifier = ChainVerifier(rules, candidates)
        self._retained_verify_callback = set_certificate_verifier(self, self._verifier.on_result)

    @property
    def certificate_rejection(self) -> str:
        """Why this side rejected the peer's certificate; empty if it has not."""
        return self._verifier.rejection_reason if self._verifier else ""

    def is_revoked_by(self, lists: RevocationLists) -> bool:
        """Return whether ``lists`` revoke the peer of a completed handshake; see `certificate_rejection`."""
        return self.handshake_completed and self._verifier is not None and not self._verifier.recheck(lists)

    def _finish_verification(self, verifier: ChainVerifier) -> bool:
        if not verifier.finish(self.get_peer_cert_chain() or ()):
            return False
        return self._get_lists is None or verifier.recheck(self._get_lists())

    def do_handshake(self) -> None:
        """Continue the handshake; an error says why it failed."""
        try:
            super().do_handshake()
            if self._verifier and not self._finish_verification(self._verifier):
                raise SSL.Error([("SSL routines", "", "certificate verify failed")])  # Twisted reads this
        except SSL.WantReadError, SSL.WantWriteError, SSL.SysCallError, SSL.ZeroReturnError:
            raise
        except SSL.Error as error:
            self.refusal_reason = self.refusal_reason or self.certificate_rejection or describe_error(error)
            raise HandshakeRefusedError(error, self.refusal_reason) from error
        self.handshake_completed = True
