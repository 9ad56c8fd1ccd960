"""
Lookup of plugins selected on the command line as ``NAME`` or ``NAME:OPTION=VALUE,OPTION=VALUE``.

Plugins are discovered through Twisted's plugin system; there is no hard-coded list.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any

from twisted.plugin import getPlugins
from twisted.python.reflect import qual

import twisted.plugins
from twistedetcd.errors import ConfigError
from twistedetcd.interfaces import (
    IApplierFactory,
    IBackendFactory,
    IPeerTransportFactory,
    IWALFactory,
    PluginOption,
)
from twistedetcd.util.lazy_plugin import LazyPlugin

PLUGIN_FLAGS = {
    "--backend": (IBackendFactory, "backend"),
    "--wal": (IWALFactory, "WAL"),
    "--peer-transport": (IPeerTransportFactory, "peer transport"),
    "--applier": (IApplierFactory, "applier"),
}
"""For each flag that selects a plugin: the factory interface, and the plugin type's name in messages."""


def installed_plugins(interface: Any) -> dict[str, Any]:
    """
    Return all installed plugins that provide an interface, by name.

    They are looked up once, because a reinstallation may remove their files while a member runs.
    """
    return _loaded_plugins(interface, tuple(twisted.plugins.__path__))


@cache
def _loaded_plugins(interface: Any, search_path: tuple[str, ...]) -> dict[str, Any]:
    """Cache by ``search_path`` too, which an application may extend before it starts another member."""
    return _scan_plugins(interface)


def _scan_plugins(interface: Any) -> dict[str, Any]:
    factories = {}
    for entry in getPlugins(interface):
        factory = entry.plugin if isinstance(entry, LazyPlugin) else entry
        if not hasattr(factory, "name"):
            raise ConfigError(
                f"the plugin factory {qual(type(factory))} must set the attribute name; "
                "correct or uninstall the plugin"
            )
        factories[factory.name] = factory
    return factories


def resolve_backend_name(name: str) -> str:
    """Return a backend's name in lower case if only that form is installed, and otherwise unchanged."""
    installed = installed_plugins(IBackendFactory)
    if name not in installed and name.lower() in installed:
        return name.lower()
    return name


def is_durable(backend_factory: object) -> bool:
    """Return the optional attribute ``durable`` of an `IBackendFactory`, which is true by default."""
    return bool(getattr(backend_factory, "durable", True))


def select_plugin(flag: str, spec: str) -> tuple[Any, dict[str, Any]]:
    """
    Look up the plugin that a flag selects, and parse its options.

    Args:
        flag: The flag, such as ``--backend``.
        spec: The flag's value.

    Returns:
        The plugin, and the given options with hyphens in their names replaced by underscores.

    Raises:
        ConfigError: The plugin or an option is unknown, an option's value is invalid, or the factory lacks
            a required attribute.
    """
    name, _, settings = spec.partition(":")
    interface, kind = PLUGIN_FLAGS[flag]
    installed = installed_plugins(interface)
    if name not in installed:  # It may have been installed since; the loaded plugins stay as they are.
        installed.update(_scan_plugins(interface) | installed)
    # The other flags stay exact, because their values are also compared as text, even between members.
    if flag == "--backend":
        name = resolve_backend_name(name)
    if name not in installed:
        names = ", ".join(sorted(installed)) or "none"
        raise ConfigError(f"unknown {kind} {name!r}; available: {names}")
    if not hasattr(installed[name], "options"):
        raise ConfigError(
            f"the factory of the {kind} {name} must set the attribute options; use {{}} for none"
        )
    return installed[name], _parse_plugin_options(f"{flag}={name}", settings, installed[name].options)


def _parse_plugin_options(flag: str, settings: str, known: Mapping[str, PluginOption]) -> dict[str, Any]:
    options = {}
    for setting in filter(None, settings.split(",")):
        option, _, value = setting.partition("=")
        if option not in known:
            names = ", ".join(sorted(known)) or "none"
            raise ConfigError(f"{flag} has no option {option!r}; available: {names}")
        try:
            options[option.replace("-", "_")] = known[option].parse(value)
        except ValueError as error:
            raise ConfigError(f"{flag}: {option}: {error}") from error
    return options
