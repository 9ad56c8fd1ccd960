"""Sends the clients of a failed member to other members, while its application keeps the port open."""

from twistedetcd.api.calls import NULL_RECEIVER, fail_with_etcd_error
from twistedetcd.errors import NotServingError
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer


def reject_after_failure(member: EtcdServer, inner: Method) -> Method:
    """
    Wrap an RPC method so that a failed member sends its new callers to another member.

    This must be the outermost wrapper, because clients repeat a write that it rejects.
    """

    def unary(call: ServerCall, raw: bytes) -> None:
        if member.has_failed:
            fail_with_etcd_error(call, NotServingError())
        else:
            inner.unary(call, raw)  # type: ignore[misc]

    def stream(call: ServerCall) -> Receiver:
        if member.has_failed:
            fail_with_etcd_error(call, NotServingError())
            return NULL_RECEIVER
        return inner.stream(call)  # type: ignore[misc]

    return Method(unary=unary) if inner.unary is not None else Method(stream=stream)
