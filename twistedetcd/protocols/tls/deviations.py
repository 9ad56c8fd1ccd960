"""
Finds deviations: properties for which etcd refuses a chain that is neither forged nor beyond its constraints.

`twistedetcd.protocols.tls.chains` decides whether a deviation causes a warning or a rejection.  These cause a
warning, unless the chain also has a property that only etcd's rules allow:

- Keys: Ed448, curves other than NIST's, compressed points, and RSA above 8,192 bits.
- Signatures: SHA-224, and RSA-PSS with a salt that is not the size of the hash.
- Issuers: an issuer name that differs from the CA's subject in case or string type, and a root with
  ``keyCertSign`` but no ``basicConstraints``.
- Names: the DNS name ``*``, malformed subject alternative names (SANs) and name constraints, and SANs without
  a domain below a CA that has name constraints.
- Critical extensions: ``nsCertType``, ``noCheck``, ``dirName`` constraints, and SANs without any DNS name,
  IP address, email address or URI.
- Encoding: negative serial numbers, ``UniversalString``, OIDs with a number of over 31 bits, malformed
  extensions, and extensions in a version 1 certificate.
"""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import pairwise

from cryptography import x509
from cryptography.x509.oid import ExtensionOID, SignatureAlgorithmOID

from twistedetcd.protocols.tls import der
from twistedetcd.protocols.tls.certificates import describe_certificate
from twistedetcd.protocols.tls.constraints import domain_of, name_constraints
from twistedetcd.protocols.tls.fields import (
    EMAIL_NAME,
    IP_NAME,
    NAME_KINDS,
    URI_NAME,
    Certificate,
    attribute_text,
    ignore_parser_warnings,
    name_attributes,
)

_RSA_KEY, _EC_KEY, _ED25519_KEY = "1.2.840.113549.1.1.1", "1.2.840.10045.2.1", "1.3.101.112"
_NIST_CURVES = {"1.3.132.0.33", "1.2.840.10045.3.1.7", "1.3.132.0.34", "1.3.132.0.35"}  # P-224 to P-521
_RSA_BITS_MAX, _RSA_EXPONENT_BITS_MAX = 8192, 31  # Go's limits
_OID_NUMBER_MAX = 2**31 - 1  # Go's limit, except for policies; an OID made of a UUID exceeds it
_UNCOMPRESSED_POINT = b"\x00\x04"
_SIGNATURES = {
    SignatureAlgorithmOID.ED25519.dotted_string,
    *(
        getattr(SignatureAlgorithmOID, f"{key}_WITH_SHA{bits}").dotted_string
        for key in ("RSA", "ECDSA")
        for bits in (256, 384, 512)
    ),
}
_BYTES_BY_SHA2_HASH = {f"2.16.840.1.101.3.4.2.{arc}": size for arc, size in ((1, 32), (2, 48), (3, 64))}

_TEXT_PATTERN_BY_TAG = {
    der.UTF8_STRING: r"(?s).*",
    der.T61_STRING: r"(?s).*",
    der.PRINTABLE_STRING: r"[A-Za-z0-9 '()+,./:=?*&-]*",
    der.IA5_STRING: r"[\x00-\x7f]*",
    der.NUMERIC_STRING: r"[0-9 ]*",
    der.BMP_STRING: r"[^\ufdd0-\ufdef\ufffe-\U0010ffff]*",
}
_DOMAIN_PATTERN = re.compile(rb"([!-,/-~-]+(\.[!-,/-~-]+)*)?")  # labels of visible characters, none empty
_MAILBOX_PATTERN = re.compile(rb"[\w!#$%&'*+/=?^`{|}~-]+(\.[\w!#$%&'*+/=?^`{|}~-]+)*@[^@]+")
_URI_PATTERN = re.compile(
    rb"""(?x) (?!.*%(?![0-9A-Fa-f]{2})) (?:
        [A-Za-z][A-Za-z0-9+.-]*:
        (?: // (?:[\w.:~-]*@)? (?:[\w.*~-]*|\[[0-9A-Fa-f:.]+\]) (?::\d*)? (?=[/?#]|\Z) | (?!//) ) [ -~]*
        | (?!//) [ -9;-~]*  # a relative reference
    )"""
)

_NEVER_CRITICAL = {
    ExtensionOID.AUTHORITY_KEY_IDENTIFIER.dotted_string: der.SEQUENCE,
    ExtensionOID.SUBJECT_KEY_IDENTIFIER.dotted_string: der.OCTET_STRING,
    ExtensionOID.AUTHORITY_INFORMATION_ACCESS.dotted_string: der.SEQUENCE,
}
_TAG_BY_KNOWN_EXTENSION = {
    **_NEVER_CRITICAL,
    ExtensionOID.KEY_USAGE.dotted_string: der.BIT_STRING,
    ExtensionOID.INHIBIT_ANY_POLICY.dotted_string: der.INTEGER,
    ExtensionOID.BASIC_CONSTRAINTS.dotted_string: der.SEQUENCE,
    ExtensionOID.SUBJECT_ALTERNATIVE_NAME.dotted_string: der.SEQUENCE,
    ExtensionOID.NAME_CONSTRAINTS.dotted_string: der.SEQUENCE,
    ExtensionOID.CRL_DISTRIBUTION_POINTS.dotted_string: der.SEQUENCE,
    ExtensionOID.EXTENDED_KEY_USAGE.dotted_string: der.SEQUENCE,
    ExtensionOID.CERTIFICATE_POLICIES.dotted_string: der.SEQUENCE,
    ExtensionOID.POLICY_CONSTRAINTS.dotted_string: der.SEQUENCE,
    ExtensionOID.POLICY_MAPPINGS.dotted_string: der.SEQUENCE,
}
_FIRST_CHOICE_TAG = der.CONTEXT | der.CONSTRUCTED


@lru_cache(maxsize=32)  # this takes longer than the rest of a handshake's checks
def find_chain_deviation(chain: tuple[Certificate, ...]) -> str:
    """Describe the first deviation of a verified chain, which ends with its trusted certificate, if any."""
    checks = [
        (certificate, check(certificate))
        for certificate in chain
        for check in (_syntax_deviations, _usage_deviations)
    ]
    checks += [(issued, _issuance_deviations(issued, ca)) for issued, ca in pairwise(chain)]
    checks += [
        (certificate, _unmatchable_names(certificate, chain[depth + 1 :]))
        for depth, certificate in enumerate(chain)
    ]
    return next(filter(None, (_describe_first(*check) for check in checks)), "")


def find_syntax_deviation(certificate: Certificate) -> str:
    """Describe why Go cannot parse a certificate, if so.  It parses even those that no chain needs."""
    return _describe_first(certificate, _syntax_deviations(certificate))


def has_strict_extensions(certificate: Certificate) -> bool:
    """Return whether ``cryptography`` can read all extensions, as earlier releases did to match a host."""
    try:
        with ignore_parser_warnings():
            list(certificate.to_cryptography().extensions)
    except ValueError, TypeError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return False
    return True


def _describe_first(certificate: Certificate, deviations: Iterator[str]) -> str:
    try:
        found = next(deviations, "")
    except ValueError as error:
        found = f"a malformed field: {error}"
    return found and f"the certificate of {describe_certificate(certificate)} has {found}"


def _syntax_deviations(certificate: Certificate) -> Iterator[str]:
    if not der.read(certificate.encoded).is_canonical():
        yield "an encoding other than DER"
    if certificate.version not in ((3,) if certificate.extensions else (1, 2, 3)):
        yield "the wrong X.509 version"
    if certificate.serial_number < 0:
        yield "a negative serial number"
    for _, value in (*name_attributes(certificate.subject), *name_attributes(certificate.issuer)):
        pattern = _TEXT_PATTERN_BY_TAG.get(value.tag)
        if pattern is None or not re.fullmatch(pattern, attribute_text(value)):
            yield "a subject or an issuer with an unsuitable string type"
    yield from _key_syntax_deviations(certificate)
    yield from _extension_syntax_deviations(certificate)
    if any(int(number) > _OID_NUMBER_MAX for oid in _limited_oids(certificate) for number in oid.split(".")):
        yield "an object identifier with a number of over 31 bits"
    if not all(map(_is_valid_name, certificate.extension_items(ExtensionOID.SUBJECT_ALTERNATIVE_NAME))):
        yield "a malformed subject alternative name"
    if certificate.extension(ExtensionOID.NAME_CONSTRAINTS):
        subtrees = name_constraints(certificate)
        if not subtrees or not all(map(_is_valid_subtree, subtrees)):
            yield "malformed name constraints"


def _limited_oids(certificate: Certificate) -> Iterator[str]:
    yield from (extension.oid for extension in certificate.extensions)
    yield from (oid for name in (certificate.subject, certificate.issuer) for oid, _ in name_attributes(name))
    yield from (usage.oid() for usage in certificate.extension_items(ExtensionOID.EXTENDED_KEY_USAGE))
    for access in certificate.extension_items(ExtensionOID.AUTHORITY_INFORMATION_ACCESS):
        yield access.first().oid()


def _key_syntax_deviations(certificate: Certificate) -> Iterator[str]:
    algorithm, key = certificate.key_info.children()
    kind, *parameters = algorithm.children()
    if kind.oid() == _EC_KEY:
        [curve] = parameters
        if curve.oid() not in _NIST_CURVES or not key.content.startswith(_UNCOMPRESSED_POINT):
            yield "an elliptic curve key that is compressed or not on a NIST curve"
    elif kind.oid() == _RSA_KEY:
        modulus, exponent = (number.integer() for number in der.read(key.content, 1).children())
        if [parameter.encoded for parameter in parameters] != [b"\x05\x00"] or min(modulus, exponent) <= 0:
            yield "a malformed RSA key"
        if modulus.bit_length() > _RSA_BITS_MAX or exponent.bit_length() > _RSA_EXPONENT_BITS_MAX:
            yield "an RSA key with too large a modulus or exponent"


def _extension_syntax_deviations(certificate: Certificate) -> Iterator[str]:
    if len({extension.oid for extension in certificate.extensions}) < len(certificate.extensions):
        yield "a duplicate extension"
    for oid, is_critical, encoded in certificate.extensions:
        if tag := _TAG_BY_KNOWN_EXTENSION.get(oid):
            value = der.read(encoded)
            if value.tag != tag or not value.is_canonical() or (is_critical and oid in _NEVER_CRITICAL):
                yield f"a malformed extension {oid}"
    policies = [
        policy.first().oid() for policy in certificate.extension_items(ExtensionOID.CERTIFICATE_POLICIES)
    ]
    if len(set(policies)) < len(policies):
        yield "a duplicate policy"
    for listing in (ExtensionOID.AUTHORITY_INFORMATION_ACCESS, ExtensionOID.POLICY_MAPPINGS):
        if any(item.first().tag != der.OBJECT_IDENTIFIER for item in certificate.extension_items(listing)):
            yield f"a malformed extension {listing.dotted_string}"
    for point in certificate.extension_items(ExtensionOID.CRL_DISTRIBUTION_POINTS):
        if any(
            field.first().tag != field.tag for field in point.children() if field.tag == _FIRST_CHOICE_TAG
        ):
            yield "a CRL distribution point with a relative name"


def _is_valid_name(name: der.Element) -> bool:
    if name.tag == IP_NAME:
        return len(name.content) in (4, 16)
    if name.tag == URI_NAME:
        return bool(_URI_PATTERN.fullmatch(name.content) and _DOMAIN_PATTERN.fullmatch(domain_of(name)))
    return name.tag not in NAME_KINDS or name.content.isascii()


def _is_valid_subtree(subtree: der.Element) -> bool:
    tag, content, _ = subtree
    if tag == IP_NAME:
        mask = "".join(f"{byte:08b}" for byte in content[len(content) // 2 :])
        return len(content) in (8, 32) and "01" not in mask
    if tag == EMAIL_NAME and b"@" in content:
        return _is_matchable(subtree)
    if tag == URI_NAME and _looks_like_ip(content):
        return False
    return tag not in NAME_KINDS or bool(_DOMAIN_PATTERN.fullmatch(content.removeprefix(b".")))


def _looks_like_ip(host: bytes) -> bool:
    return b":" in host or host.replace(b".", b"").isdigit()


def _usage_deviations(certificate: Certificate) -> Iterator[str]:
    if certificate.key_info.first().first().oid() not in (_RSA_KEY, _EC_KEY, _ED25519_KEY):
        yield "a key type other than RSA, ECDSA and Ed25519"
    critical = {extension.oid for extension in certificate.extensions if extension.is_critical}
    for oid in sorted(critical - _TAG_BY_KNOWN_EXTENSION.keys()):
        yield f"the unsupported critical extension {oid}"
    if ExtensionOID.SUBJECT_ALTERNATIVE_NAME.dotted_string in critical and NAME_KINDS.isdisjoint(
        name.tag for name in certificate.extension_items(ExtensionOID.SUBJECT_ALTERNATIVE_NAME)
    ):
        yield "critical subject alternative names of unsupported kinds only"
    if ExtensionOID.NAME_CONSTRAINTS.dotted_string in critical and not NAME_KINDS.issuperset(
        subtree.tag for subtree in name_constraints(certificate)
    ):
        yield "a critical name constraint of an unsupported kind"


def _issuance_deviations(issued: Certificate, ca: Certificate) -> Iterator[str]:
    if issued.issuer != ca.subject:  # OpenSSL ignores case, spaces and string types
        yield "an issuer that is not encoded exactly like its CA's subject"
    if ca.version == 3 and ca.extension(ExtensionOID.BASIC_CONSTRAINTS) is None:
        yield "a CA without basicConstraints"
    if not _is_supported_signature(issued.signature_algorithm):
        yield "an unsupported signature algorithm"


def _is_supported_signature(algorithm: der.Element) -> bool:
    if (oid := algorithm.first().oid()) != SignatureAlgorithmOID.RSASSA_PSS.dotted_string:
        return oid in _SIGNATURES
    # Go requires one SHA-2 hash for the message and the mask, and a salt of that hash's size.
    _, parameters = algorithm.children()
    match [field.first() for field in parameters.children()]:
        case [digest, mask, salt]:
            _, mask_digest = mask.children()
            sizes = {_BYTES_BY_SHA2_HASH.get(algorithm.first().oid()) for algorithm in (digest, mask_digest)}
            return sizes == {salt.integer()}
    return False


def _unmatchable_names(certificate: Certificate, cas: Sequence[Certificate]) -> Iterator[str]:
    """Below any name constraint, Go needs a domain in every name, even of a kind that is unconstrained."""
    if any(map(name_constraints, cas)):
        for name in certificate.extension_items(ExtensionOID.SUBJECT_ALTERNATIVE_NAME):
            if name.tag in NAME_KINDS - {IP_NAME} and not _is_matchable(name):
                yield "a subject alternative name that cannot be compared with name constraints"


def _is_matchable(name: der.Element) -> bool:
    domain = domain_of(name)
    if name.tag == URI_NAME and (not domain or _looks_like_ip(domain)):
        return False
    if name.tag == EMAIL_NAME and not _MAILBOX_PATTERN.fullmatch(name.content):
        return False
    return bool(_DOMAIN_PATTERN.fullmatch(domain))
