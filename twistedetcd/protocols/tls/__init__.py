"""TLS contexts, certificate loading and verification for both sides of a connection."""

from twistedetcd.protocols.tls.contexts import (
    TLS_VERSIONS_BY_NAME,
    ClientTLS,
    ServerTLS,
    TLSFileError,
    TLSOptions,
    describe_tls_failure,
)

__all__ = [
    "TLS_VERSIONS_BY_NAME",
    "ClientTLS",
    "ServerTLS",
    "TLSFileError",
    "TLSOptions",
    "describe_tls_failure",
]
