"""The sdist is a complete copy of the repository."""

import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.tiers import extended

ROOT = Path(__file__).parents[1]


@extended
class ManifestTests(SynchronousTestCase):
    def test_sdist_includes_every_tracked_file(self) -> None:
        if not (ROOT / ".git").exists() or not shutil.which("git"):
            raise SkipTest("needs git and a clone, to list the tracked files")
        tracked = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
        # egg_info lists the sdist's files without copying them. It would also keep those of an earlier list.
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        setup = [sys.executable, "-c", "import setuptools; setuptools.setup()"]
        done = subprocess.run(
            [*setup, "egg_info", f"--egg-base={directory}"], cwd=ROOT, capture_output=True, text=True
        )
        self.assertEqual(0, done.returncode, done.stderr)
        included = set((directory / "twistedetcd.egg-info/SOURCES.txt").read_text().splitlines())
        missing = [name for name in tracked if name not in included and (ROOT / name).exists()]
        self.assertEqual([], missing, "add these to MANIFEST.in")
