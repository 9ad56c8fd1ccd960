"""
The guard that enforces each gRPC method's row in `twistedetcd.pb.rpcs`.

`twistedetcd.api.methods.methods` passes each handler through `guard`.  gRPC, the JSON gateway and the
in-process client share the resulting table.
"""

from twistedetcd.api.calls import check_call_metadata, fail_with_etcd_error, reject_on_learner
from twistedetcd.api.security.access import Access, CallAuthorizer
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpcs import RPCS, AccessPolicy, ServedBy
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer


def guard(member: EtcdServer, access: Access, path: str, handler: Method) -> Method:
    """Wrap the handler of a method in the learner check and the method's access policy."""
    rpc = RPCS[path]
    admit = {AccessPolicy.USER: access.require_user, AccessPolicy.ROOT: access.require_root}.get(rpc.access)
    if admit is not None:
        handler = _wrap_in_access_check(member, admit, handler)
    return handler if rpc.served_by is ServedBy.ANY_MEMBER else reject_on_learner(member, handler)


def _wrap_in_access_check(member: EtcdServer, admit: CallAuthorizer, handler: Method) -> Method:
    handle = handler.unary
    assert handle is not None, "a stream must check each request message"

    def unary(call: ServerCall, raw: bytes) -> None:
        try:
            if call.request.terms is not None:
                check_call_metadata(member, call.request.terms)  # etcd checks the metadata before the caller
        except EtcdError as error:
            fail_with_etcd_error(call, error)
        else:
            admit(call, lambda: handle(call, raw))

    return Method(unary=unary)
