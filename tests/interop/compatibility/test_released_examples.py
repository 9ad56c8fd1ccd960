"""
The examples of every release, and the client and recipe programs of its manual, work with the current code.

Each test of today's examples gets a subclass for every release that has the example.  The releases are those
with a recorded surface, and their files come from the git history.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.client import test_doc_examples
from tests.compatibility.surface import RECORDINGS
from tests.interop.manual import test_examples, test_greeter, test_web_examples
from tests.interop.releases import FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, unpack_release
from tests.interop.replication import test_auto_cluster
from tests.interop.servers import ENVIRONMENT
from tests.tiers import if_long

RELEASES = sorted(path.stem.removeprefix("surface-") for path in RECORDINGS.glob("surface-*.txt"))


class PluginMixin:
    def test_example_plugins_pass_their_own_tests(self):
        done = subprocess.run(
            [sys.executable, "-m", "twisted.trial", "twistedetcd_parts"],
            cwd=self.root / "examples" / "parts",
            env=ENVIRONMENT,
            capture_output=True,
            text=True,
            timeout=600,
        )
        self.assertEqual(0, done.returncode, done.stdout + done.stderr)
        self.assertIn("successes=", done.stdout)


SUITES = {
    "Greeter": ((test_greeter.GreeterTests,), 0),
    "Cluster": ((test_examples.ClusterTests,), 1),
    "Web": ((test_examples.WebTests,), 1),
    "Plugin": ((PluginMixin, SynchronousTestCase), 1),
    "ClientGuide": ((test_doc_examples.ClientGuideTests,), 1),
    "LockFailure": ((test_examples.LockFailureTests,), 2),
    "WebFramework": ((test_web_examples.WebExampleTests,), 2),
    "AsyncioGuide": ((test_doc_examples.AsyncioGuideTests,), 2),
    "RecipeGuide": ((test_doc_examples.RecipeGuideTests,), 3),
    "ReplicatedJobs": ((test_auto_cluster.ExampleTests,), 3),
}
"""The base classes of each suite, and how many of `EARLY_RELEASES` predate its examples."""
EARLY_RELEASES = FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE


class ReleaseMixin:
    """Points ``root`` at the files of the commit ``release``."""

    def setUp(self):
        self.root = unpack_release(Path(self.mktemp()).absolute(), self.release, ".")
        for package in ("twistedetcd", "twisted"):  # only the current code may be importable
            shutil.rmtree(self.root / package)
        super().setUp()


def release_suites():
    for name, (bases, predating_count) in SUITES.items():
        for release in RELEASES:
            if release not in EARLY_RELEASES[:predating_count]:
                attributes = {"release": release, "__module__": __name__}
                yield if_long(type(f"{name}Tests_{release}", (ReleaseMixin, *bases), attributes))


globals().update({suite.__name__: suite for suite in release_suites()})
