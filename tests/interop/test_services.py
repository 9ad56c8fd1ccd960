"""What docs/deployment.md and its examples say to service managers, tried as these would."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from configparser import RawConfigParser
from http.client import HTTPConnection
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.test_notify import Manager
from tests.interop.servers import ENVIRONMENT, READY, Server, our_server, script, wait_until
from tests.interop.test_docs import DOCS
from tests.test_service import config_of
from twistedetcd.startup.assembly import request_timeout_seconds

FLAGS = (
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
)
DOCKER_STOP_SECONDS = 10.0
END_SECONDS_MAX = 15.0


class SystemdTests(SynchronousTestCase):
    """docs/examples/etcd.service."""

    def setUp(self) -> None:
        unit = RawConfigParser(strict=False, delimiters="=", comment_prefixes="#")
        unit.optionxform = str  # type: ignore[assignment, method-assign]
        unit.read(DOCS / "examples" / "etcd.service")
        self.service = unit["Service"]
        self.manager = Manager(f"@twistedetcd/{os.getpid()}/{self.id()}"[:100])
        self.addCleanup(self.manager.close)

    def launch(self, *program: str) -> Server:
        """A service with the variables that systemd and /etc/default/etcd give it."""
        place = our_server(self.mktemp())
        variables = {f"ETCD_{flag.upper().replace('-', '_')}": place.flag(flag) for flag in FLAGS}
        seconds = int(self.service["WatchdogSec"].removesuffix("s"))
        variables |= {"NOTIFY_SOCKET": self.manager.path, "WATCHDOG_USEC": str(seconds * 1_000_000)}
        assignments = [f"{name}={value}" for name, value in variables.items()]
        server = Server(place.directory, ["env", *assignments, *program], place.port)
        self.addCleanup(server.clean_up)
        server.run()
        return server

    def heard(self, server: Server, state: str) -> list[str]:
        """All that the manager hears up to a word."""
        found: list[str] = []

        def is_there() -> bool:
            found.extend(self.manager.heard())
            return state in found

        wait_until(is_there, state, server.log)
        return found

    def test_unit(self) -> None:
        """It is ready when it serves, lives while it says so, and stops by the signal that the unit names."""
        self.assertEqual("notify", self.service["Type"])
        program, *flags = shlex.split(self.service["ExecStart"])
        server = self.launch(script(Path(program).name), *flags)
        self.assertEqual(["WATCHDOG=1", "READY=1"], self.heard(server, "READY=1"))
        self.assertIn(READY, server.log.read_bytes())
        number = signal.Signals[self.service.get("KillSignal", "SIGTERM")]
        self.assertEqual(-number, server.stop(number))
        self.assertEqual(["STOPPING=1"], self.manager.heard())

    def test_watchdog(self) -> None:
        """When it has been silent for too long, the unit's signal has it say what it does."""
        server = self.launch(script("twistedetcd"))
        self.heard(server, "READY=1")
        self.assertEqual(2, server.stop(signal.Signals[self.service["WatchdogSignal"]]))
        self.assertIn("Current thread", server.log.read_text())

    def test_background(self) -> None:
        """`twistd etcd` names its process before the one that systemd knows has ended, and is watched."""
        pid_file = Path(self.mktemp()).absolute()
        server = self.launch(script("twistd"), f"--pidfile={pid_file}", "--logfile=twistd.log", "etcd")
        assert server.process is not None
        self.assertEqual(0, server.process.wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        pid = int(pid_file.read_text())
        self.assertEqual([f"MAINPID={pid}", "WATCHDOG=1", "READY=1"], self.heard(server, "READY=1"))
        os.kill(pid, signal.SIGTERM)
        self.heard(server, "STOPPING=1")
        wait_until(lambda: not pid_file.exists(), "the daemon to end")


class DockerTests(SynchronousTestCase):
    """docs/examples/Dockerfile."""

    def test_image(self) -> None:
        """Its command serves, its check says whether, and it stops by the signal that the file names."""
        text = (DOCS / "examples" / "Dockerfile").read_text().replace("\\\n", " ")
        steps = dict(re.findall(r"^([A-Z]+) (.*)$", text, re.MULTILINE))
        place = our_server(self.mktemp())
        ports = {"2379": str(place.port), "/var/lib/etcd": str(place.directory)}

        def command(words: str) -> list[str]:
            for there, here in ports.items():
                words = words.replace(there, here)
            return [str(word) for word in json.loads(words)]

        [program] = command(steps["ENTRYPOINT"])
        peer = [f"--{flag}={place.flag(flag)}" for flag in FLAGS if "peer" in flag]
        server = Server(
            place.directory, [script(program), *command(steps["CMD"]), *peer], place.port, afresh=True
        )
        self.addCleanup(server.clean_up)
        [(_, check)] = re.findall(r"^(.*)CMD (.*)$", steps["HEALTHCHECK"])
        python, *arguments = command(check)
        self.assertEqual("python", python)

        def healthy() -> bool:
            done = subprocess.run(
                [sys.executable, *arguments], env=ENVIRONMENT, capture_output=True, check=False
            )
            return done.returncode == 0

        self.assertFalse(healthy())
        server.start()
        self.assertTrue(healthy())
        number = signal.Signals[steps["STOPSIGNAL"]]
        self.assertEqual(-number, server.stop(number))
        self.assertFalse(healthy())

    def test_time_to_stop(self) -> None:
        """With the usual flags a stop fits into what `docker stop` allows, and takes what the page says."""
        config = config_of(self.mktemp())
        election_seconds = config.election_timeout_ms / 1000
        longest = request_timeout_seconds(config) + election_seconds
        self.assertLess(longest, DOCKER_STOP_SECONDS)
        self.assertEqual(5.0 + 3 * election_seconds, longest)


class KubernetesTests(SynchronousTestCase):
    """The probes on the page."""

    def test_probes(self) -> None:
        """Each succeeds on a member that serves."""
        [block] = re.findall(r"```yaml\n(.*?)```", (DOCS / "deployment.md").read_text(), re.DOTALL)
        probes = yaml.safe_load(block)
        self.assertEqual({"startupProbe", "livenessProbe", "readinessProbe"}, set(probes))
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        server.start()
        for name, probe in probes.items():
            self.assertEqual(2379, probe["httpGet"]["port"])
            connection = HTTPConnection("127.0.0.1", server.port, timeout=probe["timeoutSeconds"])
            self.addCleanup(connection.close)
            connection.request("GET", probe["httpGet"]["path"], headers={"User-Agent": "kube-probe/1.31"})
            self.assertEqual(200, connection.getresponse().status, name)
