"""The programs in docs/client.md run in order and print the documented output."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

import twistedetcd
from tests import manual
from tests.service.support import config_of
from twistedetcd.testing.server import temporary_member

GUIDE = Path(twistedetcd.__file__).parents[1] / "docs" / "client.md"
CONFIG_EXPRESSION = 'Config.from_options(data_dir="mine")'
ENDPOINTS = '"127.0.0.1:2379"'
EXPECTED_OUTPUT = re.compile(r"^ *print\(.*\)  # (.*)$", re.MULTILINE)


class DocExampleTests(TestCase):
    """One member, on free ports."""

    timeout = 60

    def test_client_guide_examples_print_the_documented_output(self) -> Any:
        """Each block continues where the previous one ended."""
        programs = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)
        self.assertIn(CONFIG_EXPRESSION, programs[0])
        program = "\n".join(programs).replace(CONFIG_EXPRESSION, "config")
        self.assertIn(ENDPOINTS, program)
        program = program.replace(ENDPOINTS, "etcd.client_urls")
        config = dataclasses.replace(
            config_of(self.mktemp(), name="default"), advertise_client_urls=("http://127.0.0.1:0",)
        )
        printed: list[str] = []
        namespace: dict[str, Any] = {
            "config": config,
            "print": lambda *words: printed.append(" ".join(map(str, words))),
        }
        code = compile(program, str(GUIDE), "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        running = eval(code, namespace)
        self.assertTrue(inspect.iscoroutine(running))
        expected = [line for output in EXPECTED_OUTPUT.findall(program) for line in output.split(", then ")]
        return Deferred.fromCoroutine(running).addCallback(lambda _: self.assertEqual(expected, printed))

    def test_asyncio_guide_examples_print_the_documented_output(self) -> None:
        program = "\n".join(manual.programs("asyncio.md")).replace('data_dir="mine"', "config")
        printed: list[object] = []
        with temporary_member() as member:
            namespace = {"print": printed.append, "config": config_of(self.mktemp())}
            exec(program.replace(ENDPOINTS, repr(member.url)), namespace)
        self.assertEqual(EXPECTED_OUTPUT.findall(program), list(map(str, printed)))

    def test_recipes_print_the_documented_output(self) -> None:
        program = "\n".join(manual.programs("recipes.md"))
        printed: list[object] = []
        with temporary_member() as member:
            namespace: dict[str, Any] = {"print": printed.append}
            exec(program.replace(ENDPOINTS, repr(member.url)), namespace)
            namespace["client"].close()
        self.assertEqual(EXPECTED_OUTPUT.findall(program), list(map(str, printed)))
