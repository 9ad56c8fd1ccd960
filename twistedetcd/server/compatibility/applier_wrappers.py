"""The appliers that surround a plugin's own in the chain."""

from collections.abc import Callable
from typing import Any

from zope.interface import implementer

from twistedetcd.apply.chain import ApplierWrapper
from twistedetcd.apply.request import TXN, PlainPut, Request, decode
from twistedetcd.apply.txn import Transaction, copies_plain_puts, ensure_unpacked_txn
from twistedetcd.errors import BackendError, EtcdError, MemberError
from twistedetcd.interfaces import IApplier, Work
from twistedetcd.raft.types import Entry
from twistedetcd.util.logger import Logger


@implementer(IApplier)
class PluginApplier:
    """Wraps a plugin's applier: passes requests as protobuf messages, and names the plugin on failure."""

    _log = Logger()

    def __init__(self, name: str, plugin: IApplier, rewrites_txn_puts: bool) -> None:
        self._copies_plain_puts = not rewrites_txn_puts
        self._name = name
        self._plugin = plugin

    def apply(self, request: Request, context: Entry) -> Any:
        message = request.message
        if isinstance(message, Transaction):
            request = request._replace(message=decode(context.data).message)
        elif isinstance(message, PlainPut):
            request = request._replace(message=message.message())
        try:
            result = self._call_plugin(self._plugin.apply, request, context)
        except EtcdError, BackendError, MemberError:
            raise
        except Exception as error:
            raise self._wrap_plugin_exception(request, context, error) from error
        return (
            result if isinstance(result, bytes) else self._finish_incremental_apply(result, request, context)
        )

    def _finish_incremental_apply(self, work: Work[bytes], request: Request, entry: Entry) -> Work[bytes]:
        try:
            slices = iter(work)
            while True:
                yield self._call_plugin(next, slices)
        except StopIteration as end:
            response: bytes = end.value
            return response
        except GeneratorExit:
            work.close()
            raise
        except EtcdError, BackendError, MemberError:
            raise
        except Exception as error:
            raise self._wrap_plugin_exception(request, entry, error) from error

    def _call_plugin(self, function: Callable[..., Any], *arguments: Any) -> Any:
        # Set for one slice at a time, because other members of this process run between the slices.
        token = copies_plain_puts.set(self._copies_plain_puts)
        try:
            return function(*arguments)
        finally:
            copies_plain_puts.reset(token)

    def _wrap_plugin_exception(self, request: Request, entry: Entry, error: Exception) -> MemberError:
        self._log.failure("exception in applier plugin {plugin}", plugin=self._name)
        return MemberError(
            f"applier plugin {self._name!r} failed on log entry {entry.index} ({request.kind}): {error!r}; "
            "fix the plugin and restart the member, which applies the entry again"
        )


@implementer(IApplier)
class RejectionMonitor:
    """Runs a plugin, and calls ``report`` if it rejects a request that the rest of the chain did not."""

    def __init__(
        self, plugin: ApplierWrapper, report: Callable[[Entry], None], next_applier: IApplier
    ) -> None:
        self._report = report
        self._was_rejected_downstream = False  # One flag is enough: entries are applied one at a time.
        downstream = _RejectionObserver(next_applier, self._on_downstream_rejection)
        self._plugin = _RejectionObserver(plugin(downstream), self._on_rejection)

    def apply(self, request: Request, context: Entry) -> bytes | Work[bytes]:
        self._was_rejected_downstream = False
        return self._plugin.apply(request, context)

    def _on_downstream_rejection(self, entry: Entry) -> None:
        self._was_rejected_downstream = True

    def _on_rejection(self, entry: Entry) -> None:
        if not self._was_rejected_downstream:
            self._report(entry)


@implementer(IApplier)
class _RejectionObserver:
    """Calls ``notify`` when the next applier rejects a request, at once or in a later slice."""

    def __init__(self, next_applier: IApplier, notify: Callable[[Entry], None]) -> None:
        self._next_applier = next_applier
        self._notify = notify

    def apply(self, request: Request, context: Entry) -> bytes | Work[bytes]:
        try:
            result = self._next_applier.apply(request, context)
        except EtcdError:
            self._notify(context)
            raise
        return result if isinstance(result, bytes) else self._finish(result, context)

    def _finish(self, work: Work[bytes], entry: Entry) -> Work[bytes]:
        try:
            return (yield from work)
        except EtcdError:
            self._notify(entry)
            raise


@implementer(IApplier)
class EagerUnpacker:
    """
    Unpacks a transaction of any size at once, as the store did before 0.6.0.

    A plugin may change a request after passing it on, for example to undo its own rewrite or to redact
    what it logs.  A store that unpacks in slices would apply that change to the later operations, and so
    differ from the members of an earlier release and from those without the plugin.
    """

    def __init__(self, next_applier: IApplier) -> None:
        self._next_applier = next_applier

    def apply(self, request: Request, context: Entry) -> bytes | Work[bytes]:
        if request.kind == TXN:
            request = request._replace(message=ensure_unpacked_txn(request.message))
        return self._next_applier.apply(request, context)
