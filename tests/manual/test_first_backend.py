"""A newcomer who follows "Your first backend" in docs/plugins.md gets an installed backend that passes."""

import os
import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT
from tests.tiers import extended, if_long


@extended
class FirstBackendTests(SynchronousTestCase):
    def setUp(self):
        page = (ROOT / "docs/plugins.md").read_text()
        self.section = page.split("## Your first backend\n")[1].split("\n## ")[0]
        self.directory = Path(self.mktemp()).absolute()
        for name, text in re.findall(r"(?ms)^`([\w/.]+)`[^\n]*:\n\n```\w+\n(.*?)```", self.section):
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def shell(self, command, **variables):
        path = os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])
        done = subprocess.run(
            ["sh", "-c", command],
            cwd=self.directory,
            env={**ENVIRONMENT, "PATH": path, **variables},
            capture_output=True,
            text=True,
            timeout=600,
        )
        self.assertEqual(0, done.returncode, done.stdout + done.stderr)
        return done.stdout

    def assert_passes(self, *tests):
        path = os.pathsep.join(map(str, [self.directory, self.directory / "src"]))
        self.assertIn("PASSED (successes=", self.shell(f"trial {' '.join(tests)}", PYTHONPATH=path))

    def test_backend_passes_its_quick_suite(self):
        self.assert_passes("test_onefile.BackendTests")

    def test_backend_that_compresses_passes_the_tests_of_its_size(self):
        source = self.directory / "src/onefile.py"
        code = source.read_text()
        for plain in "marshal.dumps(data, 2)", "self.path.read_bytes()":
            self.assertEqual(1, code.count(plain))
        code = code.replace("marshal.dumps(data, 2)", "zlib.compress(marshal.dumps(data, 2), 1)")
        code = code.replace("self.path.read_bytes()", "zlib.decompress(self.path.read_bytes())")
        source.write_text(f"import zlib\n{code}")
        rules = "sizes", "space_is_used_again", "deleting_few_large_values_frees_space"
        self.assert_passes(*(f"test_onefile.BackendTests.test_{rule}" for rule in rules))

    @if_long
    def test_commands_install_the_backend_and_both_suites_pass(self):
        """Pip installs into a directory of the test, so that no other test finds the plugin."""
        target = os.path.abspath(self.mktemp())
        install, *commands = re.findall(r"(?m)^\$ (.*)", self.section)
        self.shell(f'{install} --no-deps --target="$TARGET"', TARGET=target)
        plugins, report = (self.shell(command, PYTHONPATH=target) for command in commands)
        self.assertIn("onefile", plugins)
        self.assertRegex(report, r"(?s)BackendTests.*ClusterTests.*PASSED \(successes=")
