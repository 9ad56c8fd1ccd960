"""
Keeps the modules, names and parameters of earlier releases working after they have moved.

An import hook adds the aliases when it loads a module, so the module's source does not mention them.

- ``tables`` lists what was only renamed.  An alias of a module, class or function is the same object.
- ``adapters`` restores what needs code: changed parameters, and removed classes and methods.
- ``members`` implements the aliases of attributes, methods and parameters.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType

from twistedetcd._moved.adapters import ADAPTERS_BY_MODULE
from twistedetcd._moved.members import alias_members
from twistedetcd._moved.tables import MEMBER_RENAMES_BY_MODULE, MOVED_MODULES, RENAMES_BY_MODULE

_PACKAGE_PREFIX = "twistedetcd."
_CURRENT_BY_OLD_MODULE = dict(MOVED_MODULES)
_MODULES_WITH_ALIASES = {*RENAMES_BY_MODULE, *MEMBER_RENAMES_BY_MODULE, *ADAPTERS_BY_MODULE}


def current_module_name(module: str) -> str:
    """Return a module's current name; both names are relative to ``twistedetcd``."""
    package, _, last = module.rpartition(".")
    return _CURRENT_BY_OLD_MODULE.get(module) or (
        f"{current_module_name(package)}.{last}" if package else module
    )


def _add_names_in_moved_packages() -> None:
    """
    Make ``from old_package import module`` work if the module has not followed its package.

    The old package is the same object as the new one, so Python looks for the module under the new name.
    """
    for old, new in MOVED_MODULES.items():
        package, _, last = old.rpartition(".")
        if package:
            _CURRENT_BY_OLD_MODULE.setdefault(f"{current_module_name(package)}.{last}", new)


_add_names_in_moved_packages()


class MovedModuleFinder:
    """The import hook that keeps the old paths of moved modules and names importable."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a moved module or of one with renamed contents; under pytest, of any of ours."""
        if not name.startswith(_PACKAGE_PREFIX):
            return None
        relative = name.removeprefix(_PACKAGE_PREFIX)
        current = _PACKAGE_PREFIX + current_module_name(relative)
        if current != name:
            spec = find_spec(current)
            return spec and ModuleSpec(
                name, _MovedModuleLoader(current, str(spec.origin)), origin=spec.origin
            )
        if relative not in _MODULES_WITH_ALIASES:
            # pytest's hook comes next.  It would compile every module again to rewrite its assertions,
            # because our fixtures make the whole distribution a plugin.
            return PathFinder.find_spec(name, path) if "_pytest" in sys.modules else None
        spec = PathFinder.find_spec(name, path)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _OldNameAliasLoader(name, spec.loader.path)
        return spec


class _MovedModuleLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self.name)

    def get_code(self, fullname: str) -> CodeType | None:
        return super().get_code(self.name)  # for ``python -m`` with the old name


class _OldNameAliasLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        relative = self.name.removeprefix(_PACKAGE_PREFIX)
        current_names = set(vars(module))
        renames = RENAMES_BY_MODULE.get(relative, {})
        _alias_names(module, renames)
        for class_name, member_renames in MEMBER_RENAMES_BY_MODULE.get(relative, {}).items():
            alias_members(getattr(module, class_name), member_renames)
        if relative in ADAPTERS_BY_MODULE:
            ADAPTERS_BY_MODULE[relative](module)
        if hasattr(module, "__all__"):  # so that ``import *`` still provides the old names
            module.__all__.extend(sorted({*vars(module), *renames} - current_names))


def _alias_names(module: ModuleType, renames: Mapping[str, str]) -> None:
    """Give a module its old names.  If it imports its exports on first use, the old names do so too."""
    namespace = vars(module)
    if (get_export := namespace.get("__getattr__")) is None:
        namespace.update({old: namespace[new] for old, new in renames.items()})
    else:
        namespace["__getattr__"] = lambda name: get_export(renames.get(name, name))
