"""The manual's client examples pass the type checkers that applications use."""

import os
import re
import shutil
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
ATOMICALLY = """\
from typing import assert_type
from twistedetcd import EtcdClient, aio
from twistedetcd.client.stm import Transaction
from twistedetcd.interfaces import IEtcdClient

async def count(transaction: Transaction) -> int: return 1
async def count_in_asyncio(transaction: aio.Transaction) -> int: return 1

async def visit(client: EtcdClient, contract: IEtcdClient, asyncio_client: aio.Client) -> None:
    assert_type(await client.atomically(count), int)
    assert_type(await contract.atomically(count), int)
    assert_type(await asyncio_client.atomically(count_in_asyncio), int)
    assert_type(await client.atomically(lambda _: str()), str)
    assert_type(await contract.atomically(lambda _: str()), str)
    assert_type(await asyncio_client.atomically(lambda _: str()), str)
"""


class ExampleFileTests(SynchronousTestCase):
    @if_long
    def test_mypy_accepts_the_example_files_with_the_installed_package(self):
        """It runs with the zope plugin, without which Twisted's own resources fail the check."""
        home = Path(self.mktemp()).absolute()
        left_out = shutil.ignore_patterns("tests", "__pycache__")
        shutil.copytree(
            ROOT / "examples/parts/twistedetcd_parts", home / "twistedetcd_parts", ignore=left_out
        )
        for example in (ROOT / "examples").glob("*.py"):
            shutil.copy(example, home)
        (home / "atomically.py").write_text(ATOMICALLY)
        (home / "mypy.ini").write_text("[mypy]\nplugins = mypy_zope:plugin\ncheck_untyped_defs = True\n")
        ran = subprocess.run([sys.executable, "-m", "mypy", "."], cwd=home, capture_output=True, text=True)
        self.assertEqual(0, ran.returncode, ran.stdout + ran.stderr)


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
