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
PYTHONS = ("3.14", "3.15")


def requirements(text, version):
    """Return the requirements in a text that apply to a version of Python, by name."""
    environment = {"python_version": version, "python_full_version": f"{version}.0"}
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
        for version in PYTHONS:
            pins = requirements(self.pins, version)
            for text in (setup["options"]["install_requires"], *setup["options.extras_require"].values()):
                for name, requirement in requirements(text, version).items():
                    self.assertIn(name, pins, "run `make constraints`")
                    [pin] = pins[name].specifier
                    self.assertEqual("==", pin.operator)
                    self.assertIn(pin.version, requirement.specifier, f"{name}: run `make constraints`")

    def test_nothing_is_pinned_on_an_untested_python(self):
        self.assertEqual({}, requirements(self.pins, "3.16"))


class ScriptCase(SynchronousTestCase):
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


class PackageTests(ScriptCase):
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

    def test_failed_install_names_the_remedy_only_on_a_python_that_lacks_a_wheel(self):
        for status, lacks_wheel in ((0, False), (1, True)):
            self.fake("python", f'[ "$1" = -c ] && exit {status}; false')
            self.assertEqual(lacks_wheel, "PYTHON=python3.14" in self.install("pip", "package").stderr)

    def test_unpinned_install_prefers_wheels(self):
        self.fake("python", 'echo "$*"')
        self.assertIn("--prefer-binary", self.install("pip", "package", constraints="").stdout)

    def test_rust_is_not_compiled_only_to_match_a_pin(self):
        self.fake("python", 'echo "$*"; false')
        pinned, _, unpinned = self.install("pip", "package").stdout.splitlines()
        self.assertIn("--only-binary=bcrypt,cryptography", pinned)
        self.assertNotIn("--only-binary", unpinned)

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


class InterpreterTests(ScriptCase):
    """Which Python the Makefile builds its environment with.  A fake Python copies itself into it."""

    def setUp(self):
        super().setUp()
        self.fake("id", "echo 1000")
        self.fake("dpkg-query", "false")
        for name in ("sh", "cp", "mkdir", "rm", "touch"):
            (self.home / "bin" / name).symlink_to(shutil.which(name))
        for name in ("Makefile", "scripts", "setup.cfg", "pyproject.toml"):
            (self.home / name).symlink_to(ROOT / name)
        self.venv = self.home / ".venv"

    def fake_interpreter(self, name, minor, has_ensurepip=True, venv_status=0):
        self.fake(
            name,
            f"""case "$*" in
            *version_info*) [ {minor} -ge 14 ] ;;
            *ensurepip*) {str(has_ensurepip).lower()} ;;
            '-m venv --clear .venv')
                rm -rf .venv; mkdir -p .venv/bin; cp "$0" .venv/bin/python; touch .venv/pyvenv.cfg
                exit {venv_status} ;;
            --version) echo {minor} ;;
            esac""",
        )

    def leave_environment(self, minor):
        self.fake_interpreter("earlier", minor)
        command = [self.home / "bin/earlier", "-m", "venv", "--clear", ".venv"]
        subprocess.run(command, cwd=self.home, check=True)

    def make(self, python=""):
        return subprocess.run(
            [shutil.which("make"), "--silent", ".venv/run.stamp", f"PYTHON={python}"],
            cwd=self.home,
            env={"PATH": str(self.home / "bin")},
            capture_output=True,
            text=True,
        )

    def assert_uses(self, minor, python=""):
        done = self.make(python)
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertEqual(minor, int(subprocess.check_output([self.venv / "bin/python", "--version"])))

    def assert_refused(self, advice, python=""):
        done = self.make(python)
        self.assertNotEqual(0, done.returncode)
        [sentence] = [line for line in done.stderr.splitlines() if "***" not in line]  # make's own line
        self.assertIn(advice, sentence)

    def test_python_with_a_wheel_of_every_library_is_preferred(self):
        self.fake_interpreter("python3", 15)
        self.fake_interpreter("python3.14", 14)
        self.assert_uses(14)

    def test_python3_is_used_if_it_is_new_enough(self):
        self.fake_interpreter("python3", 16)
        self.assert_uses(16)

    def test_old_python3_is_replaced_by_one_that_runs(self):
        self.fake_interpreter("python3", 13)
        self.fake("python3.14", "echo 'pyenv: python3.14: command not found' >&2; exit 127")
        self.fake_interpreter("python3.15", 15)
        self.assert_uses(15)

    def test_pyenv_without_the_python_of_the_checkout_falls_back_to_its_global_one(self):
        self.fake_interpreter("global", 15)
        self.fake("pyenv", '[ "$PWD" = / ] && echo 3.15')
        self.fake("python3", '[ "$PYENV_VERSION" = 3.15 ] && exec global "$@"')
        self.assert_uses(15)

    def test_root_gets_debians_package_of_a_missing_ensurepip(self):
        self.fake("id", "echo 0")
        self.fake_interpreter("python3.14", 14, has_ensurepip=False)
        self.assert_uses(14)
        self.assertEqual("apt-get -qq -y install --no-install-recommends python3.14-venv", self.commands()[1])

    def test_lack_of_a_usable_python_takes_one_sentence_and_leaves_no_environment(self):
        self.fake_interpreter("python3", 11)
        self.fake_interpreter("python3.13", 13)
        self.assert_refused("Install Python 3.14")
        self.assertFalse(self.venv.exists())

    def test_explicit_python_is_never_replaced(self):
        self.fake_interpreter("python3", 14)
        self.fake_interpreter("old", 13)
        self.assert_refused("old is not Python 3.14 or later", "old")
        self.assert_refused("absent is not Python 3.14 or later", "absent")
        self.assertFalse(self.venv.exists())

    def test_environment_that_could_not_be_completed_is_removed(self):
        self.fake_interpreter("python3", 14, venv_status=1)
        self.assert_refused("could not create .venv")
        self.assertFalse(self.venv.exists())

    def test_environment_with_an_old_python_is_rebuilt(self):
        self.leave_environment(13)
        self.fake_interpreter("new", 14)
        self.assert_uses(14, "new")

    def test_environment_that_works_is_kept(self):
        self.leave_environment(15)
        self.fake_interpreter("python3", 14)
        self.assert_uses(15)

    def test_explicit_python_replaces_that_of_an_environment_without_packages(self):
        self.leave_environment(15)
        (self.venv / "lib/python3.15/site-packages/pip").mkdir(parents=True)
        self.fake_interpreter("new", 14)
        self.assert_uses(14, "new")

    def test_environment_with_packages_is_kept_with_a_notice_despite_an_explicit_python(self):
        self.leave_environment(15)
        (self.venv / "lib/python3.15/site-packages/flask").mkdir(parents=True)
        self.fake_interpreter("new", 14)
        self.assertIn("To use new instead, remove it", self.make("new").stderr)
        self.assert_uses(15, "new")

    def test_old_environment_with_anything_of_the_users_is_not_removed(self):
        self.fake_interpreter("python3", 14)
        for name in ("app", ".git", "lib/python3.13/site-packages/flask"):
            self.leave_environment(13)
            (self.venv / name).mkdir(parents=True)
            self.assert_refused("may hold your own files")
            self.assertTrue((self.venv / name).exists())

    def test_old_environment_is_refused_even_after_a_complete_installation(self):
        self.leave_environment(13)
        (self.venv / "run.stamp").touch()
        self.fake_interpreter("python3", 14)
        self.assert_refused(".venv has no Python 3.14 or later")

    def test_old_environment_behind_a_symbolic_link_is_not_removed(self):
        self.leave_environment(13)
        self.venv.symlink_to(self.venv.rename(self.home / "shared"))
        self.fake_interpreter("python3", 14)
        self.assert_refused("may hold your own files")

    def test_old_installation_that_is_no_virtual_environment_is_not_removed(self):
        self.leave_environment(13)
        (self.venv / "pyvenv.cfg").unlink()
        self.fake_interpreter("python3", 14)
        self.assert_refused("may hold your own files")
        self.assertTrue((self.venv / "bin/python").exists())
