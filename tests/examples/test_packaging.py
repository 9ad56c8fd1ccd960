"""The example package installs as a developer would, and nothing fetches twistedetcd from a package index."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended

ROOT = Path(__file__).parents[2]
DIRECTORIES = (".ci", ".github", "benchmarks", "deploy", "docs", "examples", "scripts", "twistedetcd")
NAME = r"twistedetcd(?:[-_]parts)?(?![\w/-]|\.\w)"
LOOKUP_PATTERN = re.compile(
    rf"""(?ixm)
    # a command, whose arguments may continue on the next line
    \b(?:(?:pip[\d.x]*|uv|poetry|pdm|pipenv)\b(?:[^\n`]|\\\n)*?\b(?:install|download|wheel|add|run)|uvx)
        (?:[ \t]+(?:\\\n|[^\s`&|;]+))*?\s+['"]?{NAME}(?![ ]checkout)
    # a list in pyproject.toml or setup.py
    | (?:dependencies|requires)\s*=\s*\[(?:\s*["'][^"'\n]*["'],)*\s*["']{NAME}
    # a list in setup.cfg
    | requires[ ]*=(?:.*\n(?=[ ]))*?[ ]*{NAME}
    # an extra or a version, wherever it is
    | (?<![\w/.-])twistedetcd(?:\[[\w,]+\]|[ ]?[=>~]=[ ]?\d)
    """
)


class IndexTests(SynchronousTestCase):
    """The project does not own its name on PyPI, so pip would install whatever a stranger publishes there."""

    @extended
    def test_no_instruction_requirement_or_message_has_the_bare_name(self):
        paths = [*ROOT.iterdir(), *(path for name in DIRECTORIES for path in (ROOT / name).rglob("*"))]
        found = [
            f"{path.relative_to(ROOT)}: {match[0]}"
            for path in paths
            if path.is_file()
            and not re.search(r"__pycache__|\.egg-info|/build/", str(path.relative_to(ROOT)))
            for match in LOOKUP_PATTERN.finditer(path.read_text(errors="replace"))
        ]
        self.assertEqual([], found)

    def test_check_finds_each_way_to_request_the_name(self):
        for text in (
            "pip install twistedetcd",
            "python -m pip install --upgrade pytest \\\n    twistedetcd",
            "RUN pip3 install 'twistedetcd[s3]'",
            "`pip install twistedetcd-parts`.",
            "uv add twistedetcd",
            "uvx twistedetcd",
            'dependencies = [\n    "attrs",\n    "twistedetcd",\n]',
            "install_requires =\n    attrs\n    twistedetcd\n",
            "twistedetcd>=0.6",
        ):
            self.assertRegex(text, LOOKUP_PATTERN)


@extended
class EditableInstallTests(SynchronousTestCase):
    def test_plugins_of_an_editable_install_are_listed(self):
        """Pip needs the index for setuptools.  It installs into a directory that no other test sees."""
        home = Path(self.mktemp()).absolute()
        shutil.copytree(ROOT / "examples/parts", home / "parts")
        install = [sys.executable, "-I", "-m", "pip", "install", f"--target={home / 'site'}", "-e", "parts"]
        # A .pth file takes effect only in a site directory.
        program = "import site; site.addsitedir('site'); from twistedetcd.launcher import main; main()"
        for command in (install, [sys.executable, "-I", "-c", program, "--list-plugins"]):
            done = subprocess.run(command, cwd=home, capture_output=True, text=True, timeout=600)
            self.assertEqual(0, done.returncode, done.stdout + done.stderr)
        for name in ("sqlite", "unix", "value-limit"):
            self.assertIn(name, done.stdout)
