"""A temporary self-signed certificate for the TLS benchmarks."""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


class Certificate(NamedTuple):
    """The paths of a certificate and of its key."""

    cert_file: str
    key_file: str

    def client_context(self) -> ssl.SSLContext:
        """Return a client TLS context that trusts only this certificate, and presents it if asked."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.cert_file)
        context.load_cert_chain(*self)
        context.set_alpn_protocols(["h2"])
        return context


def make_certificate(directory: Path, addresses: Sequence[str] = ("127.0.0.1",)) -> Certificate:
    """Write a self-signed certificate for these IP addresses, and its private key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "twistedetcd bench")])
    alternative_names = [x509.IPAddress(ip_address(address)) for address in addresses]
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=7))
        .add_extension(x509.SubjectAlternativeName(alternative_names), critical=False)
        .sign(key, SHA256())
    )
    paths = Certificate(str(directory / "server.crt"), str(directory / "server.key"))
    Path(paths.cert_file).write_bytes(certificate.public_bytes(Encoding.PEM))
    Path(paths.key_file).write_bytes(
        key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    )
    return paths
