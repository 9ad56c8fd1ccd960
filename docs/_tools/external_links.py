"""
Link the API reference to Python's and Twisted's documentation without downloading their inventories.

`make docs` uses `System` as pydoctor's system class.
"""

import ast
import builtins
import inspect
import sys
from pkgutil import resolve_name

from pydoctor import astbuilder, model
from pydoctor.sphinx import SphinxInventory

PYTHON = "https://docs.python.org/3/library/"
TWISTED = "https://docs.twisted.org/en/stable/api/"


class ImportingInventory(SphinxInventory):
    """An inventory that resolves standard library and Twisted names by importing them."""

    def getLink(self, name: str) -> str | None:
        """Return the URL that documents a name, or ``None`` if the name is unknown."""
        package = name.partition(".")[0]
        if hasattr(builtins, name):
            kind = getattr(builtins, name)
            is_error = inspect.isclass(kind) and issubclass(kind, BaseException)
            return f"{PYTHON}{'exceptions' if is_error else 'functions'}.html#{name}"
        if package != "twisted" and package not in sys.stdlib_module_names:
            return None
        try:
            found = resolve_name(name)
        except ImportError, AttributeError:
            return None
        parent, _, last = name.rpartition(".")
        if package != "twisted":
            return f"{PYTHON}{name}.html" if inspect.ismodule(found) else f"{PYTHON}{parent}.html#{name}"
        has_page = inspect.ismodule(found) or isinstance(found, type) or hasattr(found, "names")
        return f"{TWISTED}{name}.html" if has_page else f"{TWISTED}{parent}.html#{last}"


class AliasBuilder(astbuilder.ASTBuilder):
    """Documents a module's ``type`` statements, which pydoctor ignores, as assignments."""

    def processModuleAST(self, mod_ast: ast.Module, mod: model.Module) -> None:
        """Replace the statements, and build the module's documentation."""
        for position, node in enumerate(mod_ast.body):
            if isinstance(node, ast.TypeAlias):
                mod_ast.body[position] = ast.copy_location(ast.Assign([node.name], node.value), node)
        super().processModuleAST(mod_ast, mod)


class System(model.System):
    """A pydoctor system that resolves external links with `ImportingInventory`."""

    defaultBuilder = AliasBuilder

    def __init__(self, options: model.Options | None = None) -> None:
        super().__init__(options)
        self.intersphinx = ImportingInventory(logger=self.msg)
