"""The FastAPI and Flask examples, under their production servers."""

import json
import subprocess
import sys
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clusters import Members
from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT, STOP_SECONDS_MAX, free_ports, wait_until
from tests.tiers import if_long
from twistedetcd import sync

COMMANDS = (
    "uvicorn --log-level=error --host=127.0.0.1 --port={} fastapi_app:app",
    "gunicorn --log-level=error --preload --workers=2 --bind=127.0.0.1:{} flask_app:app",
)


class WebExampleTests(SynchronousTestCase):
    root = ROOT

    @if_long
    def test_fastapi_and_flask_examples_keep_working_after_the_leader_is_killed(self):
        members = Members(self.mktemp(), tls=False)
        self.addCleanup(members.clean_up)
        members.start()
        endpoints = ",".join(server.endpoint for server in members.servers.values())
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": endpoints, "HOME": str(members.home)}
        ports, visits = free_ports(2), []
        for command, port in zip(COMMANDS, ports, strict=True):
            words = [sys.executable, "-m", *command.format(port).split()]
            process = subprocess.Popen(words, cwd=self.root / "examples", env=environment)
            self.addCleanup(process.wait, STOP_SECONDS_MAX)
            self.addCleanup(process.terminate)

        def greets(port, greeting):
            try:
                with urlopen(f"http://127.0.0.1:{port}/visits", b"", timeout=30) as response:
                    body = json.load(response)
            except HTTPError as error:
                self.assertEqual(503, error.code)
                return False
            except URLError:  # not listening yet
                return False
            visits.append(body["visit"])
            return body["greeting"] == greeting

        wait_until(lambda: all(greets(port, "Hello") for port in ports * 4), "the applications")
        members.kill(members.leader())
        with sync.connect(members[members.leader()].endpoint) as client:
            client.put("greeting", "Salut")
        wait_until(lambda: all(greets(port, "Salut") for port in ports * 4), "the new greeting")
        self.assertEqual(sorted(set(visits)), visits)
