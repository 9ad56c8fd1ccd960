"""A process whose log is a full pipe keeps serving, and exits."""

import contextlib
import os
import signal
import socket
import subprocess
from urllib.request import ProxyHandler, build_opener

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, free_ports, script, wait_until
from tests.tiers import if_long

END_SECONDS_MAX = 30.0


class BlockedLogTests(SynchronousTestCase):
    def start(self, *command: str) -> None:
        """Run a member whose standard output and error are a FIFO."""
        os.makedirs(directory := self.mktemp())
        os.mkfifo(path := os.path.join(directory, "log"))
        self.reader = self.enterContext(open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb"))
        os.set_blocking(self.reader.fileno(), True)
        self.path = path
        flags = [f"--{kind}-client-urls=http://127.0.0.1:{self.port}" for kind in ("listen", "advertise")]
        flags.append(f"--listen-peer-urls=http://127.0.0.1:{self.peer_port}")
        with open(path, "wb") as log:
            if self.is_full_at_start:
                self.fill()
            self.process = subprocess.Popen(
                [*command, *flags], cwd=directory, stdout=log, stderr=log, env=ENVIRONMENT
            )
        self.addCleanup(self.process.wait)
        self.addCleanup(self.process.kill)

    def setUp(self):
        self.port, self.peer_port = free_ports(2)
        self.is_full_at_start = False

    def fill(self) -> None:
        with open(os.open(self.path, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as filler:
            while filler.write(b"\n"):
                pass

    def assert_serves_and_exits(self, *command: str) -> None:
        self.start(*command)
        self.assertTrue(any(b"serving client traffic" in line for line in self.reader))
        self.fill()
        with socket.create_connection(("127.0.0.1", self.peer_port), END_SECONDS_MAX) as peer:
            peer.sendall(b"\x16")  # a TLS handshake, which is logged and rejected
            with contextlib.suppress(ConnectionResetError):
                peer.recv(1)
        url = f"http://127.0.0.1:{self.port}/metrics"
        with build_opener(ProxyHandler({})).open(url, timeout=END_SECONDS_MAX) as response:
            self.assertIn(b"twistedetcd_log_dropped_lines_total{", response.read())
        self.process.terminate()
        self.assertEqual(-signal.SIGTERM, self.process.wait(END_SECONDS_MAX))

    @if_long
    def test_full_log_pipe_does_not_block_the_member(self):
        self.assert_serves_and_exits(script("twistedetcd"))

    @if_long
    def test_full_log_pipe_does_not_block_a_member_under_twistd(self):
        self.assert_serves_and_exits(script("twistd"), "-n", "--logfile=-", "etcd")

    @if_long
    def test_full_log_pipe_does_not_block_a_member_under_twist(self):
        self.assert_serves_and_exits(script("twist"), "--log-format=text", "etcd")

    def test_warning_of_the_configuration_does_not_block_the_start(self):
        def is_listening() -> bool:
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", self.port)) == 0

        self.is_full_at_start = True
        self.start("env", "ETCD_MISSPELLED=1", script("twistedetcd"))
        wait_until(is_listening, "the client port", seconds_max=END_SECONDS_MAX)
        self.assertTrue(any(b"ETCD_MISSPELLED" in line for line in self.reader))

    @if_long
    def test_exit_waits_a_bounded_time_to_write_the_fatal_message_to_a_full_log_pipe(self):
        """A reader that resumes late still gets the message."""
        self.is_full_at_start = True
        with socket.create_server(("127.0.0.1", self.port)):
            self.start(script("twistedetcd"))
            self.assertRaises(subprocess.TimeoutExpired, self.process.wait, 3)
            self.assertIn(b'"level":"fatal"', self.reader.read())
            self.start(script("twistedetcd"))
            self.assertEqual(1, self.process.wait(END_SECONDS_MAX))
