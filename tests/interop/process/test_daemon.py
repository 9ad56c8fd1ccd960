"""The exit status and the log of ``twistd etcd`` as a daemon."""

import json
import os
import signal
import socket

from tests.interop.process.test_process import END_SECONDS_MAX, ProcessCase
from tests.interop.servers import READY, free_ports, read_complete_lines, script, wait_until
from tests.tiers import if_long


class DaemonTests(ProcessCase):
    """The foreground command reports every failure that does not depend on a quorum."""

    def setUp(self):
        self.status = None
        self.server = self.make(script("twistd"), "etcd")
        self.addCleanup(self.kill)

    def kill(self):
        if self.status == 0:
            os.kill(int((self.server.directory / "twistd.pid").read_text()), signal.SIGKILL)

    def launch(self, *flags):
        self.status = self.server.run(*flags).wait(END_SECONDS_MAX)
        return self.status

    def without_quorum(self):
        """Return flags for a new two-member cluster whose other member never starts."""
        own, other = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        return "--name=a", f"--initial-advertise-peer-urls={own}", f"--initial-cluster=a={own},b={other}"

    def assert_port_reported(self, *flags):
        with socket.create_server(("127.0.0.1", self.server.port)):
            self.assertEqual(1, self.launch(*flags))
        self.assertIn(f"cannot listen on {self.server.endpoint}", self.server.log.read_text())

    @if_long
    def test_daemon_reports_a_client_port_in_use(self):
        self.assert_port_reported()

    def test_daemon_reports_a_client_port_in_use_before_it_has_a_quorum(self):
        self.assert_port_reported(*self.without_quorum())

    def test_first_start_with_a_port_in_use_does_not_block_a_start_with_other_urls(self):
        self.assert_port_reported(*self.without_quorum())
        self.server.process = None
        self.assertEqual(0, self.launch())

    @if_long
    def test_daemon_command_succeeds_without_waiting_for_a_quorum(self):
        """A script can thus start members one after another."""
        self.assertEqual(0, self.launch(*self.without_quorum()))

    def test_daemon_applies_log_flags_and_redirects_standard_streams_to_its_log(self):
        self.assertEqual(0, self.launch("--log-outputs=mine.log,stderr,stdout"))
        for name in ("mine.log", "twistd.log"):
            log = self.server.directory / name
            wait_until(lambda log=log: READY in log.read_bytes(), "the daemon to serve", log)
            lines = read_complete_lines(log).splitlines()
            self.assertEqual(1, sum("starting an etcd server" in json.loads(line)["msg"] for line in lines))
