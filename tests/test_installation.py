"""``constraints.txt`` fits ``setup.cfg``, and ``scripts/install.sh`` changes no more than it must."""

import os
import shutil
import subprocess
from configparser import ConfigParser
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).parents[1]


def requirements(text, version, implementation="CPython"):
    """Return the requirements in a text that apply to an interpreter, by name."""
    environment = {
        "python_version": version,
        "python_full_version": f"{version}.0",
        "platform_python_implementation": implementation,
    }
    parsed = [Requirement(line) for line in text.splitlines() if line and not line.startswith("#")]
    return {
        canonicalize_name(one.name): one
        for one in parsed
        if not one.marker or one.marker.evaluate(environment)
    }


class ConstraintTests(SynchronousTestCase):
    def setUp(self):
        self.pins = (ROOT / "constraints.txt").read_text()

    def test_every_requirement_is_pinned_within_its_range_on_each_tested_python(self):
        setup = ConfigParser()
        setup.read(ROOT / "setup.cfg")
        for version in ("3.11", "3.12", "3.13", "3.14"):
            pins = requirements(self.pins, version)
            for text in (setup["options"]["install_requires"], *setup["options.extras_require"].values()):
                for name, requirement in requirements(text, version).items():
                    self.assertIn(name, pins, "run `make constraints`")
                    [pin] = pins[name].specifier
                    self.assertEqual("==", pin.operator)
                    self.assertIn(pin.version, requirement.specifier, f"{name}: run `make constraints`")

    def test_nothing_is_pinned_on_other_interpreters(self):
        self.assertEqual({}, requirements(self.pins, "3.15"))
        self.assertEqual({}, requirements(self.pins, "3.11", "PyPy"))


class ScriptTests(SynchronousTestCase):
    """The script sees only fake programs, which log their arguments."""

    def setUp(self):
        self.home = Path(self.mktemp()).absolute()
        (self.home / "bin").mkdir(parents=True)
        self.log = self.home / "log"
        self.log.touch()
        self.fake("id", "echo 0")
        self.fake("apt-get", f'echo "apt-get $*" >> "{self.log}"')

    def fake(self, name, body):
        (self.home / "bin" / name).write_text(f"#!/bin/sh\n{body}\n")
        os.chmod(self.home / "bin" / name, 0o755)

    def fake_python(self, pip_status="true"):
        """Only pip works, and its status is that of a command."""
        self.fake(
            "python",
            f'case "$*" in *Python.h*) exit 0 ;; -c*) exit 1 ;; esac\n'
            f'echo "pip ${{PIP_CONSTRAINT-unpinned}}" >> "{self.log}"; echo details >&2; {pip_status}',
        )

    def install(self, *arguments, constraints="pins.txt"):
        return subprocess.run(
            [shutil.which("sh"), ROOT / "scripts/install.sh", *arguments],
            env={"PATH": str(self.home / "bin"), "VENV": str(self.home), "CONSTRAINTS": constraints},
            capture_output=True,
            text=True,
        )

    def commands(self):
        return self.log.read_text().splitlines()

    def test_failed_pinned_install_is_reported_and_repeated_without_the_pins(self):
        self.fake_python('[ -z "$PIP_CONSTRAINT" ]')
        done = self.install("pip", "package")
        self.assertEqual(0, done.returncode)
        self.assertIn("pins.txt", done.stdout)
        self.assertEqual(["pip pins.txt", "pip unpinned"], self.commands())

    def test_failed_install_without_constraints_is_not_repeated(self):
        self.fake_python("false")
        self.assertEqual(1, self.install("pip", "package", constraints="").returncode)
        self.assertEqual(["pip unpinned"], self.commands())

    def test_unpinned_install_prefers_wheels(self):
        self.fake("python", 'echo "$*"')
        self.assertIn("--prefer-binary", self.install("pip", "package", constraints="").stdout)

    def test_apt_is_asked_only_for_missing_packages(self):
        self.fake_python()
        self.fake("dpkg-query", 'case "$*" in *libdb*) exit 1 ;; esac; echo installed')
        self.install("berkeleydb")
        self.assertEqual("apt-get -qq -y install --no-install-recommends libdb5.3-dev", self.commands()[1])

    def test_berkeleydb_that_cannot_be_built_is_skipped_with_one_line(self):
        self.fake_python("false")
        self.fake("id", "echo 1000")
        self.fake("dpkg-query", "false")
        done = self.install("berkeleydb")
        self.assertEqual(0, done.returncode)
        [line] = (done.stdout + done.stderr).splitlines()
        self.assertIn("libdb5.3-dev", line)
        self.assertNotIn("apt-get", self.log.read_text())
