"""HTTP/2 (RFC 9113) and HPACK (RFC 7541) for servers and clients, without I/O."""

from twistedetcd.protocols.http2.server import ServerConnection

__all__ = ["ServerConnection"]
