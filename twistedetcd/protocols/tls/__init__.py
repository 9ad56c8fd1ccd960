"""TLS contexts, certificate loading and verification for both sides of a connection."""

from twistedetcd.protocols.tls.contexts import (
    VERSIONS,
    ClientTLS,
    ServerTLS,
    TLSFileError,
    TLSOptions,
    refusal,
)

__all__ = ["VERSIONS", "ClientTLS", "ServerTLS", "TLSFileError", "TLSOptions", "refusal"]
