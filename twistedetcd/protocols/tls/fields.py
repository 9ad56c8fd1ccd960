"""
The fields of an X.509 certificate (RFC 5280, 4.1).

The parser of ``cryptography`` refuses certificates that etcd and OpenSSL accept, such as those with a Latin-1
subject, and announces that it will refuse serial number 0, which many Kubernetes CAs have.  pyOpenSSL gives
no access to extensions.  This module therefore reads the fields itself; it verifies nothing.
"""

import re
import warnings
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import lru_cache
from threading import RLock
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_public_key
from OpenSSL import crypto

from twistedetcd.protocols.tls import der

EMAIL_NAME, DNS_NAME, URI_NAME, IP_NAME = (der.CONTEXT | number for number in (1, 2, 6, 7))
"""The tags of the kinds of alternative names that Go understands."""
NAME_KINDS = frozenset({EMAIL_NAME, DNS_NAME, URI_NAME, IP_NAME})

_VERSION_TAG, _EXTENSIONS_TAG = (der.CONTEXT | der.CONSTRUCTED | number for number in (0, 3))
_CODEC_BY_TAG = {der.UTF8_STRING: "utf-8", der.BMP_STRING: "utf-16-be", der.UNIVERSAL_STRING: "utf-32-be"}
_CACHED_BYTES_MAX = 4096  # any peer can fill the cache, so its entries must be small

_PARSER_WARNINGS = (
    "Parsed a (negative )?serial number"
    "|Attribute's length must be"
    "|Country names should be two characters"
    "|The parsed certificate contains a NULL parameter"
    r"|Invalid ASN\.1 \(UTF-8 characters in a VisibleString"
    "|Passing pyOpenSSL X509 objects"
)
"""How the warnings about unusual certificates begin, in all supported versions of the libraries."""
_OUR_MODULES = r"twistedetcd\."
_FILTER = ("ignore", re.compile(_PARSER_WARNINGS, re.IGNORECASE), Warning, re.compile(_OUR_MODULES), 0)
_filter_lock = RLock()
"""Moving the filter removes it for a moment, so only one thread may rely on it at a time."""


class Extension(NamedTuple):
    """An extension, whose ``value`` is still encoded."""

    oid: str
    is_critical: bool
    value: bytes


class Certificate:
    """
    A certificate.  The constructor and the methods raise `ValueError` if what they read is malformed.

    Args:
        encoded: The certificate in DER.
    """

    def __init__(self, encoded: bytes) -> None:
        self.encoded = encoded
        signed, self.signature_algorithm, _ = der.read(encoded).children()
        first, *rest = fields = signed.children()
        self.version = 1
        if first.tag == _VERSION_TAG:
            self.version, fields = first.first().integer() + 1, rest
        serial, _, self.issuer, validity, self.subject, self.key_info, *optional = fields
        self.serial_number = serial.integer()
        self.not_valid_before_utc, self.not_valid_after_utc = map(_read_time, validity.children())
        self.extensions = [
            _read_extension(extension)
            for field in optional
            if field.tag == _EXTENSIONS_TAG
            for extension in field.first().children()
        ]

    @staticmethod
    def from_openssl(certificate: crypto.X509) -> Certificate:
        """Read a certificate of pyOpenSSL."""
        encoded = crypto.dump_certificate(crypto.FILETYPE_ASN1, certificate)
        return _read_cached(encoded) if len(encoded) <= _CACHED_BYTES_MAX else Certificate(encoded)

    def to_openssl(self) -> crypto.X509:
        """Convert the certificate for pyOpenSSL."""
        try:
            return crypto.load_certificate(crypto.FILETYPE_ASN1, self.encoded)
        except crypto.Error as error:
            raise ValueError(f"OpenSSL cannot parse it: {error}") from error

    def to_cryptography(self) -> x509.Certificate:
        """Convert the certificate for ``cryptography``.  Call it within `ignore_parser_warnings`."""
        try:
            return x509.load_der_x509_certificate(self.encoded)
        except x509.InvalidVersion as error:
            raise ValueError(str(error)) from error

    @property
    def is_self_issued(self) -> bool:
        """Whether the issuer has the subject's name, as in a root CA."""
        return self.issuer == self.subject

    def public_key(self) -> PublicKeyTypes:
        """Return the subject's key; raise ``UnsupportedAlgorithm`` if its type is unknown."""
        return load_der_public_key(self.key_info.encoded)

    def extension(self, oid: x509.ObjectIdentifier) -> der.Element | None:
        """Return the value of an extension, if the certificate has it."""
        dotted = oid.dotted_string
        values = [extension.value for extension in self.extensions if extension.oid == dotted]
        if len(values) > 1:
            raise ValueError(f"duplicate extension {dotted}")
        return der.read(values[0]) if values else None

    def extension_items(self, oid: x509.ObjectIdentifier) -> list[der.Element]:
        """Return the members of an extension that is a sequence; none if the certificate lacks it."""
        value = self.extension(oid)
        return [] if value is None else value.children()


_read_cached = lru_cache(maxsize=128)(Certificate)
"""The same few certificates recur in most handshakes."""


def _read_extension(extension: der.Element) -> Extension:
    oid, *critical, value = extension.children()
    if value.tag != der.OCTET_STRING:  # OpenSSL would join the pieces of a constructed string
        raise ValueError("an extension is not encoded in DER")
    return Extension(oid.oid(), any(flag.integer() for flag in critical), value.content)


def _read_time(time: der.Element) -> datetime:
    text = time.content.decode("ascii")
    if time.tag == der.UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    if not text.endswith("Z") or not text[:-1].isdigit():
        raise ValueError("a validity time is not in whole seconds of UTC")
    return datetime.fromisoformat(f"{text[:8]}T{text[8:]}")


def name_attributes(name: der.Element) -> list[tuple[str, der.Element]]:
    """Return the type and value of each attribute of a subject or an issuer."""
    pairs = (attribute.children() for group in name.children() for attribute in group.children())
    return [(oid.oid(), value) for oid, value in pairs]


def attribute_text(value: der.Element) -> str:
    """Decode an attribute of a name.  Like Go, this reads a ``T61String`` as Latin-1."""
    return value.content.decode(_CODEC_BY_TAG.get(value.tag, "latin-1"))


def comparable_name(name: der.Element) -> Hashable:
    """Ignore case, spaces and string types, which can differ between the tools that a CA is used with."""
    return tuple((oid, *attribute_text(value).casefold().split()) for oid, value in name_attributes(name))


@contextmanager
def ignore_parser_warnings() -> Iterator[None]:
    """
    Ignore the libraries' warnings about unusual certificates, even if the application made them errors.

    The filter stays afterwards, but matches only calls from this package.  The two ways to confine a filter
    to the block would both harm an application with threads:

    - `warnings.catch_warnings` replaces the filters of all threads, and may restore an outdated list.
    - A filter that runs Python code lets another thread free the list that CPython is searching.
    """
    with _filter_lock:
        # From Python 3.14 on, a `catch_warnings` block can have its own filters, which no public name shows.
        filters = warnings._get_filters() if hasattr(warnings, "_get_filters") else warnings.filters
        # A thread that searches the filters while they change can miss one, so avoid needless changes.
        if _FILTER not in filters[:1]:
            warnings.filterwarnings("ignore", _PARSER_WARNINGS, module=_OUR_MODULES)  # puts it first
        yield
