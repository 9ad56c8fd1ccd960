"""HTTP/2 (RFC 9113) and HPACK (RFC 7541) for servers and clients, without I/O."""

from typing import TYPE_CHECKING

from twistedetcd.util.lazy_exports import export_lazily

if TYPE_CHECKING:
    from twistedetcd.protocols.http2.server import ServerConnection

__all__ = ["ServerConnection"]
export_lazily(__name__, "server")  # a client needs none of it
