"""Certificate verification during the TLS handshake, and error messages for failed handshakes."""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import NamedTuple
from weakref import ref

from cryptography import x509
from OpenSSL import SSL, crypto
from twisted.internet.error import ConnectionAborted
from twisted.python.failure import Failure

from twistedetcd.protocols.tls.callbacks import CertificateChainGetter, set_certificate_verifier
from twistedetcd.protocols.tls.candidates import iter_verified_chains
from twistedetcd.protocols.tls.certificates import (
    certificate_matches_host,
    common_name,
    describe_certificate,
    hostname_mismatch_message,
)
from twistedetcd.protocols.tls.reading import BatchReadingConnection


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
        return "the handshake did not end in time"
    return f"the connection was lost before the handshake ended: {source.getErrorMessage().rstrip('.')}"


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
        return f"the connection was lost before the handshake ended: {error.args}"
    message = str(queue[0][-1])
    _, alert, name = message.partition(" alert ")
    if alert:
        return f"remote error: tls: {_GO_NAMES_BY_OPENSSL_ALERT.get(name, name)}"
    return _GO_MESSAGES_BY_OPENSSL_ERROR.get(message, message)


class VerifyingConnection(BatchReadingConnection):
    """
    A TLS connection that records the outcome of its handshake.

    Attributes:
        handshake_completed: Whether the handshake succeeded.
        refusal_reason: The reason that it failed, if it did.
    """

    def __init__(self, context: SSL.Context) -> None:
        super().__init__(context)
        self.handshake_completed = False
        self.refusal_reason = ""
        self._retained_verify_callback: object = None

    def require_certificate(
        self, rules: CertificateRules, candidates: Sequence[crypto.X509Store] = ()
    ) -> None:
        """
        Require a peer certificate that satisfies ``rules``.  Call this before the handshake.

        If OpenSSL's own choice of CA fails, the peer is accepted only if a chain to one of ``candidates``
        passes OpenSSL's complete verification and satisfies ``rules`` throughout.
        """
        connection = ref(self)  # avoids a reference cycle through the callback

        def verify(
            presented: crypto.X509, openssl_code: int, depth: int, chain: CertificateChainGetter
        ) -> int:
            rejection = rules.verify(presented, openssl_code, depth)
            if rejection is None:
                return openssl_code  # OK
            if candidates and openssl_code not in _WEAK_CERTIFICATE_CODES:
                for verified in iter_verified_chains(candidates, chain()):
                    rejections = (
                        rules.verify(one, _X509VerifyCode.OK, level) for level, one in enumerate(verified)
                    )
                    if (first := next(filter(None, rejections), None)) is None:
                        return int(_X509VerifyCode.OK)
                    rejection = first
            if (this := connection()) is not None:
                this.refusal_reason = rejection.reason
            return rejection.code

        self._retained_verify_callback = set_certificate_verifier(self, verify)

    def do_handshake(self) -> None:
        """Continue the handshake; an error says why it failed."""
        try:
            super().do_handshake()
        except (SSL.WantReadError, SSL.WantWriteError, SSL.SysCallError, SSL.ZeroReturnError):
            raise
        except SSL.Error as error:
            self.refusal_reason = self.refusal_reason or describe_error(error)
            raise HandshakeRefusedError(error, self.refusal_reason) from error
        self.handshake_completed = True


_X509VerifyCode = SSL.X509VerificationCodes
_UNKNOWN_AUTHORITY_CODES = {
    _X509VerifyCode.ERR_DEPTH_ZERO_SELF_SIGNED_CERT,
    _X509VerifyCode.ERR_SELF_SIGNED_CERT_IN_CHAIN,
    _X509VerifyCode.ERR_UNABLE_TO_GET_ISSUER_CERT,
    _X509VerifyCode.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY,
    _X509VerifyCode.ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE,
    _X509VerifyCode.ERR_CERT_SIGNATURE_FAILURE,
}
_WEAK_CERTIFICATE_CODES = (66, 67, 68)
"""``EE_KEY_TOO_SMALL``, ``CA_KEY_TOO_SMALL`` and ``CA_MD_TOO_WEAK``, which only the handshake checks."""
_BAD_CERTIFICATE_CODE = _X509VerifyCode.ERR_CERT_REJECTED
"""The verification error code for which OpenSSL sends the alert ``bad certificate``."""
_RFC3339 = "%Y-%m-%dT%H:%M:%SZ"


class CertificateRejection(NamedTuple):
    """Why a certificate is not accepted."""

    reason: str
    code: int = _BAD_CERTIFICATE_CODE
    """The OpenSSL verification code, which determines the alert sent to the peer."""


@dataclass(frozen=True, slots=True)
class CertificateRules:
    """
    Requirements for a peer certificate, in addition to being signed by a trusted CA.

    Attributes:
        allowed_common_names: The allowed common names; empty allows all.
        allowed_hostnames: The certificate must match one of these hosts; empty allows all.
        revoked_serials: Serial numbers that are rejected anywhere in the chain.
        host: The server's expected host, or ``None`` when verifying a client.
    """

    allowed_common_names: Sequence[str]
    allowed_hostnames: Sequence[str]
    revoked_serials: Container[int] = ()
    host: str | None = None

    def verify(self, presented: crypto.X509, openssl_code: int, depth: int) -> CertificateRejection | None:
        """
        Return the reason to reject a certificate, if any, given OpenSSL's result and the chain depth.

        As in Go, only a server sends specific alerts for an unknown CA or an expired certificate.
        """
        try:
            certificate = presented.to_cryptography()
            rejection = self._find_certificate_rejection(certificate, openssl_code, depth)
            name = describe_certificate(certificate)
        except ValueError as error:
            return CertificateRejection(f"tls: failed to parse certificate from the other side: {error}")
        if rejection is None:
            return None
        code = rejection.code if self.host is None else _BAD_CERTIFICATE_CODE
        return CertificateRejection(f"{rejection.reason} (certificate of {name})", code)

    def _find_certificate_rejection(
        self, certificate: x509.Certificate, openssl_code: int, depth: int
    ) -> CertificateRejection | None:
        if openssl_code != _X509VerifyCode.OK:
            rejection = _translate_openssl_error(certificate, openssl_code)
            return rejection._replace(reason=f"tls: failed to verify certificate: x509: {rejection.reason}")
        if (serial := certificate.serial_number) in self.revoked_serials:
            octets = serial.to_bytes((serial.bit_length() + 7) // 8, "big")
            return CertificateRejection(f"transport: certificate serial {octets.hex()} revoked")
        if depth:
            return None
        if self.host is not None and not certificate_matches_host(certificate, self.host):
            return CertificateRejection(
                f"tls: failed to verify certificate: {hostname_mismatch_message(certificate, self.host)}"
            )
        if (self.allowed_common_names and common_name(certificate) not in self.allowed_common_names) or (
            self.allowed_hostnames
            and not any(certificate_matches_host(certificate, allowed) for allowed in self.allowed_hostnames)
        ):
            return CertificateRejection("client certificate authentication failed")
        return None


def _translate_openssl_error(certificate: x509.Certificate, code: int) -> CertificateRejection:
    """Translate an OpenSSL verification error into Go's message and alert."""
    if code in _UNKNOWN_AUTHORITY_CODES:
        return CertificateRejection(
            "certificate signed by unknown authority", _X509VerifyCode.ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        )
    if code in (_X509VerifyCode.ERR_CERT_HAS_EXPIRED, _X509VerifyCode.ERR_CERT_NOT_YET_VALID):
        # Go includes the current time, which would defeat the log's duplicate suppression.
        valid = (
            f"{certificate.not_valid_before_utc:{_RFC3339}} to {certificate.not_valid_after_utc:{_RFC3339}}"
        )
        return CertificateRejection(
            f"certificate has expired or is not yet valid: valid from {valid}",
            _X509VerifyCode.ERR_CERT_HAS_EXPIRED,
        )
    if code == _X509VerifyCode.ERR_INVALID_PURPOSE:
        return CertificateRejection("certificate specifies an incompatible key usage")
    return CertificateRejection(f"OpenSSL's check {code} failed")
