"""The console scripts with an output that has no reader."""

import os
import signal
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase


class BrokenPipeTests(SynchronousTestCase):
    def test_tools_die_from_sigpipe_without_a_traceback(self):
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        for tool in ("ctl", "utl"):
            command = [
                sys.executable,
                "-c",
                f"from twistedetcd.cli.{tool}.main import main; main()",
                "--help",
            ]
            done = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, check=False)
            self.assertEqual((-signal.SIGPIPE, b""), (done.returncode, done.stderr), tool)
