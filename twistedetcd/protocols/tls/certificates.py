"""Loading of certificates, keys and revocation lists, and hostname matching."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import TypeAlias, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.asymmetric.ed448 import Ed448PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import NameOID

from twistedetcd.errors import TLSFileError as TLSFileError

LOGGED_NAME_LENGTH_MAX = 200  # characters of a peer-supplied name to include in a message
RENEWAL_PERIOD_MAX = timedelta(days=30)

_CRL_PEM_HEADER = b"-----BEGIN X509 CRL-----"

_ParsedFileT = TypeVar("_ParsedFileT")
PrivateKey: TypeAlias = RSAPrivateKey | EllipticCurvePrivateKey | Ed25519PrivateKey | Ed448PrivateKey


def read_certificates(path: str) -> list[x509.Certificate]:
    """Load a PEM file's certificates; raise `TLSFileError` if there are none or one is malformed."""
    return _read_and_parse_file(path, "certificate", x509.load_pem_x509_certificates)


def read_key(path: str) -> PrivateKey:
    """Load a PEM private key; raise `TLSFileError` if it is missing, encrypted or unsupported."""
    return _read_and_parse_file(path, "private key", _parse_private_key)


def read_revoked_serials(path: str) -> frozenset[int]:
    """
    Return the revoked serial numbers of all CRLs in a PEM or DER file, without checking signatures.

    Raises:
        TLSFileError: The file contains no valid CRL.
    """
    return _read_and_parse_file(path, "revocation list", _parse_revoked_serials)


def _read_and_parse_file(path: str, what: str, parse: Callable[[bytes], _ParsedFileT]) -> _ParsedFileT:
    try:
        with open(path, "rb") as file:
            data = file.read()
    except (OSError, ValueError) as error:  # ValueError: an invalid path
        raise TLSFileError(f"cannot read {path}: {getattr(error, 'strerror', None) or error}") from error
    try:
        return parse(data)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        reason = " ".join(str(error).split())
        raise TLSFileError(f"{path} holds no usable {what}: {reason}") from error


def _parse_private_key(data: bytes) -> PrivateKey:
    key = load_pem_private_key(data, password=None)
    if not isinstance(key, PrivateKey):
        raise ValueError("unsupported key type; use RSA, ECDSA, Ed25519 or Ed448")
    return key


def _parse_revoked_serials(data: bytes) -> frozenset[int]:
    if b"-----BEGIN " in data:
        _, *found = data.split(_CRL_PEM_HEADER)
        if not found:
            raise ValueError("no X509 CRL block found")
        lists = [x509.load_pem_x509_crl(_CRL_PEM_HEADER + rest) for rest in found]
    else:
        lists = [x509.load_der_x509_crl(data)]
    return frozenset(entry.serial_number for listed in lists for entry in listed)


def renewal_time(certificate: x509.Certificate) -> datetime:
    """Return when to replace a certificate: 30 days before it expires, or a fifth of its life if shorter."""
    end = certificate.not_valid_after_utc
    return end - min(RENEWAL_PERIOD_MAX, (end - certificate.not_valid_before_utc) / 5)


def common_name(certificate: x509.Certificate) -> str:
    """Return the last common name in the certificate's subject, or an empty string."""
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else ""


def describe_certificate(certificate: x509.Certificate) -> str:
    """Return the certificate's subject, or else its serial number, sanitized for logging."""
    return sanitize_for_log(
        certificate.subject.rfc4514_string() or f"serial number {certificate.serial_number:x}"
    )


def subject_alt_names(certificate: x509.Certificate) -> tuple[list[str], list[IPv4Address | IPv6Address]]:
    """Return the DNS and IP subject alternative names; raise `ValueError` if they are malformed."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return [], []
    except (x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from error
    addresses = [
        address
        for address in names.get_values_for_type(x509.IPAddress)
        if isinstance(address, IPv4Address | IPv6Address)
    ]
    return names.get_values_for_type(x509.DNSName), addresses


def certificate_matches_host(certificate: x509.Certificate, host: str) -> bool:
    """
    Return whether a certificate's subject alternative names match a host.

    As in Go's ``VerifyHostname``, names are case-insensitive and ``*`` matches only the whole first label.

    Args:
        certificate: The certificate to check.
        host: A hostname, or an IP address with optional brackets.

    Raises:
        ValueError: The alternative names are malformed.
    """
    names, addresses = subject_alt_names(certificate)
    try:
        return ip_address(host.removeprefix("[").removesuffix("]")) in addresses
    except ValueError:
        labels = host.lower().removesuffix(".").split(".")
    return all(labels) and any(_matches_dns_labels(name.lower().split("."), labels) for name in names)


def _matches_dns_labels(pattern: list[str], labels: list[str]) -> bool:
    return len(pattern) == len(labels) and pattern[0] in ("*", labels[0]) and pattern[1:] == labels[1:]


def hostname_mismatch_message(certificate: x509.Certificate, host: str) -> str:
    """Return Go's message for a hostname mismatch; raise `ValueError` if the names are malformed."""
    names, addresses = subject_alt_names(certificate)
    try:
        ip_address(host)
        found = list(map(str, addresses))
    except ValueError:
        found = names
    if not found:
        return f"x509: certificate is not valid for any names, but wanted to match {host}"
    return f"x509: certificate is valid for {sanitize_for_log(', '.join(found))}, not {host}"


def sanitize_for_log(text: str) -> str:
    """Truncate untrusted text and replace its unprintable characters."""
    return "".join(letter if letter.isprintable() else "?" for letter in text[:LOGGED_NAME_LENGTH_MAX])
