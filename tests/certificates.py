"""Test CAs, and the certificates and CRLs that they write to files."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

BOTH = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
CLIENT_ONLY = BOTH[:1]
SERVER_ONLY = BOTH[1:]
SIGNS_CERTIFICATES_AND_CRLS = x509.KeyUsage(*[False] * 5, True, True, False, False)


class Authority:
    """
    A certificate authority.

    Args:
        directory: Holds its files and those that it issues; created if missing.
        name: Its common name, which must be unique within the directory.
        parent: The CA that signs this one, whose certificate is then appended to those that it issues.
        has_key_ids: Whether its certificate and those that it issues have key identifiers.
            Since Python 3.13, a default ``ssl`` context rejects a chain without them.
    """

    def __init__(
        self,
        directory: str | Path,
        name: str = "authority",
        parent: Authority | None = None,
        has_key_ids: bool = True,
    ) -> None:
        self.directory = Path(directory).absolute()
        self.directory.mkdir(parents=True, exist_ok=True)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(name)
        self._revoked: list[int] = []
        self._is_root = parent is None
        self._has_key_ids = has_key_ids
        signer = parent or self
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder(signer._name, self._name, self._key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=3650))
            .not_valid_after(now + timedelta(days=3650))
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(SIGNS_CERTIFICATES_AND_CRLS, critical=True)
        )
        if has_key_ids:
            key_id = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key())
            builder = builder.add_extension(key_id, False)
        self.certificate = signer._sign(builder)
        self.ca_file = str(self.directory / f"{name}.pem")
        Path(self.ca_file).write_bytes(self.certificate.public_bytes(Encoding.PEM))

    def issue(
        self,
        name: str,
        hosts: Sequence[str] = (),
        days: float = 30,
        cn: str | None = None,
        usages: Sequence[x509.ObjectIdentifier] = BOTH,
        begins_in_days: float = -1000,
    ) -> tuple[str, str]:
        """
        Issue a certificate, replacing any of the same name.

        Args:
            name: The base name of its files.
            hosts: Its subject alternative names: DNS names and IP addresses.
            days: The days until it expires; negative for an expired one.
            cn: Its common name, by default ``name``.
            usages: Its extended key usages; unrestricted if empty.
            begins_in_days: The days until it becomes valid.

        Returns:
            The paths of the certificate and of its key.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder(self._name, _name(name if cn is None else cn), key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + timedelta(days=begins_in_days))
            .not_valid_after(now + timedelta(days=days))
        )
        if hosts:
            builder = builder.add_extension(x509.SubjectAlternativeName(list(map(_host, hosts))), False)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), False)
        certificate = self._sign(builder)
        cert_file, key_file = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        chain = [certificate] if self._is_root else [certificate, self.certificate]
        cert_file.write_bytes(b"".join(one.public_bytes(Encoding.PEM) for one in chain))
        key_file.write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        )
        return str(cert_file), str(key_file)

    def revoke(self, cert_file: str) -> None:
        """Include a certificate in later CRLs."""
        certificate = x509.load_pem_x509_certificate(Path(cert_file).read_bytes())
        self._revoked.append(certificate.serial_number)

    def crl_file(self, encoding: Encoding = Encoding.PEM) -> str:
        """Write the CRL and return its path, which is always the same."""
        now = datetime.now(UTC)
        builder = x509.CertificateRevocationListBuilder(self._name, now, now + timedelta(days=1))
        for number in self._revoked:
            builder = builder.add_revoked_certificate(
                x509.RevokedCertificateBuilder(number, now - timedelta(days=1)).build()
            )
        path = self.directory / "revoked.crl"
        path.write_bytes(builder.sign(self._key, SHA256()).public_bytes(encoding))
        return str(path)

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        if self._has_key_ids:
            key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
            builder = builder.add_extension(key_id, False)
        return builder.sign(self._key, SHA256())


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else [])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
