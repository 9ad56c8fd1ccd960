"""Checks certificates in a TLS handshake, and says why a handshake failed."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from weakref import ref

from cryptography import x509
from OpenSSL import SSL, crypto
from twisted.internet.error import ConnectionAborted
from twisted.python.failure import Failure

from twistedetcd.protocols.tls.callbacks import set_verifier
from twistedetcd.protocols.tls.certificates import common_name, is_for, mismatch, name_of


class RefusedError(SSL.Error):
    """A handshake failed; ``reason`` is a sentence without a stop."""

    def __init__(self, cause: SSL.Error, reason: str) -> None:
        super().__init__(*cause.args)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


def refusal(source: object) -> str:
    """
    Why a connection did not come about, in one sentence without a stop.

    Args:
        source: The failure that the connection was lost with, or its TLS transport.  For a transport the
            result is empty unless the certificate or the handshake was at fault.
    """
    if not isinstance(source, Failure):
        connection = source.getHandle()  # type: ignore[attr-defined]
        return connection.refused if isinstance(connection, Handshaking) else ""
    if isinstance(source.value, RefusedError):
        return source.value.reason
    if isinstance(source.value, SSL.Error):
        return in_words(source.value)
    if source.check(ConnectionAborted):
        return "the handshake did not end in time"
    return f"the connection was lost before the handshake ended: {source.getErrorMessage().rstrip('.')}"


_NO_TLS = "tls: first record does not look like a TLS handshake"
_WORDS = {
    "http request": _NO_TLS,
    "https proxy request": _NO_TLS,
    "wrong version number": _NO_TLS,
    "packet length too long": _NO_TLS,
    "peer did not return a certificate": "tls: client didn't provide a certificate",
    "unsupported protocol": "tls: client offered only unsupported versions",
    "no shared cipher": "tls: no cipher suite supported by both client and server",
}
"""Go's words for what OpenSSL says, as etcd logs them."""
_ALERTS = {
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
"""Go's names of alerts, where they are others than OpenSSL's."""


def in_words(error: SSL.Error) -> str:
    """What OpenSSL says, in the words that etcd's operators know."""
    queue = error.args[0] if error.args else ()
    if not isinstance(queue, Sequence) or isinstance(queue, str) or not queue:
        return f"the connection was lost before the handshake ended: {error.args}"
    said = str(queue[0][-1])
    _, alert, told = said.partition(" alert ")
    if alert:
        return f"remote error: tls: {_ALERTS.get(told, told)}"
    return _WORDS.get(said, said)


class Handshaking(SSL.Connection):
    """
    A connection that knows how its handshake went.

    Attributes:
        completed: It went well.
        refused: Why it did not, as a sentence without a stop.
    """

    def __init__(self, context: SSL.Context) -> None:
        super().__init__(context, None)
        self.completed = False
        self.refused = ""
        self._judged: object = None

    def demand(self, rules: Rules) -> None:
        """Demand a certificate of the other side that keeps these rules; to be called first."""
        connection = ref(self)  # not itself, which holds the function that OpenSSL calls

        def judge(shown: crypto.X509, found: int, depth: int) -> int:
            fault = rules.judge(shown, found, depth)
            if fault is None:
                return found  # nothing
            if (this := connection()) is not None:
                this.refused = fault.reason
            return fault.code

        self._judged = set_verifier(self, judge)

    def do_handshake(self) -> None:
        """Continue the handshake; an error says why it failed."""
        try:
            super().do_handshake()
        except (SSL.WantReadError, SSL.WantWriteError, SSL.SysCallError, SSL.ZeroReturnError):
            raise
        except SSL.Error as error:
            self.refused = self.refused or in_words(error)
            raise RefusedError(error, self.refused) from error
        self.completed = True


_Code = SSL.X509VerificationCodes
_UNKNOWN_AUTHORITY = {
    _Code.ERR_DEPTH_ZERO_SELF_SIGNED_CERT,
    _Code.ERR_SELF_SIGNED_CERT_IN_CHAIN,
    _Code.ERR_UNABLE_TO_GET_ISSUER_CERT,
    _Code.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
    _Code.ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE,
    _Code.ERR_CERT_SIGNATURE_FAILURE,
}
_BAD_CERTIFICATE = _Code.ERR_CERT_REJECTED
"""The code that OpenSSL answers with the alert ``bad certificate``."""
_TIME = "%Y-%m-%dT%H:%M:%SZ"


class Fault(NamedTuple):
    """Why a certificate is not accepted."""

    reason: str
    code: int = _BAD_CERTIFICATE
    """OpenSSL's, from which it derives the alert that the other side gets."""


@dataclass(frozen=True, slots=True)
class Rules:
    """
    What the other side's certificate must be like, besides being signed by an authority that is trusted.

    Attributes:
        names: The common names that are allowed; all if none.
        hosts: The hosts of which it must be for one; any will do if there are none.
        revoked: Serial numbers that are refused, also of those above it.
        host: The host that it must be for; ``None`` for any.
    """

    names: Sequence[str]
    hosts: Sequence[str]
    revoked: Container[int] = ()
    host: str | None = None

    def judge(self, shown: crypto.X509, found: int, depth: int) -> Fault | None:
        """
        Judge one certificate, as `twistedetcd.protocols.tls.callbacks.Verifier`.

        The alerts are Go's: a server tells the client what is wrong with the chain or the time, a client
        tells nothing of the kind.
        """
        try:
            certificate = shown.to_cryptography()
            fault = self._fault(certificate, found, depth)
            name = name_of(certificate)
        except ValueError as error:
            return Fault(f"tls: failed to parse certificate from the other side: {error}")
        if fault is None:
            return None
        code = fault.code if self.host is None else _BAD_CERTIFICATE
        return Fault(f"{fault.reason} (certificate of {name})", code)

    def _fault(self, certificate: x509.Certificate, found: int, depth: int) -> Fault | None:
        if found != _Code.OK:
            fault = _found(certificate, found)
            return fault._replace(reason=f"tls: failed to verify certificate: x509: {fault.reason}")
        if (serial := certificate.serial_number) in self.revoked:
            octets = serial.to_bytes((serial.bit_length() + 7) // 8, "big")
            return Fault(f"transport: certificate serial {octets.hex()} revoked")
        if depth:
            return None
        if self.host is not None and not is_for(certificate, self.host):
            return Fault(f"tls: failed to verify certificate: {mismatch(certificate, self.host)}")
        if (self.names and common_name(certificate) not in self.names) or (
            self.hosts and not any(is_for(certificate, allowed) for allowed in self.hosts)
        ):
            return Fault("client certificate authentication failed")
        return None


def _found(certificate: x509.Certificate, code: int) -> Fault:
    """What OpenSSL has found, in Go's words, with the code whose alert Go would send."""
    if code in _UNKNOWN_AUTHORITY:
        return Fault("certificate signed by unknown authority", _Code.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY)
    if code in (_Code.ERR_CERT_HAS_EXPIRED, _Code.ERR_CERT_NOT_YET_VALID):
        # Go names the current time, which would make another complaint of each attempt.
        valid = f"{certificate.not_valid_before_utc:{_TIME}} to {certificate.not_valid_after_utc:{_TIME}}"
        return Fault(
            f"certificate has expired or is not yet valid: valid from {valid}", _Code.ERR_CERT_HAS_EXPIRED
        )
    if code == _Code.ERR_INVALID_PURPOSE:
        return Fault("certificate specifies an incompatible key usage")
    return Fault(f"OpenSSL's check {code} failed")
