"""The programs of ``examples`` do what they say, each run by its one command."""

from __future__ import annotations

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
from typing import Any

from twisted.trial.unittest import SkipTest, SynchronousTestCase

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

EXAMPLES = Path(__file__).parents[2] / "examples"


class Browser:
    """A window of Chromium, by the WebDriver protocol."""

    def __init__(self, test: SynchronousTestCase) -> None:
        if shutil.which("chromedriver") is None:
            raise SkipTest("needs chromedriver and Chromium: Debian's packages chromium-driver and chromium")
        [port] = free_ports(1)
        driver = subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.PIPE, text=True)
        test.addCleanup(driver.wait, STOP_SECONDS_MAX)
        test.addCleanup(driver.terminate)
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
        test.addCleanup(self._ask, urllib.request.Request(self._url, method="DELETE"))

    def open(self, page: str) -> None:
        """Go to a page."""
        self._post("/url", {"url": page})

    def run(self, script: str) -> Any:
        """Run JavaScript in it; returns what that returns."""
        return self._post("/execute/sync", {"script": script, "args": []})

    def _post(self, path: str, body: Any) -> Any:
        return self._ask(urllib.request.Request(self._url + path, json.dumps(body).encode()))

    def _ask(self, request: urllib.request.Request) -> Any:
        with urllib.request.urlopen(request, timeout=READY_SECONDS_MAX) as answer:
            return json.load(answer)["value"]


class ProgramCase(SynchronousTestCase):
    """Starts examples, and reads what they print."""

    def example(self, name: str, *words: str, **options: Any) -> subprocess.Popen[str]:
        """Start one."""
        process = subprocess.Popen(
            [sys.executable, str(EXAMPLES / name), *words],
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
        """It prints this next."""
        assert process.stdout is not None
        self.assertEqual(line, process.stdout.readline().rstrip("\n"))

    def end(self, process: subprocess.Popen[str]) -> None:
        """It stops when it is told to, and says nothing about that."""
        process.send_signal(signal.SIGTERM)
        self.assertEqual("", process.communicate(timeout=STOP_SECONDS_MAX)[0])


class ClusterTests(ProgramCase):
    """Those that use a cluster."""

    def setUp(self) -> None:
        self.server: Server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()

    def put(self, key: bytes, value: bytes) -> None:
        self.server.call("/etcdserverpb.KV/Put", PutRequest(key=key, value=value))

    def test_jobs(self) -> None:
        """One worker works, and when it is gone, the next."""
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

    def test_settings(self) -> None:
        """It follows each change, and goes back to the default."""
        program = self.example("settings.py", self.server.endpoint)
        self.expect(program, "Hello, world!")
        self.put(b"settings/name", "Zoë".encode())
        self.expect(program, "Hello, Zoë!")
        self.server.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"settings/name"))
        self.expect(program, "Hello, world!")
        self.end(program)

    def test_locked(self) -> None:
        """Commands with one lock run one after the other, and say what they have to."""
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": self.server.endpoint}
        log = Path(self.mktemp())
        command = f"echo begin >> {log}; sleep 0.1; echo end >> {log}; echo said; exit 3"
        programs = [self.example("locked.py", "L", "sh", "-c", command, env=environment) for _ in range(3)]
        for program in programs:
            self.assertEqual("said\n", program.communicate(timeout=STOP_SECONDS_MAX)[0])
            self.assertEqual(3, program.returncode)
        self.assertEqual(["begin", "end"] * 3, log.read_text().split())

    def test_locked_fails(self) -> None:
        """The exit status is not zero if the command dies by a signal or the lock is lost."""
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": self.server.endpoint}
        killed = self.example("locked.py", "K", "sh", "-c", "kill -9 $$", env=environment)
        lost = self.example(
            "locked.py", "L", "sh", "-c", "echo in; cat", env=environment, stdin=subprocess.PIPE
        )
        self.expect(lost, "in")
        self.server.call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"L/", range_end=b"L0"))
        self.assertIn("was lost", lost.communicate(timeout=STOP_SECONDS_MAX)[0])
        self.assertEqual((137, 1), (killed.wait(STOP_SECONDS_MAX), lost.returncode))

    def test_services(self) -> None:
        """A server is in the list while it runs."""
        watching = self.example("services.py", "watch", "web", self.server.endpoint)
        serving = self.example("services.py", "serve", "web", "10.0.0.1:80", self.server.endpoint)
        self.expect(watching, "web: 10.0.0.1:80")
        self.expect(serving, "10.0.0.1:80 serves web")
        self.end(serving)
        self.expect(watching, "web: nobody")
        self.end(watching)


class WebTests(ProgramCase):
    """The web application, which has its own member."""

    def setUp(self) -> None:
        home = Path(self.mktemp())
        home.mkdir()
        self.program = self.example("web.py", "0", cwd=home)
        assert self.program.stdout is not None
        self.page = self.program.stdout.readline().strip()

    def test_changes(self) -> None:
        """A change in one window is pushed to the other ones; they begin with what is there."""
        address = urllib.parse.urlsplit(self.page)

        def ask(method: str, path: str, body: str | None = None) -> http.client.HTTPResponse:
            window = http.client.HTTPConnection(str(address.hostname), address.port, STOP_SECONDS_MAX)
            self.addCleanup(window.close)
            window.request(method, path, body)
            answer = window.getresponse()
            self.addCleanup(answer.close)
            self.assertEqual(200, answer.status)
            return answer

        self.assertIn(b"new EventSource(", ask("GET", "/").read())
        ask("PUT", "/notes/a%20b", "<b>1</b>").read()
        changes = ask("GET", "/changes")

        def told() -> Any:
            line, end = changes.readline(), changes.readline()
            self.assertEqual((b"data: ", b"\n"), (line[:6], end))
            return json.loads(line[6:])

        self.assertEqual({"name": "a b", "text": "<b>1</b>"}, told())
        ask("DELETE", "/notes/a%20b").read()
        self.assertEqual({"name": "a b", "text": None}, told())
        self.end(self.program)

    def test_browser(self) -> None:
        """What is typed into the one window of a browser is read in the other."""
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
