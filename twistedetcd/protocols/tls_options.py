"""TLS settings.  They are outside `twistedetcd.protocols.tls`, because importing that loads OpenSSL."""

from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class TLSOptions:
    """
    TLS settings for incoming and outgoing connections.  Paths name PEM files, or are empty.

    Attributes:
        cert_file: The server certificate; also the client certificate if ``client_cert_file`` is empty.
        key_file: The private key for ``cert_file``.
        client_cert_file: The certificate for outgoing connections.
        client_key_file: The private key for ``client_cert_file``.
        trusted_ca_file: The CAs that verify the peer's certificate; the system's roots if empty.
        client_cert_auth: Require a client certificate.  Setting ``trusted_ca_file`` implies this.
        allowed_cns: If set, the peer's certificate must have one of these common names.
        allowed_hostnames: If set, the peer's certificate must match one of these hosts.
        crl_file: Revocation lists for client certificates, as PEM or DER; see also `ClientTLS`.
        min_version: The oldest of `TLS_VERSIONS_BY_NAME` to allow; empty for TLS1.2.
        max_version: The newest version to allow; empty for no limit.
        cipher_suites: OpenSSL names of the allowed TLS 1.2 cipher suites; empty for its defaults.
        skip_verify: Accept any server certificate.
        protocols: The ALPN protocols, in order of preference.
    """

    cert_file: str = ""
    key_file: str = ""
    client_cert_file: str = ""
    client_key_file: str = ""
    trusted_ca_file: str = ""
    client_cert_auth: bool = False
    allowed_cns: tuple[str, ...] = ()
    allowed_hostnames: tuple[str, ...] = ()
    crl_file: str = ""
    min_version: str = "TLS1.2"
    max_version: str = ""
    cipher_suites: tuple[str, ...] = ()
    skip_verify: bool = False
    protocols: tuple[bytes, ...] = ()

    def __post_init__(self) -> None:
        # Every connection reads these again, which would find a generator exhausted.
        for name in ("allowed_cns", "allowed_hostnames", "cipher_suites", "protocols"):
            if not isinstance(value := getattr(self, name), str | None):
                object.__setattr__(self, name, tuple(value))

    def with_absolute_paths(self) -> TLSOptions:
        """Return options that name the same files after a change of the working directory."""
        paths = {name: path for name, path in asdict(self).items() if name.endswith("_file") and path}
        absolute: dict[str, Any] = {name: str(Path(path).absolute()) for name, path in paths.items()}
        return replace(self, **absolute)
