"""The TCP gateway as a process: its systemd notifications, log and exit status."""

import json
import os
import signal
import socket
import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.cli.daemon.test_notify import Manager
from tests.interop.servers import ENVIRONMENT, Server, free_ports, script, wait_until

END_SECONDS_MAX = 60.0


class GatewayProcessTests(SynchronousTestCase):
    def test_gateway_notifies_readiness_logs_and_runs_until_sigterm(self) -> None:
        manager = Manager(f"@twistedetcd/{os.getpid()}/gateway")
        self.addCleanup(manager.close)
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        listen, unused_port = free_ports(2)
        flags = (f"--listen-addr=127.0.0.1:{listen}", f"--endpoints=127.0.0.1:{unused_port}")
        command = ["env", f"NOTIFY_SOCKET={manager.path}", script("twistedetcd"), "gateway", "start", *flags]
        server = Server(home, command, listen)
        self.addCleanup(server.clean_up)
        process = server.run()
        heard: list[str] = []

        def is_ready() -> bool:
            heard.extend(manager.received())
            return "READY=1" in heard

        wait_until(is_ready, "READY=1", server.log)
        for number in (signal.SIGUSR1, signal.SIGUSR2):
            process.send_signal(number)
        with socket.create_connection(("127.0.0.1", listen), END_SECONDS_MAX) as client:
            self.assertEqual(b"", client.recv(1))  # there is no member
        self.assertEqual(-signal.SIGTERM, server.stop())
        self.assertEqual(["STOPPING=1"], manager.received())
        messages = [json.loads(line)["msg"] for line in server.log.read_text().splitlines()]
        self.assertEqual("ready to proxy client requests", messages[0])
        self.assertRegex(messages[1], f"^member 127.0.0.1:{unused_port} is unreachable: ")
        self.assertEqual(["received signal; shutting down"], messages[2:])

    def test_invalid_gateway_flag_is_named_with_a_help_hint(self) -> None:
        for flag, reason in (
            ("--retry-delay=5", 'invalid argument "5" for "--retry-delay" flag: time: missing unit'),
            ("--endpoints=a", 'invalid argument "a" for "--endpoints" flag: '),
            ("--retry=5s", "unknown flag: --retry"),
        ):
            command = [script("twistedetcd"), "gateway", "start", flag]
            done = subprocess.run(
                command, capture_output=True, text=True, env=ENVIRONMENT, timeout=END_SECONDS_MAX
            )
            self.assertEqual(1, done.returncode, done)
            message, hint = done.stderr.splitlines()
            self.assertTrue(message.startswith(reason), message)
            self.assertEqual("Try 'twistedetcd gateway --help' for the flags.", hint)
