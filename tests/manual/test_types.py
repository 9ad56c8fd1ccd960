"""The manual's client examples pass the type checkers that applications use."""

import os
import re
import subprocess
import sys
from pathlib import Path
from textwrap import indent

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import programs
from tests.tiers import if_long

ROOT = Path(__file__).parents[2]
MISSPELT = """\
from twistedetcd import Config, aio, connect, sync
Config.from_options(data_dri="a")
sync.serve(data_dri="a")
connect("a:1", pasword="a")
connect("a:1").put("a", "b", leese=1)
sync.connect("a:1").put("a", "b", leese=1)
_ = aio.connect("a:1").put("a", "b", leese=1)
"""
MIXINS = """\
import unittest
from twisted.trial import unittest as trial
from twistedetcd.testing.server import ServerMixin
""" + "".join(
    f"""
class Plain{number}(ServerMixin, {base}):
    etcd_options = {{"max_txn_ops": 1000}}

class WithSetUp{number}(ServerMixin, {base}):
    def setUp(self) -> None:
        super().setUp()
        self.etcd_server.client.put("a", "b")
"""
    for number, base in enumerate(("unittest.TestCase", "trial.SynchronousTestCase", "trial.TestCase"))
)


class TypeTests(SynchronousTestCase):
    def check(self, *command):
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        (home / "twistedetcd").symlink_to(ROOT / "twistedetcd")
        sources = {f"{name}.py": "\n".join(programs(f"{name}.md")) for name in ("tutorial", "embedding")}
        sources["client.py"] = "async def page() -> None:\n" + indent(
            "\n".join(programs("client.md")), "    "
        )
        for number, program in enumerate([*programs("asyncio.md"), *programs("../README.md")]):
            sources[f"program{number}.py"] = program
        sources["mixins.py"] = MIXINS
        sources["misspelt.py"] = MISSPELT
        for name, source in sources.items():
            (home / name).write_text(source)
        environment = {**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}  # no online check for updates
        ran = subprocess.run(
            [sys.executable, "-m", *command, *sources],
            cwd=home,
            env=environment,
            capture_output=True,
            text=True,
        )
        found = set(re.findall(r"(\w+\.py:\d+):.*error", ran.stdout))
        if found != {f"misspelt.py:{line}" for line in range(2, 8)}:
            self.fail(ran.stdout + ran.stderr)

    @if_long
    def test_pyright_accepts_the_examples_and_reports_misspelt_keywords(self):
        self.check("pyright", "--pythonpath", sys.executable)

    @if_long
    def test_mypy_accepts_the_examples_and_reports_misspelt_keywords(self):
        """It runs without the zope plugin."""
        self.check("mypy", "--config-file=", "--follow-imports=silent")
