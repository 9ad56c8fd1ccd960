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
from tests.test_service import config_of
from twistedetcd.testing.server import temporary_member

PAGE = Path(twistedetcd.__file__).parents[1] / "docs" / "client.md"
STARTING = 'Config.from_options(data_dir="mine")'
ENDPOINTS = '"127.0.0.1:2379"'
SAID = re.compile(r"^ *print\(.*\)  # (.*)$", re.MULTILINE)


class PageTests(TestCase):
    """One member, on free ports."""

    timeout = 60

    def test_programs(self) -> Any:
        """Each block goes on where the one before it has ended."""
        programs = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
        self.assertIn(STARTING, programs[0])
        program = "\n".join(programs).replace(STARTING, "config")
        self.assertIn(ENDPOINTS, program)
        program = program.replace(ENDPOINTS, "etcd.client_urls")
        config = dataclasses.replace(
            config_of(self.mktemp(), name="default"), advertise_client_urls=("http://127.0.0.1:0",)
        )
        printed: list[str] = []
        names: dict[str, Any] = {
            "config": config,
            "print": lambda *words: printed.append(" ".join(map(str, words))),
        }
        code = compile(program, str(PAGE), "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        running = eval(code, names)
        self.assertTrue(inspect.iscoroutine(running))
        expected = [line for said in SAID.findall(program) for line in said.split(", then ")]
        return Deferred.fromCoroutine(running).addCallback(lambda _: self.assertEqual(expected, printed))

    def test_asyncio_and_blocking(self) -> None:
        """The programs of docs/asyncio.md print what they say."""
        program = "\n".join(manual.programs("asyncio.md")).replace('data_dir="mine"', "config")
        printed: list[object] = []
        with temporary_member() as member:
            names = {"print": printed.append, "config": config_of(self.mktemp())}
            exec(program.replace(ENDPOINTS, repr(member.url)), names)
        self.assertEqual(SAID.findall(program), list(map(str, printed)))
