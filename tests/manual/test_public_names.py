"""The Python names that the README, the manual and the examples show exist, and public-api.md lists them."""

import ast
import re
from pkgutil import resolve_name
from types import ModuleType

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import DOCS, programs


def imported_names(source):
    """Yield each name that a program imports from the package, or takes from an imported name."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in nodes
        if isinstance(node, ast.ImportFrom) and re.match(r"twistedetcd\b", node.module or "")
        for alias in node.names
    }
    yield from imports.values()
    for node in nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in imports:
            yield f"{imports[node.value.id]}.{node.attr}"


def listed_rows(root):
    """Yield the modules and the names of each row in the tables of public-api.md."""
    for line in (root / "docs" / "public-api.md").read_text().splitlines():
        cells = line.split("|")
        if heading := re.search(r"\| Module in `([\w.]+)`", line):
            package, column = heading[1], line.count("|", 0, heading.end())
        elif line.startswith("| "):
            modules = [f"{package}.{name}" for name in re.findall(r"`([\w.]+)`", cells[column])]
            yield modules or [package], re.findall(r"`(\w+)`", cells[column + 1])


def shown_names(root):
    """Return the dotted names in the programs and the text of a source tree's documentation."""
    names = set()
    # The upgrade notes also name what is gone.
    for page in {root / "README.md", *root.glob("docs/**/*.md")} - {root / "docs" / "upgrade-notes.md"}:
        names.update(re.findall(r"\btwistedetcd(?:\.\w+)+", page.read_text()))
        for program in programs(page.name, page.parent):
            names.update(imported_names(program))
    for example in (*root.glob("examples/**/*.py"), *root.glob("docs/examples/*.py")):
        names.update(imported_names(example.read_text()))
    return names


def resolve(name):
    """Return the object with a dotted name, or ``None``."""
    try:
        return resolve_name(name)
    except ImportError, AttributeError:
        return None


def module_of(name):
    """Return the longest part of a dotted name that is a module."""
    return name if isinstance(resolve(name), ModuleType) else module_of(name.rpartition(".")[0])


class PublicNameTests(SynchronousTestCase):
    root = DOCS.parent

    def test_every_name_that_a_page_or_an_example_shows_can_be_imported(self):
        names = shown_names(self.root)
        self.assertLessEqual({"twistedetcd.wal.opening.LogOptions", "twistedetcd.sync.serve"}, names)
        self.assertEqual([], sorted(name for name in names if resolve(name) is None))

    def test_every_listed_name_is_in_a_module_of_its_row(self):
        rows = list(listed_rows(self.root))
        self.assertIn((["twistedetcd.protocols.turn"], ["Turn"]), rows)
        for modules, names in rows:
            found = [resolve_name(module) for module in modules]
            for name in names:
                self.assertTrue(any(hasattr(module, name) for module in found), f"{name} in {modules}")


class ListedModuleTests(SynchronousTestCase):
    def test_every_module_that_a_page_or_an_example_uses_is_listed(self):
        listed = set()
        for modules, names in listed_rows(DOCS.parent):
            listed.update(modules, (f"{module}.{name}" for module in modules for name in names))
        used = {module_of(name) for name in shown_names(DOCS.parent)}
        self.assertEqual([], sorted(used - listed))
