"""
The CAs in the system's certificate directories, found as Go finds them.

OpenSSL reads only the files there that are named after a hash of their subject.  Go reads all of them, so
deployments of etcd add a CA by mounting a file of any name.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

SYSTEM_CA_DIRECTORIES = ("/etc/ssl/certs", "/etc/pki/tls/certs")
_CERTIFICATE_PATTERN = re.compile(rb"-----BEGIN CERTIFICATE-----[\sA-Za-z0-9+/=]+-----END CERTIFICATE-----")


def read_system_ca_directories() -> list[bytes]:
    """
    Return the distinct PEM certificates in the directories of ``SSL_CERT_DIR``, or else in the system's.

    The certificates are not parsed.  Like Go, a caller skips those that are malformed.
    """
    listed = os.environ.get("SSL_CERT_DIR")
    directories = filter(None, listed.split(os.pathsep)) if listed else SYSTEM_CA_DIRECTORIES
    contents = (content for directory in directories for content in _read_files(Path(directory)))
    return list(dict.fromkeys(pem for content in contents for pem in _CERTIFICATE_PATTERN.findall(content)))


def _read_files(directory: Path) -> Iterator[bytes]:
    # Missing directories, dangling links and other users' private files are normal here.
    with suppress(OSError):
        for path in sorted(directory.iterdir()):
            with suppress(OSError):
                if path.is_file():  # reading a FIFO would block
                    yield path.read_bytes()
