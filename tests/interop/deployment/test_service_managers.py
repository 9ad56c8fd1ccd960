"""The systemd, Docker and Kubernetes examples of docs/deployment.md work as those tools would run them."""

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

from twisted.trial.unittest import SynchronousTestCase

from tests.cli.daemon.test_notify import Manager
from tests.interop.procedures import DOCS
from tests.interop.servers import ENVIRONMENT, READY, Server, our_server, script, wait_until
from tests.manual import manifests
from tests.service.support import config_of
from tests.tiers import if_long

FLAGS = (
    "name",
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
)
DOCKER_STOP_SECONDS = 10.0
END_SECONDS_MAX = 60.0


class SystemdTests(SynchronousTestCase):
    """docs/examples/etcd.service."""

    def setUp(self) -> None:
        unit = RawConfigParser(strict=False, delimiters="=", comment_prefixes="#")
        unit.optionxform = str  # type: ignore[assignment, method-assign]
        unit.read(DOCS / "examples" / "etcd.service")
        self.unit, self.service = unit["Unit"], unit["Service"]
        self.manager = Manager(f"@twistedetcd/{os.getpid()}/{self.id()}"[:100])
        self.addCleanup(self.manager.close)

    def launch(self, *program: str) -> Server:
        """Start a service with the environment that systemd and /etc/default/etcd give it."""
        template = our_server(self.mktemp())
        variables = {f"ETCD_{flag.upper().replace('-', '_')}": template.flag(flag) for flag in FLAGS}
        seconds = int(self.service["WatchdogSec"].removesuffix("s"))
        variables |= {"NOTIFY_SOCKET": self.manager.path, "WATCHDOG_USEC": str(seconds * 1_000_000)}
        assignments = [f"{name}={value}" for name, value in variables.items()]
        server = Server(template.directory, ["env", *assignments, *program], template.port)
        self.addCleanup(server.clean_up)
        server.run()
        return server

    def wait_for_state(self, server: Server, state: str) -> list[str]:
        """Return the notifications up to and including a state."""
        found: list[str] = []

        def has_arrived() -> bool:
            found.extend(self.manager.received_states())
            return state in found

        wait_until(has_arrived, state, server.log)
        return found

    def test_systemd_unit_notifies_ready_and_stops_on_its_kill_signal(self) -> None:
        self.assertEqual("notify", self.service["Type"])
        program, *flags = shlex.split(self.service["ExecStart"])
        server = self.launch(script(Path(program).name), *flags)
        self.assertEqual(["READY=1", "WATCHDOG=1"], self.wait_for_state(server, "WATCHDOG=1"))
        wait_until(lambda: READY in server.log.read_bytes(), "the log line", server.log)  # a thread writes it
        number = signal.Signals[self.service.get("KillSignal", "SIGTERM")]
        self.assertEqual(-number, server.stop(number))
        self.assertEqual(["STOPPING=1"], self.manager.received_states())

    def test_starting_member_asks_for_more_time(self) -> None:
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        server.environment = {**ENVIRONMENT, "NOTIFY_SOCKET": self.manager.path}
        server.constants = {"twistedetcd.cli.daemon.start_progress.FIRST_INTERVAL_SECONDS": 0.0001}
        server.start()
        self.assertEqual("EXTEND_TIMEOUT_USEC=90000000", self.manager.wait())

    def test_unit_restarts_a_failed_member_for_ever_but_not_a_removed_one(self) -> None:
        self.assertEqual(("0", "on-failure"), (self.unit["StartLimitIntervalSec"], self.service["Restart"]))
        self.assertEqual("0", self.service["RestartPreventExitStatus"])

    @if_long
    def test_watchdog_signal_dumps_the_threads(self) -> None:
        server = self.launch(script("twistedetcd"))
        self.wait_for_state(server, "READY=1")
        self.assertEqual(2, server.stop(signal.Signals[self.service["WatchdogSignal"]]))
        self.assertIn("Current thread", server.log.read_text())
        self.assertEqual("err", self.service["SyslogLevel"])  # The dump has no priority of its own.

    def test_twistd_daemon_notifies_systemd_of_its_main_pid(self) -> None:
        pid_file = Path(self.mktemp()).absolute()
        server = self.launch(script("twistd"), f"--pidfile={pid_file}", "--logfile=twistd.log", "etcd")
        assert server.process is not None
        self.assertEqual(0, server.process.wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        pid = int(pid_file.read_text())
        self.assertEqual(
            [f"MAINPID={pid}", "READY=1", "WATCHDOG=1"], self.wait_for_state(server, "WATCHDOG=1")
        )
        os.kill(pid, signal.SIGTERM)
        self.wait_for_state(server, "STOPPING=1")
        wait_until(lambda: not pid_file.exists(), "the daemon to end")


class DockerTests(SynchronousTestCase):
    """docs/examples/Dockerfile."""

    def test_dockerfile_command_health_check_and_stop_signal_work(self) -> None:
        text = (DOCS / "examples" / "Dockerfile").read_text().replace("\\\n", " ")
        steps = dict(re.findall(r"^([A-Z]+) (.*)$", text, re.MULTILINE))
        template = our_server(self.mktemp())
        ports = {"2379": str(template.port), "/var/lib/etcd": str(template.directory)}

        def command(words: str) -> list[str]:
            for documented, actual in ports.items():
                words = words.replace(documented, actual)
            return [str(word) for word in json.loads(words)]

        [program] = command(steps["ENTRYPOINT"])
        peer = [f"--{flag}={template.flag(flag)}" for flag in FLAGS if "peer" in flag]
        server = Server(
            template.directory, [script(program), *command(steps["CMD"]), *peer], template.port, use_exec=True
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

    def test_default_shutdown_time_fits_into_dockers_stop_timeout(self) -> None:
        config = config_of(self.mktemp())
        election_seconds = config.election_timeout_ms / 1000
        longest = config.request_timeout_seconds + election_seconds
        self.assertLess(longest, DOCKER_STOP_SECONDS)
        self.assertEqual(5.0 + 3 * election_seconds, longest)


class KubernetesTests(SynchronousTestCase):
    """The probes of docs/kubernetes.md."""

    def test_documented_kubernetes_probes_succeed_on_a_serving_member(self) -> None:
        *_, probes = manifests("kubernetes.md")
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
