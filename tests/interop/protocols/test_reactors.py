"""The protocols on each supported reactor."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT
from tests.tiers import LONG

ROOT = Path(__file__).parents[3]
REACTORS = ("epoll", "poll", "select", "asyncio") if LONG else ("select", "asyncio")
SECONDS_MAX = 60.0


class ReactorTests(SynchronousTestCase):
    """The grpcio tests use every reactor feature; ``make test-reactors`` runs the other tests too."""

    def test_grpcio_tests_pass_on_every_reactor(self) -> None:
        running = {}
        for reactor in REACTORS:
            command = [sys.executable, "-m", "twisted.trial", f"--reactor={reactor}"]
            command += [
                f"--temp-directory={Path(self.mktemp()).absolute()}",
                "tests.protocols.grpc.test_grpcio",
            ]
            running[reactor] = subprocess.Popen(
                command,
                cwd=ROOT,
                env=ENVIRONMENT,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
        for reactor, process in running.items():
            output, _ = process.communicate(timeout=SECONDS_MAX)
            self.assertEqual(0, process.returncode, f"{reactor}: {output}")
            self.assertIn("PASSED", output)
