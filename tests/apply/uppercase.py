"""An applier plugin that rewrites puts.  It imports only what release 0.5.0 has, so that both can run it."""

from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.apply.txn import requests_in
from twistedetcd.interfaces import IApplier, IApplierFactory
from twistedetcd.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest


@implementer(IApplier)
class Uppercase:
    def __init__(self, following):
        self.following = following

    def apply(self, request, context):
        for operation in requests_in(request.kind, request.message):
            if isinstance(operation, PutRequest) and operation.value.startswith(b"quiet"):
                operation.value = operation.value.upper()
        return self.following.apply(request, context)


@implementer(IPlugin, IApplierFactory)
class UppercaseFactory:
    name, help, changes_results = "uppercase", "Changes values to upper case.", True
    link = Uppercase

    def __init__(self):
        self.options = {}


factory = UppercaseFactory()


def quiet_txn(key: bytes, is_large: bool = False) -> TxnRequest:
    """Return a transaction of plain puts that ends with ``key``.  A large one is applied in slices."""

    def put(name: bytes) -> RequestOp:
        return RequestOp(request_put=PutRequest(key=name, value=b"quiet"))

    nested = [
        RequestOp(request_txn=TxnRequest(success=[put(b"filler/%d/%d" % (i, j)) for j in range(50)]))
        for i in range(40 if is_large else 0)
    ]
    return TxnRequest(success=[*nested, put(key)])
