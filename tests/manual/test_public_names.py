"""The Python names that the README, the manual and the examples show exist, and public-api.md lists them."""

import ast
import inspect
import pydoc
import re
import sys
import typing
from pkgutil import resolve_name
from types import ModuleType
from unittest.mock import create_autospec

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import DOCS, programs
from twistedetcd import EtcdClient, aio, sync
from twistedetcd.client.lock import Lock
from twistedetcd.pb.kv_pb2 import KeyValue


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
    upgrade_notes = {root / "docs" / "upgrade-notes.md", root / "docs" / "internals" / "older-releases.md"}
    for page in {root / "README.md", *root.glob("docs/**/*.md")} - upgrade_notes:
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


def public_objects():
    """Yield what public-api.md lists, what its modules export, and what the Twisted client returns."""
    for modules, names in listed_rows(DOCS.parent):
        for module in map(resolve_name, modules):
            exported = getattr(module, "__all__", ())
            yield from (getattr(module, name) for name in {*names, *exported} if hasattr(module, name))
    # The Twisted client returns classes with the names of the blocking client's.
    for name, module in list(sys.modules.items()):
        if name.startswith("twistedetcd.client."):
            yield from (value for key, value in vars(module).items() if key in sync.__all__)


def with_methods(thing):
    """Yield a class or a function, and a class's constructor, public methods and properties."""
    if inspect.isclass(thing) or inspect.isfunction(thing):
        yield thing
    if inspect.isclass(thing):
        for name, member in inspect.getmembers_static(thing):
            function = getattr(member, "fget", getattr(member, "__func__", member))
            is_public = name == "__init__" or not name.startswith("_")
            if is_public and inspect.isfunction(function) and function.__module__.startswith("twistedetcd"):
                yield function


class IntrospectionTests(SynchronousTestCase):
    def test_type_hints_signature_and_help_work_on_every_public_name(self):
        things = {one for thing in public_objects() for one in with_methods(thing)}
        self.assertLessEqual({sync.serve, aio.Client.put, Lock.acquire}, things)
        for thing in things:
            try:
                typing.get_type_hints(thing)
                if inspect.isfunction(thing):
                    inspect.signature(thing)
            except (NameError, TypeError, AttributeError) as error:
                self.fail(f"{thing.__module__}.{thing.__qualname__}: {error}")
        self.assertIn("Run a member in a background thread", pydoc.render_doc(sync.serve))

    def test_forwarded_method_has_the_hints_of_the_twisted_clients_without_the_deferred(self):
        for client in (sync.Client, aio.Client):
            hints = typing.get_type_hints(client.get)
            self.assertEqual(KeyValue | None, hints["return"])
            self.assertEqual(typing.get_type_hints(EtcdClient.get)["key"], hints["key"])
            self.assertEqual(hints["return"], inspect.signature(client.get).return_annotation)

    def test_every_client_can_be_mocked_with_its_signatures(self):
        for client in (EtcdClient, sync.Client, aio.Client):
            self.assertRaises(TypeError, create_autospec(client, instance=True).get)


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
