"""Exports of a package that are imported on first use, so that its small modules can be imported alone."""

import sys
from importlib import import_module
from typing import Any


def export_lazily(package_name: str, submodule: str) -> None:
    """Make a package provide the names in its ``__all__`` from ``submodule``, imported on first access."""
    namespace = vars(sys.modules[package_name])

    def get_attribute(name: str) -> Any:
        if not name.startswith("_"):  # Python and tools probe every module for special attributes.
            source = import_module(f"{package_name}.{submodule}")
            if name in namespace["__all__"]:
                namespace[name] = getattr(source, name)
            if name in namespace:  # It may also be a module that ``submodule`` imports.
                return namespace[name]
        raise AttributeError(f"module {package_name!r} has no attribute {name!r}")

    namespace["__getattr__"] = get_attribute
    namespace["__dir__"] = lambda: sorted({*namespace, *namespace["__all__"]})
