"""Encodes certificates byte by byte, because libraries refuse to make the unusual ones."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from ssl import DER_cert_to_PEM_cert
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

UTF8, NUMERIC, PRINTABLE, T61, IA5, UNIVERSAL, BMP = 12, 18, 19, 20, 22, 28, 30
CN, COUNTRY, ORGANIZATION, UNIT = "2.5.4.3", "2.5.4.6", "2.5.4.10", "2.5.4.11"
NULL, TRUE = b"\x05\x00", b"\x01\x01\xff"
# The last arcs of the identifiers of each hash: with RSA, with ECDSA, and by itself.
HASH_ARCS = {
    "MD5": (4, None, None),
    "SHA1": (5, "1", None),
    "SHA224": (14, "3.1", 4),
    "SHA256": (11, "3.2", 1),
    "SHA384": (12, "3.3", 2),
    "SHA512": (13, "3.4", 3),
}


def element(tag, *parts):
    content = b"".join(parts)
    size = len(content)
    length = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes([tag, size] if size < 0x80 else [tag, 0x80 | len(length), *length]) + content


def sequence(*parts):
    return element(0x30, *parts)


def integer(value, tag=2):
    return element(tag, value.to_bytes(value.bit_length() // 8 + 1, signed=True))


@cache
def oid(dotted):
    return x509.ExtendedKeyUsage([x509.ObjectIdentifier(dotted)]).public_bytes()[2:]


def extension(dotted, value, critical=False):
    return sequence(oid(dotted), TRUE * critical, element(4, value))


def name(*attributes):
    return sequence(*(element(0x31, sequence(oid(kind), element(*value))) for kind, *value in attributes))


@dataclass(frozen=True)
class Template:
    """
    A certificate to build.

    Attributes:
        common_name: Its string type and bytes.
        issuer: The label of the issuer's template in the same `Case`.
        owner: Templates with the same owner and key type share a key.
        extensions: The encoded extensions by any label; an empty one is left out.
        issuer_common_name: Replaces the issuer's own spelling of its name.
        signer: Replaces the issuer as the owner of the signing key, which forges the certificate.
        key_info: Replaces the encoded public key.
    """

    common_name: tuple[int, bytes]
    issuer: str
    owner: str
    extensions: Mapping[str, bytes] = field(default_factory=dict)
    attributes: tuple[tuple[str, int, bytes], ...] = ()
    version: int = 3
    serial: int = 7
    validity: tuple[str, str] = ("000101000000Z", "99991231235959Z")
    key_type: str = "SECP256R1"
    hash: str = "SHA256"
    pss_salt_bytes: int = 0
    issuer_common_name: tuple[int, bytes] | None = None
    signer: str = ""
    key_info: bytes = b""
    unique_id: bytes = b""

    def changed(self, **changes):
        """Return a copy with other fields; a keyword that names no field labels an extension."""
        fields = {key: changes.pop(key) for key in list(changes) if hasattr(self, key)}
        changed = replace(self, **fields)
        return replace(changed, extensions={**changed.extensions, **changes})


class Files(NamedTuple):
    cert_file: str
    key_file: str
    ca_file: str


@dataclass(frozen=True)
class Case:
    """Templates by label, and the labels of those that the peer presents and that the verifier trusts."""

    templates: Mapping[str, Template]
    presented: str = "leaf middle"
    trusted: str = "root"

    def changed(self, label, like="", **changes):
        """Return a copy in which one template is changed, or is added as a variant of ``like``."""
        template = self.templates[like or label].changed(**changes)
        return replace(self, templates={**self.templates, label: template})

    def arranged(self, presented, trusted="root"):
        return replace(self, presented=presented, trusted=trusted)

    def write(self, directory, unit="unit"):
        """Write the files.  All names include ``unit``, so that the CAs of many cases can share a file."""
        directory = Path(directory).absolute()
        directory.mkdir(parents=True, exist_ok=True)
        files = Files(*(str(directory / f"{unit}.{suffix}") for suffix in ("crt", "key", "ca")))
        pem = cache(lambda label: DER_cert_to_PEM_cert(self._encode(self.templates[label], unit)))
        Path(files.cert_file).write_text("".join(map(pem, self.presented.split())))
        Path(files.ca_file).write_text("".join(map(pem, self.trusted.split())))
        first = self.templates[self.presented.split()[0]]
        key = private_key(first.key_type, first.owner)
        Path(files.key_file).write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return files

    def _encode(self, own, unit):
        issuer, prefix = self.templates[own.issuer], (UNIT, UTF8, unit.encode())
        signing_key = private_key(issuer.key_type, own.signer or issuer.owner)
        algorithm, arguments = _signature_scheme(signing_key, own)
        key = private_key(own.key_type, own.owner).public_key()
        extensions = b"".join(own.extensions.values())
        signed = sequence(
            element(0xA0, integer(own.version - 1)) if own.version > 1 else b"",
            integer(own.serial),
            algorithm,
            name(prefix, *issuer.attributes, (CN, *(own.issuer_common_name or issuer.common_name))),
            sequence(*(element(24 if time[:14].isdigit() else 23, time.encode()) for time in own.validity)),
            name(prefix, *own.attributes, (CN, *own.common_name)),
            own.key_info or key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
            own.unique_id,
            extensions and element(0xA3, sequence(extensions)),
        )
        return sequence(signed, algorithm, element(3, b"\0", signing_key.sign(signed, *arguments)))


@cache
def private_key(key_type, owner):
    if key_type.startswith("RSA"):
        return rsa.generate_private_key(65537, int(key_type[3:]))
    if key_type.startswith("Ed"):
        return {"Ed25519": ed25519.Ed25519PrivateKey, "Ed448": ed448.Ed448PrivateKey}[key_type].generate()
    return ec.generate_private_key(getattr(ec, key_type)())


def _signature_scheme(key, template):
    """Return the encoded algorithm, and the arguments of ``key.sign``."""
    digest, (rsa_arc, ecdsa_arc, own_arc) = getattr(hashes, template.hash)(), HASH_ARCS[template.hash]
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return sequence(oid(f"1.2.840.10045.4.{ecdsa_arc}")), [ec.ECDSA(digest)]
    if not isinstance(key, rsa.RSAPrivateKey):
        return sequence(oid("1.3.101.113" if isinstance(key, ed448.Ed448PrivateKey) else "1.3.101.112")), []
    if not (salt := template.pss_salt_bytes):
        return sequence(oid(f"1.2.840.113549.1.1.{rsa_arc}"), NULL), [padding.PKCS1v15(), digest]
    hashed = sequence(oid(f"2.16.840.1.101.3.4.2.{own_arc}"), NULL)
    mask = sequence(oid("1.2.840.113549.1.1.8"), hashed)
    parameters = sequence(element(0xA0, hashed), element(0xA1, mask), element(0xA2, integer(salt)))
    return sequence(oid("1.2.840.113549.1.1.10"), parameters), [
        padding.PSS(padding.MGF1(digest), salt),
        digest,
    ]
