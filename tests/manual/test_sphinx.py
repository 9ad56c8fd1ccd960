"""Sphinx and pydoctor build the manual, as in `make docs`."""

import os
import subprocess
import sys
from importlib.util import find_spec

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.manual import DOCS
from tests.tiers import extended, if_long

HANG_SECONDS = 3600
"""Beside the other long tests, pydoctor gets a fraction of a core, and can take over ten minutes."""


@extended
class SphinxTests(SynchronousTestCase):
    def test_sphinx_builds_the_manual_without_warnings(self) -> None:
        if not all(map(find_spec, ("sphinx", "myst_parser", "furo"))):
            raise SkipTest("needs the docs extra, which `make docs` installs")
        command = [sys.executable, "-m", "sphinx", "--quiet", "--nitpicky", "--builder=dummy"]
        done = subprocess.run(
            [*command, "-c", DOCS / "_tools", DOCS, self.mktemp()],
            capture_output=True,
            text=True,
            timeout=HANG_SECONDS,
            check=False,
        )
        self.assertEqual((0, ""), (done.returncode, done.stderr))


@extended
class PydoctorTests(SynchronousTestCase):
    @if_long
    def test_pydoctor_builds_the_api_reference_without_warnings(self) -> None:
        if find_spec("pydoctor") is None:
            raise SkipTest("needs the docs extra, which `make docs` installs")
        pages = os.path.abspath(self.mktemp())  # it runs in another directory
        command = [sys.executable, "-m", "pydoctor", "--html-output", pages, "twistedetcd"]
        done = subprocess.run(
            command, cwd=DOCS.parent, capture_output=True, text=True, timeout=HANG_SECONDS, check=False
        )
        self.assertEqual(0, done.returncode, done.stdout[-2000:])
