"""Loading of applier plugins, both locally configured and agreed by the cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.logger import Logger
from zope.interface import implementer

from twistedetcd.apply.chain import ApplierWrapper
from twistedetcd.apply.request import PlainPut, Request, decode
from twistedetcd.apply.txn import Transaction
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import BackendError, ConfigError, EtcdError, MemberError
from twistedetcd.interfaces import IApplier, Work
from twistedetcd.raft.types import Entry


class ApplierPlugins:
    """
    The applier plugins selected by ``--applier``.

    Attributes:
        required_appliers_spec: The plugins that change results, on which all members must agree.

    Raises:
        ConfigError: A plugin name, option or value is invalid.
    """

    def __init__(self, spec: str) -> None:
        words = spec.split()
        factories = [select_plugin("--applier", word) for word in words]
        self.required_appliers_spec = " ".join(
            word for word, (factory, _) in zip(words, factories, strict=True) if factory.changes_results
        )
        self._local_appliers = [
            _build_applier_wrapper(*one) for one in factories if not one[0].changes_results
        ]

    def applier_wrappers(self, cluster_spec: str) -> Sequence[ApplierWrapper]:
        """
        Return the locally configured appliers, then the cluster-wide ``cluster_spec`` ones, outermost first.

        Raises:
            MemberError: An agreed plugin is not installed.
        """
        try:
            return [
                *self._local_appliers,
                *(_build_applier_wrapper(*select_plugin("--applier", word)) for word in cluster_spec.split()),
            ]
        except ConfigError as error:
            raise MemberError(
                f"the cluster requires the applier plugins {cluster_spec!r}; install them on this "
                f"member: {error}"
            ) from error


def _build_applier_wrapper(factory: Any, options: dict[str, Any]) -> ApplierWrapper:
    return lambda next_applier: _PluginApplier(factory.name, IApplier(factory.link(next_applier, **options)))


@implementer(IApplier)
class _PluginApplier:
    """Wraps a plugin's applier: passes requests as protobuf messages, and names the plugin on failure."""

    _log = Logger()

    def __init__(self, name: str, applier: IApplier) -> None:
        self._name = name
        self._plugin = applier

    def apply(self, request: Request, context: Entry) -> Any:
        message = request.message
        if isinstance(message, Transaction):
            request = request._replace(message=decode(context.data).message)
        elif isinstance(message, PlainPut):
            request = request._replace(message=message.message())
        try:
            result = self._plugin.apply(request, context)
        except (EtcdError, BackendError, MemberError):
            raise
        except Exception as error:
            raise self._wrap_plugin_exception(request, context, error) from error
        return (
            result if isinstance(result, bytes) else self._finish_incremental_apply(result, request, context)
        )

    def _finish_incremental_apply(self, work: Work[bytes], request: Request, entry: Entry) -> Work[bytes]:
        try:
            return (yield from work)
        except (EtcdError, BackendError, MemberError):
            raise
        except Exception as error:
            raise self._wrap_plugin_exception(request, entry, error) from error

    def _wrap_plugin_exception(self, request: Request, entry: Entry, error: Exception) -> MemberError:
        self._log.failure("exception in applier plugin {plugin}", plugin=self._name)
        return MemberError(
            f"applier plugin {self._name!r} failed on log entry {entry.index} ({request.kind}): {error!r}; "
            "fix the plugin and restart the member, which applies the entry again"
        )
