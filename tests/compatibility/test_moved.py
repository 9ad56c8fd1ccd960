"""Modules and classes that moved stay importable under their old names."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.compatibility.surface import PUBLIC_MODULES, exists, recorded_lines
from tests.tiers import extended
from twistedetcd._moved import current_module_name
from twistedetcd._moved.tables import MOVED_MODULES, RENAMES_BY_MODULE


class MovedTests(SynchronousTestCase):
    @extended
    def test_public_modules_and_aliases_that_a_release_shipped_still_resolve(self):
        """Other internal modules may move without an alias."""
        names = {line.removeprefix("twistedetcd.") for line in recorded_lines() if " " not in line}
        aliases = {name for name in names if current_module_name(name) != name}
        self.assertLessEqual({"logs", "ctl.keys", "protocols.handlers"}, aliases)
        self.assertEqual(
            [], [one for one in [*aliases, *PUBLIC_MODULES.split()] if not exists(f"twistedetcd.{one}")]
        )

    def test_old_module_and_attribute_names_resolve_to_the_same_objects_as_the_new_ones(self):
        """The target keeps its own name."""
        for old, new in {**MOVED_MODULES, "ctl.keys": "cli.ctl.keys"}.items():
            module = import_module(f"twistedetcd.{old}")
            self.assertIs(import_module(f"twistedetcd.{new}"), module)
            self.assertEqual(f"twistedetcd.{new}", module.__spec__.name)
        for name, renamed in RENAMES_BY_MODULE.items():
            module = import_module(f"twistedetcd.{name}")
            for old, new in renamed.items():
                self.assertIs(getattr(module, new), getattr(module, old))

    @extended
    def test_every_old_module_can_be_imported_from_its_old_package(self):
        """This needs a new process, because any earlier import of the module would hide a failure."""
        statements = [
            "from {} import {}".format(*f"twistedetcd.{old}".rsplit(".", 1)) for old in MOVED_MODULES
        ]
        subprocess.run([sys.executable, "-c", "\n".join(statements)], check=True)

    def test_no_alias_hides_a_module(self):
        package = Path(twistedetcd.__file__).parent
        paths = [path.relative_to(package).with_suffix("") for path in package.rglob("*.py")]
        names = [".".join(path.parts).removesuffix(".__init__") for path in paths]
        self.assertEqual([], [name for name in names if current_module_name(name) != name])

    def test_unknown_module_in_a_moved_package_is_not_found(self):
        self.assertRaises(ModuleNotFoundError, import_module, "twistedetcd.ctl.nothing")

    @extended
    def test_console_script_of_an_earlier_release_still_runs(self):
        program = "from twistedetcd.ctl.main import main; main()"
        self.assertIn(b"version", subprocess.check_output([sys.executable, "-c", program, "version"]))
