"""The architecture page matches the source tree."""

import re

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import DOCS

PACKAGE = DOCS.parent / "twistedetcd"
PAGE = DOCS / "internals" / "architecture.md"


def exists(path):
    """Return whether a path, with or without ``.py``, is in the package or the repository."""
    return any((root / (path + suffix)).exists() for root in (PACKAGE, DOCS.parent) for suffix in ("", ".py"))


class ArchitectureTests(SynchronousTestCase):
    """The modules that the page names."""

    def test_every_path_on_the_architecture_page_exists(self):
        paths = re.findall(r"`(\w+/[\w/.]*|\w+\.py)`", PAGE.read_text())
        self.assertIn("runtime/assembly/member", paths)
        self.assertEqual([], [path for path in paths if not exists(path)])

    def test_every_path_in_the_steps_for_adding_an_rpc_exists(self):
        guide = (DOCS.parent / "CONTRIBUTING.md").read_text()
        steps = guide.split("### Adding an RPC and its command")[1].split("\n## ")[0]
        paths = re.findall(r"`([a-z_]+/[\w/.]*)`", steps)
        self.assertIn("pb/rpcs.py", paths)
        self.assertEqual([], [path for path in paths if not exists(path)])

    def test_every_package_in_the_diagram_of_layers_exists(self):
        diagram = PAGE.read_text().split("```")[1]
        named = re.findall(r"\b([a-z]+)/", diagram)
        self.assertIn("raft", named)
        self.assertEqual([], [name for name in named if not (PACKAGE / name).is_dir()])

    def test_every_test_that_a_package_names_exists(self):
        """The page leaves the list of fast paths and their tests to the packages' docstrings."""
        sources = " ".join(path.read_text() for path in PACKAGE.rglob("__init__.py"))
        paths = re.findall(r"``(tests/[\w/]+\.py)``", sources)
        self.assertIn("tests/test_wire.py", paths)
        self.assertEqual([], [path for path in paths if not exists(path)])
