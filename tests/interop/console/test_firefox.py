"""The console's tests in Debian's Firefox, which Playwright drives over WebDriver BiDi."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.containers import require
from tests.tiers import if_long

ROOT = Path(__file__).parents[3]
DRIVER = Path(sys.prefix, "firefox-driver")
"""An older Playwright, which ``scripts/install.sh`` puts there."""


@if_long
class FirefoxTests(SynchronousTestCase):
    """Over BiDi, Playwright cannot read a request's body, so the tests that intercept writes are missing."""

    def check(self, name):
        require("firefox-esr", str(DRIVER / "bin" / "playwright"))
        environment = os.environ | {
            "CONSOLE_FIREFOX": shutil.which("firefox-esr"),
            "PYTHONPATH": os.pathsep.join(map(str, (DRIVER, ROOT))),
        }
        command = [sys.executable, "-m", "twisted.trial", f"--temp-directory={self.mktemp()}"]
        result = subprocess.run(
            [*command, f"{__package__}.{name}"], env=environment, capture_output=True, text=True, check=False
        )
        self.assertIn("PASSED (successes=1)", result.stdout, result.stdout + result.stderr)

    def test_screen_follows_the_state(self):
        self.check("test_statements.ScreenTests.test_screen_follows_the_state")

    def test_restricted_user_meets_no_dead_end(self):
        self.check("test_statements.AccessTests.test_restricted_user_meets_no_dead_end")

    def test_undo_all_restores_a_deleted_prefix(self):
        self.check("test_console.UndoAllTests.test_undo_all_restores_every_key_of_a_deleted_prefix")
