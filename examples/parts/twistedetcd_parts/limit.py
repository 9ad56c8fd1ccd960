"""``--applier value-limit:bytes=N``: an applier that rejects values longer than N bytes."""

from typing import Any, ClassVar

from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.apply.txn import requests_in
from twistedetcd.errors import Code, EtcdError
from twistedetcd.interfaces import IApplier, IApplierFactory, PluginOption
from twistedetcd.pb.rpc_pb2 import PutRequest

BYTES = 64 * 1024


class ValueTooLongError(EtcdError):
    """A value is longer than `ValueLimit` allows."""

    code = Code.INVALID_ARGUMENT
    message = "twistedetcd-parts: the value is too long"


@implementer(IApplier)
class ValueLimit:
    """
    An applier that rejects any put or transaction containing an oversized value.

    Args:
        following: The next applier in the chain.
        bytes_max: The maximum size of a value.
    """

    def __init__(self, following: IApplier, bytes_max: int) -> None:
        self._apply = following.apply
        self._bytes_max = bytes_max

    def apply(self, request: Any, context: Any) -> Any:
        for operation in requests_in(request.kind, request.message):
            if isinstance(operation, PutRequest) and len(operation.value) > self._bytes_max:
                raise ValueTooLongError
        return self._apply(request, context)


def _bytes(text: str) -> int:
    if not text.isdecimal():
        raise ValueError(f"{text!r} is not a number of bytes")
    return int(text)


@implementer(IPlugin, IApplierFactory)
class ValueLimitFactory:
    """The plugin that provides ``--applier value-limit``."""

    name = "value-limit"
    help = "Rejects values that exceed a size limit."
    options: ClassVar[dict[str, PluginOption]] = {
        "bytes": PluginOption(_bytes, "maximum size of a value in bytes")
    }
    changes_results = True

    def link(self, following: IApplier, **options: Any) -> ValueLimit:
        return ValueLimit(following, options.get("bytes", BYTES))
