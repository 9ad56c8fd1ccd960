"""The order of the server's parts holds for annotations too, which import-linter is set to ignore."""

import ast
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import server

SERVER = Path(server.__file__).parent


def parts_imported_for_annotations(source):
    """Return the parts of the server that a module imports under ``if TYPE_CHECKING``."""
    names = [
        f"{node.module}.{alias.name}" if isinstance(node, ast.ImportFrom) else alias.name
        for block in ast.walk(ast.parse(source))
        if isinstance(block, ast.If) and "TYPE_CHECKING" in ast.unparse(block.test)
        for node in ast.walk(block)
        if isinstance(node, ast.Import | ast.ImportFrom)
        for alias in node.names
    ]
    prefix = "twistedetcd.server."
    return {name.removeprefix(prefix).split(".")[0] for name in names if name.startswith(prefix)}


class LayerTests(SynchronousTestCase):
    def test_no_module_imports_another_part_for_annotations_only(self):
        for path in SERVER.rglob("*.py"):
            source = path.read_text()
            if "TYPE_CHECKING" in source:
                own_part = path.relative_to(SERVER).parts[0]
                self.assertEqual(set(), parts_imported_for_annotations(source) - {own_part}, path)

    def test_each_form_of_such_an_import_is_found(self):
        for statement in (
            "import twistedetcd.server.member",
            "from twistedetcd.server import member",
            "from twistedetcd.server.member import Member",
        ):
            self.assertEqual({"member"}, parts_imported_for_annotations(f"if TYPE_CHECKING: {statement}"))
