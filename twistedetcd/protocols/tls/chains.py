"""
Decides whether to accept a peer's certificate chain.

OpenSSL builds the chain and verifies it, and reports each error to `ChainVerifier`.  To agree with etcd:

1. The errors about purpose and name constraints are waived, because Go's rules for those differ.  OpenSSL
   then continues, so it still reports any other error.
2. The verified chain must satisfy Go's rules for the same matters (`twistedetcd.protocols.tls.constraints`).
3. etcd refuses some other chains that OpenSSL accepts (`twistedetcd.protocols.tls.deviations`).  Earlier
   releases accepted those, so they cause only a warning.  A chain that also needs a waiver has never worked,
   here or with etcd, and is rejected.  ``anyExtendedKeyUsage`` and a Latin-1 subject need a waiver.

etcd accepts the following, but they are rejected here:

- An RSA key below 2,048 bits, a client's or peer's P-224 key, and a wrong authority key identifier.
- A certificate that has its issuer's subject and no key identifiers.
- A chain that presents two intermediates of one name, the unusable one first.
- A violated ``dirName`` constraint that is not critical, which etcd ignores.
- A key usage without any bit, and a validity time that is not in UTC.
- Among the subject alternative names, a URI with unusual punctuation, such as ``https://u%41@host/``, or an
  ASN.1 tag above 30, if the chain also needs a waiver.
- With TLS 1.2, an ECDSA server certificate whose key usage lacks ``digitalSignature``.
- A chain to a revoked intermediate in the CA file, even if the client does not present it.

``tests/protocols/tls/comparison`` holds these rules to etcd's recorded verdicts.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from OpenSSL import SSL, crypto

from twistedetcd.protocols.tls.callbacks import CertificateChainGetter
from twistedetcd.protocols.tls.candidates import CandidateCA, iter_verified_chains
from twistedetcd.protocols.tls.certificates import (
    certificate_matches_host,
    common_name,
    describe_certificate,
    hostname_mismatch_message,
    subject_alt_names,
)
from twistedetcd.protocols.tls.constraints import (
    NAME_NOT_PERMITTED,
    PATH_TOO_LONG,
    find_violation,
    has_unknown_name_constraints,
)
from twistedetcd.protocols.tls.deviations import (
    find_chain_deviation,
    find_syntax_deviation,
    has_strict_extensions,
)
from twistedetcd.protocols.tls.fields import Certificate, ignore_parser_warnings
from twistedetcd.protocols.tls.revocation import RevocationLists
from twistedetcd.util.logger import Logger

_log = Logger()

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
_NAME_CONSTRAINT_CODES = frozenset({47, 48})
"""``PERMITTED_VIOLATION`` and ``EXCLUDED_VIOLATION``.  OpenSSL applies them to the subject too."""
_WAIVED_CODES = _NAME_CONSTRAINT_CODES | {_X509VerifyCode.ERR_INVALID_PURPOSE}
_MESSAGES_BY_CODE = {
    _X509VerifyCode.ERR_PATH_LENGTH_EXCEEDED: PATH_TOO_LONG,
    _X509VerifyCode.ERR_INVALID_CA: "certificate is not authorized to sign other certificates",
    _X509VerifyCode.ERR_UNHANDLED_CRITICAL_EXTENSION: "unhandled critical extension",
    **dict.fromkeys(_WEAK_CERTIFICATE_CODES, "the key is too small, or the signature uses MD5 or SHA-1"),
}
_FAILED = "tls: failed to verify certificate: "
_UNPARSABLE = "tls: failed to parse certificate from the other side: "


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
        revoked: The revocation lists.
        host: The host that a server's certificate must match, if any.
        is_client: Whether the peer is the client of the connection.
    """

    allowed_common_names: Sequence[str] = ()
    allowed_hostnames: Sequence[str] = ()
    revoked: RevocationLists = field(default_factory=RevocationLists)
    host: str | None = None
    is_client: bool = False

    def check(self, chain: Sequence[Certificate]) -> CertificateRejection | None:
        """Return the reason to reject a chain that OpenSSL has verified; raise `ValueError` if malformed."""
        leaf = chain[0]
        if violation := find_violation(chain, self.is_client):
            return _reject(leaf, f"{_FAILED}x509: {violation}")
        # etcd looks up a client's serial number in every CA's list, and does not look up a server's.  So a
        # healthy server may share its number with another CA's revoked certificate.
        is_revoked = self.revoked.revokes_presented if self.is_client else self.revoked.is_revoked_by_issuer
        for certificate in (leaf, *chain[1:-1]):
            if is_revoked(certificate):
                return _reject_revoked(certificate)
        if self.revoked.revokes_trusted(chain[-1]):
            return _reject_revoked(chain[-1])
        if self.host is not None and not certificate_matches_host(leaf, self.host):
            return _reject(leaf, _FAILED + hostname_mismatch_message(leaf, self.host))
        name = common_name(leaf)  # read in any case, because the connection will need it
        if (self.allowed_common_names and name not in self.allowed_common_names) or (
            self.allowed_hostnames
            and not any(certificate_matches_host(leaf, allowed) for allowed in self.allowed_hostnames)
        ):
            return _reject(leaf, "client certificate authentication failed")
        return None


class _AcceptedChain(NamedTuple):
    certificates: Sequence[Certificate]
    needs_waiver: bool
    deviation: str


class ChainVerifier:
    """
    Verifies the peer of one handshake.

    Args:
        rules: What the chain must satisfy.
        candidates: If OpenSSL's own choice of CA fails, a complete verification against one of these counts.

    Attributes:
        rejection_reason: Why the peer was rejected, if it was.
    """

    def __init__(self, rules: CertificateRules, candidates: Sequence[CandidateCA]) -> None:
        self._rules, self._candidates = rules, candidates
        self._verified_by_depth: dict[int, crypto.X509] = {}
        self._waived_codes: set[int] = set()
        self._is_openssl_chain_invalid = False
        self._accepted: _AcceptedChain | None = None
        self.rejection_reason = ""

    def on_result(
        self, certificate: crypto.X509, code: int, depth: int, chain: CertificateChainGetter
    ) -> int:
        """Take one of OpenSSL's results; return ``OK`` to continue, or the code that selects the alert."""
        # The weak codes are final, because verifying against a candidate does not repeat those checks.
        is_final = code in _WEAK_CERTIFICATE_CODES
        if self._is_openssl_chain_invalid and self._accepted and not is_final:
            return int(_X509VerifyCode.OK)  # the result is about a chain that a candidate's has replaced
        try:
            rejection = self._follow_openssl(certificate, code, depth)
            if rejection and self._candidates and not is_final:
                self._is_openssl_chain_invalid = True
                for verified, waived_codes in iter_verified_chains(self._candidates, chain()):
                    if (rejection := self._try_chain(verified, waived_codes)) is None:
                        break
        except ValueError as error:
            rejection = CertificateRejection(f"{_UNPARSABLE}{error}")
        if rejection is None:
            return int(_X509VerifyCode.OK)
        self._accepted, self.rejection_reason = None, rejection.reason
        # As in Go, only a server sends specific alerts for an unknown CA or an expired certificate.
        return rejection.code if self._rules.is_client else int(_BAD_CERTIFICATE_CODE)

    def _follow_openssl(self, certificate: crypto.X509, code: int, depth: int) -> CertificateRejection | None:
        verified = self._verified_by_depth
        if code == _X509VerifyCode.OK:
            verified[depth] = certificate
        elif code in self._waived_codes:
            return None
        elif code in _WAIVED_CODES:
            self._waived_codes.add(code)
        else:
            parsed = Certificate.from_openssl(certificate)
            reason, alert_code = _translate_openssl_error(parsed, code)
            return _reject(parsed, f"{_FAILED}x509: {reason}", alert_code)
        # OpenSSL confirms the certificates from the CA down, so depth 0 completes the chain.  It checks name
        # constraints after that, so a late waiver makes us decide again.
        if 0 not in verified:
            return None
        return self._try_chain([verified[level] for level in range(len(verified))], self._waived_codes)

    def _try_chain(self, verified: Sequence[crypto.X509], waived: set[int]) -> CertificateRejection | None:
        chain = tuple(map(Certificate.from_openssl, verified))
        # OpenSSL reports only a CA's first violated name constraint, so we must be able to check them all.
        if waived & _NAME_CONSTRAINT_CODES and any(map(has_unknown_name_constraints, chain[1:])):
            return _reject(chain[0], f"{_FAILED}x509: {NAME_NOT_PERMITTED}")
        if rejection := self._rules.check(chain):
            return rejection
        deviation = find_chain_deviation(chain)
        if (host := self._rules.host) and _matches_only_bare_wildcard(chain[0], host):
            deviation = (
                f"the certificate of {describe_certificate(chain[0])} matches {host} only by the name *"
            )
        return self._accept(_AcceptedChain(chain, bool(waived), deviation))

    def _accept(self, chain: _AcceptedChain) -> CertificateRejection | None:
        if chain.deviation and (chain.needs_waiver or not self._parses_strictly(chain.certificates)):
            return CertificateRejection(f"{_FAILED}x509: {chain.deviation}")
        self._accepted = chain
        return None

    def _parses_strictly(self, chain: Sequence[Certificate]) -> bool:
        """Return whether ``cryptography`` can read a chain, without which no earlier release accepted it."""
        try:
            with ignore_parser_warnings():
                for certificate in chain:
                    certificate.to_cryptography().subject.rfc4514_string()
        except ValueError, TypeError, KeyError:  # the last two: a string type that it does not expect
            return False
        return self._rules.host is None or has_strict_extensions(chain[0])

    def finish(self, presented: Sequence[crypto.X509]) -> bool:
        """
        Return whether to accept the peer, given the certificates that it sent.

        A server learns only after the handshake of those that the chain does not use, or takes from the CA
        file instead.  etcd parses those too, and looks them up in the revocation list.
        """
        for certificate in presented:
            if self._accepted and (rejection := self._check_presented(certificate, self._accepted)):
                self._accepted, self.rejection_reason = None, rejection.reason
        if self._accepted is None:
            self.rejection_reason = self.rejection_reason or f"{_FAILED}no chain was verified"
            return False
        if self._accepted.deviation:
            _warn_once(self._accepted.deviation)
        return True

    def recheck(self, lists: RevocationLists) -> bool:
        """Return whether the peer is still accepted under revocation lists that were loaded later."""
        if self._accepted and (revoked := lists.find_revoked(self._accepted.certificates)):
            self._accepted, self.rejection_reason = None, _reject_revoked(revoked).reason
        return self._accepted is not None

    def _check_presented(self, presented: crypto.X509, chain: _AcceptedChain) -> CertificateRejection | None:
        try:
            certificate = Certificate.from_openssl(presented)
        except ValueError as error:
            return self._accept(chain._replace(deviation=f"an unused certificate is malformed: {error}"))
        if self._rules.is_client and self._rules.revoked.revokes_presented(certificate):
            return _reject_revoked(certificate)
        if chain.deviation or any(certificate.encoded == listed.encoded for listed in chain.certificates):
            return None
        return self._accept(chain._replace(deviation=find_syntax_deviation(certificate)))


@lru_cache(maxsize=1024)  # a peer may reconnect many times a second
def _warn_once(deviation: str) -> None:
    _log.warn("accepted a certificate chain that etcd rejects; reissue it: {deviation}", deviation=deviation)


def _matches_only_bare_wildcard(certificate: Certificate, host: str) -> bool:
    """Return whether a host of one label, which the certificate is known to match, is not listed in it."""
    label = host.lower().removesuffix(".")
    return set(label).isdisjoint(".:") and label not in map(str.lower, subject_alt_names(certificate)[0])


def _reject(certificate: Certificate, reason: str, code: int = _BAD_CERTIFICATE_CODE) -> CertificateRejection:
    return CertificateRejection(f"{reason} (certificate of {describe_certificate(certificate)})", code)


def _reject_revoked(certificate: Certificate) -> CertificateRejection:
    serial = abs(certificate.serial_number)
    octets = serial.to_bytes((serial.bit_length() + 7) // 8)
    return _reject(certificate, f"transport: certificate serial {octets.hex()} revoked")


def _translate_openssl_error(certificate: Certificate, code: int) -> CertificateRejection:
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
    return CertificateRejection(_MESSAGES_BY_CODE.get(code, f"OpenSSL's check {code} failed"))
