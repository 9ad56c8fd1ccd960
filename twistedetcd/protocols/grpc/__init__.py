"""gRPC calls on an HTTP/2 connection, without I/O."""

from typing import TYPE_CHECKING

from twistedetcd.util.lazy_exports import export_lazily

if TYPE_CHECKING:
    from twistedetcd.protocols.grpc.server import (
        MESSAGE_BYTES_MAX,
        PARTIAL_BODY_BYTES_MAX,
        POSTPONED_READS_MAX,
        SENT_MESSAGE_BYTES_MAX,
        Call,
        Code,
        Connection,
        Method,
        Receiver,
        Refusal,
        Request,
    )

__all__ = [
    "MESSAGE_BYTES_MAX",
    "PARTIAL_BODY_BYTES_MAX",
    "POSTPONED_READS_MAX",
    "SENT_MESSAGE_BYTES_MAX",
    "Call",
    "Code",
    "Connection",
    "Method",
    "Receiver",
    "Refusal",
    "Request",
]
export_lazily(__name__, "server")  # a client needs none of it
