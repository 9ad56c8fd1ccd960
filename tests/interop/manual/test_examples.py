"""The programs in ``examples`` work as documented."""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import (
    ENVIRONMENT,
    READY_SECONDS_MAX,
    STOP_SECONDS_MAX,
    Server,
    free_ports,
    our_server,
    wait_until,
)
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest

EXAMPLES = ROOT / "examples"


class Browser:
    """A Chromium window, controlled through WebDriver."""

    def __init__(self, test: SynchronousTestCase) -> None:
        if shutil.which("chromedriver") is None:
            raise SkipTest("needs chromedriver and Chromium: Debian's packages chromium-driver and chromium")
        [port] = free_ports(1)
        # Chromium leaves its profile and a socket behind, and the paths of mktemp are too long for a socket.
        environment = {**os.environ, "TMPDIR": test.enterContext(TemporaryDirectory())}
        command = ["chromedriver", f"--port={port}"]
        driver = subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, env=environment, process_group=0
        )
        test.addCleanup(driver.wait, STOP_SECONDS_MAX)
        # Chromium's processes can outlive the session, and write to the profile while it is being removed.
        test.addCleanup(os.killpg, driver.pid, signal.SIGKILL)
        assert driver.stdout is not None
        test.addCleanup(driver.stdout.close)
        while "started successfully" not in (line := driver.stdout.readline()):
            assert line, "chromedriver has ended"
        flags = ["--headless", "--disable-background-networking", "--disable-sync", "--no-first-run"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")  # Chromium does not start as root otherwise
        self._url = f"http://127.0.0.1:{port}/session"
        wanted = {"browserName": "chrome", "goog:chromeOptions": {"args": flags}}
        session = self._post("", {"capabilities": {"alwaysMatch": wanted}})
        self._url += f"/{session['sessionId']}"
        test.addCleanup(self._send, urllib.request.Request(self._url, method="DELETE"))

    def open(self, page: str) -> None:
        """Go to a page."""
        self._post("/url", {"url": page})

    def run(self, script: str) -> Any:
        """Run JavaScript and return its result."""
        return self._post("/execute/sync", {"script": script, "args": []})

    def _post(self, path: str, body: Any) -> Any:
        return self._send(urllib.request.Request(self._url + path, json.dumps(body).encode()))

    def _send(self, request: urllib.request.Request) -> Any:
        with urllib.request.urlopen(request, timeout=READY_SECONDS_MAX) as response:
            return json.load(response)["value"]


class ProgramCase(SynchronousTestCase):
    """Starts examples, and reads what they print."""

    root = ROOT

    def example(self, name: str, *words: str, **options: Any) -> subprocess.Popen[str]:
        """Start an example."""
        process = subprocess.Popen(
            [sys.executable, str(self.root / "examples" / name), *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            **{"env": ENVIRONMENT, **options},
        )
        assert process.stdout is not None
        self.addCleanup(process.stdout.close)
        self.addCleanup(process.wait, STOP_SECONDS_MAX)
        self.addCleanup(process.kill)
        return process

    def expect(self, process: subprocess.Popen[str], line: str) -> None:
        """Assert the next line of output."""
        assert process.stdout is not None
        self.assertEqual(line, process.stdout.readline().rstrip("\n"))

    def end(self, process: subprocess.Popen[str]) -> None:
        """Assert that SIGTERM stops an example without further output."""
        process.send_signal(signal.SIGTERM)
        self.assertEqual("", process.communicate(timeout=STOP_SECONDS_MAX)[0])


class ConnectedProgramCase(ProgramCase):
    """Starts a member for the examples that connect to a cluster."""

    def setUp(self) -> None:
        self.server: Server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()

    def put(self, key: bytes, value: bytes) -> None:
        self.server.call("/etcdserverpb.KV/Put", PutRequest(key=key, value=value))


class ClusterTests(ConnectedProgramCase):
    def test_jobs_example_fails_over_to_the_next_worker(self) -> None:
        self.put(b"jobs/1", b"one")
        first = self.example("jobs.py", "first", self.server.endpoint)
        self.expect(first, "first leads")
        self.expect(first, "first did jobs/1")
        second = self.example("jobs.py", "second", self.server.endpoint)
        self.end(first)
        self.put(b"jobs/2", b"two")
        self.expect(second, "second leads")
        self.expect(second, "second did jobs/2")
        done = self.server.call("/etcdserverpb.KV/Range", RangeRequest(key=b"done/", range_end=b"done0"))
        self.assertEqual([b"ONE", b"TWO"], [record.value for record in done.kvs])

    def test_settings_example_prints_the_updated_value_and_the_default_after_a_delete(self) -> None:
        program = self.example("settings.py", self.server.endpoint)
        self.expect(program, "Hello, world!")
        self.put(b"settings/name", "Zoë".encode())
        self.expect(program, "Hello, Zoë!")
        self.server.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"settings/name"))
        self.expect(program, "Hello, world!")
        self.end(program)

    def test_lock_example_runs_commands_one_at_a_time_and_relays_output_and_exit_status(self) -> None:
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": self.server.endpoint}
        log = Path(self.mktemp())
        command = f"echo begin >> {log}; sleep 0.1; echo end >> {log}; echo said; exit 3"
        programs = [self.example("locked.py", "L", "sh", "-c", command, env=environment) for _ in range(3)]
        for program in programs:
            self.assertEqual("said\n", program.communicate(timeout=STOP_SECONDS_MAX)[0])
            self.assertEqual(3, program.returncode)
        self.assertEqual(["begin", "end"] * 3, log.read_text().split())

    def test_services_example_lists_a_server_only_while_it_runs(self) -> None:
        watching = self.example("services.py", "watch", "web", self.server.endpoint)
        serving = self.example("services.py", "serve", "web", "10.0.0.1:80", self.server.endpoint)
        self.expect(watching, "web: 10.0.0.1:80")
        self.expect(serving, "10.0.0.1:80 serves web")
        self.end(serving)
        self.expect(watching, "web: nobody")
        self.end(watching)


class LockFailureTests(ConnectedProgramCase):
    def test_locked_example_fails_if_the_command_is_killed_or_the_lock_is_lost(self) -> None:
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": self.server.endpoint}
        killed = self.example("locked.py", "K", "sh", "-c", "kill -9 $$", env=environment)
        lost = self.example(
            "locked.py", "L", "sh", "-c", "echo in; cat", env=environment, stdin=subprocess.PIPE
        )
        self.expect(lost, "in")
        self.server.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"L/", range_end=b"L0"))
        self.assertIn("was lost", lost.communicate(timeout=STOP_SECONDS_MAX)[0])
        self.assertEqual((137, 1), (killed.wait(STOP_SECONDS_MAX), lost.returncode))


class WebTests(ProgramCase):
    """The web application, which has its own member."""

    def setUp(self) -> None:
        home = Path(self.mktemp())
        home.mkdir()
        self.program = self.example("web.py", "0", cwd=home)
        assert self.program.stdout is not None
        self.page = self.program.stdout.readline().strip()

    def test_web_example_streams_existing_notes_and_then_changes(self) -> None:
        address = urllib.parse.urlsplit(self.page)

        def request(method: str, path: str, body: str | None = None) -> http.client.HTTPResponse:
            connection = http.client.HTTPConnection(str(address.hostname), address.port, STOP_SECONDS_MAX)
            self.addCleanup(connection.close)
            connection.request(method, path, body)
            response = connection.getresponse()
            self.addCleanup(response.close)
            self.assertEqual(200, response.status)
            return response

        self.assertIn(b"new EventSource(", request("GET", "/").read())
        request("PUT", "/notes/a%20b", "<b>1</b>").read()
        changes = request("GET", "/changes")

        def next_event() -> Any:
            line, end = changes.readline(), changes.readline()
            self.assertEqual((b"data: ", b"\n"), (line[:6], end))
            return json.loads(line[6:])

        self.assertEqual({"name": "a b", "text": "<b>1</b>"}, next_event())
        request("DELETE", "/notes/a%20b").read()
        self.assertEqual({"name": "a b", "text": None}, next_event())
        self.end(self.program)

    def test_note_typed_in_one_browser_appears_in_another(self) -> None:
        typing, reading = Browser(self), Browser(self)
        for browser in (typing, reading):
            browser.open(self.page)
        typing.run("""
            document.querySelector("[name=name]").value = "milk";
            document.querySelector("[name=text]").value = "<i>2 l";
            document.querySelector("button").click();
        """)
        seen = "return document.querySelector('dl').innerText"
        wait_until(lambda: bool(reading.run(seen)), "the note")
        self.assertEqual("milk\n<i>2 l", reading.run(seen))
        self.end(self.program)
