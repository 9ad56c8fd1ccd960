"""``twistedetcdctl`` against twistedetcd prints what etcdctl 3.6.17 printed against etcd 3.6.17."""

import os

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.commandlines import Runner, groups
from tests.interop.servers import our_server, run, script


class CommandLineTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start("--unsafe-no-fsync")

    def test_output_and_exit_status_match_the_etcdctl_recording(self) -> None:
        """IDs, addresses and times are masked."""
        directory = self.mktemp()
        os.mkdir(directory)
        runner = Runner("", self.server.endpoint, directory)
        for group in groups():
            for step, result in zip(group, runner.run(group), strict=True):
                self.assertEqual(step["gives"], result, step["line"])

    def test_twistedetcdctl_console_script_puts_a_key(self) -> None:
        endpoint = f"--endpoints={self.server.endpoint}"
        self.assertEqual("OK\n", run(script("twistedetcdctl"), endpoint, "put", "a", "1"))
