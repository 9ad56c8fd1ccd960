"""
The CAs in the system's bundle and certificate directories, found as Go finds them.

OpenSSL reads only the files of a directory that are named after a hash of their subject.  Go reads all of
them, so deployments of etcd add a CA by mounting a file of any name.  pyOpenSSL also skips the bundle once
``SSL_CERT_DIR`` is set, whereas in Go each environment variable replaces only its own default.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

SYSTEM_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Where Linux distributions keep their bundle; the first readable one counts."""
SYSTEM_CA_DIRECTORIES = ("/etc/ssl/certs", "/etc/pki/tls/certs")
_CERTIFICATE_PATTERN = re.compile(rb"-----BEGIN CERTIFICATE-----[\sA-Za-z0-9+/=]+-----END CERTIFICATE-----")


def read_system_cas() -> list[bytes]:
    """
    Return the distinct PEM certificates of ``SSL_CERT_FILE`` and ``SSL_CERT_DIR``, or of their defaults.

    The certificates are not parsed.  Like Go, a caller skips those that are malformed.
    """
    listed = os.environ.get("SSL_CERT_DIR")
    directories = filter(None, listed.split(os.pathsep)) if listed else SYSTEM_CA_DIRECTORIES
    contents = [
        _read_bundle(),
        *(content for directory in directories for content in _read_files(Path(directory))),
    ]
    return list(dict.fromkeys(pem for content in contents for pem in _CERTIFICATE_PATTERN.findall(content)))


def _read_bundle() -> bytes:
    named = os.environ.get("SSL_CERT_FILE")
    for path in [named] if named else SYSTEM_CA_BUNDLES:
        with suppress(OSError):
            return Path(path).read_bytes()
    return b""


def _read_files(directory: Path) -> Iterator[bytes]:
    # Missing directories, dangling links and other users' private files are normal here.
    with suppress(OSError):
        for path in sorted(directory.iterdir()):
            with suppress(OSError):
                if path.is_file():  # reading a FIFO would block
                    yield path.read_bytes()
