"""The manual's applications under ``twistedetcd run``, with gunicorn, uvicorn and Django."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from configparser import RawConfigParser
from pathlib import Path
from threading import Event
from unittest import SkipTest
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT, READY_SECONDS_MAX, free_ports, script
from tests.interop.supervised import Run, session_pids
from tests.manual import DOCS
from tests.tiers import if_long

EXAMPLES = ROOT / "examples"
NOBODY = 65534
NEVER_EXPIRES_SECONDS = 3600
SHORT_TTL_SECONDS = 3
WORKERS = 2
CTRL_C = b"\x03"
ACTIVATE_SOCKET = """
import os, socket, sys
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
os.set_inheritable(os.dup2(listener.fileno(), 3), True)
os.execve(sys.argv[2], sys.argv[2:], {**os.environ, "LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1"})
"""

# These are appended to the applications.
FASTAPI_ROUTES = """
held = []

@app.post("/hold/{ttl}")
async def hold(ttl: int):
    held.append(await client.lock("held", ttl).acquire())
    return {"pid": os.getpid(), "uid": os.getuid()}
"""
FLASK_ROUTES = """
held = []

@app.post("/hold/<int:ttl>")
def hold(ttl):
    held.append(client.lock("held", ttl).acquire())
    return {"pid": os.getpid(), "uid": os.getuid()}
"""
DJANGO_FILES = {
    "manage.py": """
import os
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
execute_from_command_line()
""",
    "shop/__init__.py": "",
    "shop/models.py": "",
    "shop/settings.py": """
SECRET_KEY, DEBUG, ROOT_URLCONF, INSTALLED_APPS = "test", True, "shop.urls", ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
TEST_RUNNER = "shop.runner.Runner"
""",
    "shop/urls.py": """
from django.http import JsonResponse
from django.urls import path
from shop.etcd import etcd
etcd()  # Django's checks import this module.
urlpatterns = [path("visits", lambda request: JsonResponse({"visit": etcd().put("visits", "")}))]
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
from django.db import migrations
from shop.etcd import etcd
class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: etcd().put("migrated", "yes"))]
""",
    "shop/apps.py": """
from django.apps import AppConfig
from shop.etcd import etcd
class Shop(AppConfig):
    name = "shop"
    def ready(self):
        etcd()  # before the test runner exists
""",
    "shop/tests.py": """
from django.test import TestCase
from shop.etcd import etcd
class Tests(TestCase):
    def test_migration_has_written_its_key(self):
        self.assertEqual(b"yes", etcd().get("migrated").value)
""",
}


class WebServer(Run):
    """A copy of an application under ``run``, on free ports."""

    workers = WORKERS

    def __init__(self, case):
        super().__init__(case)
        [self.port] = free_ports(1)

    def serve(self, *flags, **options):
        return self.start(*self.install(), *flags, **options).wait_until_serving()

    def copy_example(self, name, routes):
        (self.home / name).write_text((EXAMPLES / name).read_text() + "import os\n" + routes)

    def post(self, path):
        with urlopen(f"http://127.0.0.1:{self.port}{path}", b"", timeout=READY_SECONDS_MAX) as response:
            return json.load(response)

    def visit(self):
        return self.post("/visits")["visit"]

    def is_serving(self):
        try:
            self.visit()
        except HTTPError as error:
            self.case.assertEqual(503, error.code)
            return False
        except URLError, ConnectionResetError:  # not listening yet
            return False
        return True

    def wait_until_serving(self):
        self.wait_for(self.is_serving, "the application")
        self.wait_for_started_workers(self.workers)
        return self

    def wait_for_started_workers(self, count):
        self.wait_for(lambda: self.log.read_text().count(self.worker_started_text) >= count, "the workers")


class Uvicorn(WebServer):
    worker_started_text = "Application startup complete"

    def install(self):
        self.copy_example("fastapi_app.py", FASTAPI_ROUTES)
        # A busy machine must not fail uvicorn's health check.  But uvicorn can also wait this long for a
        # worker that has just ended, so a request must be willing to wait longer.
        flags = [f"--port={self.port}", f"--workers={self.workers}", "--timeout-worker-healthcheck=20"]
        return [script("uvicorn"), *flags, "fastapi_app:app"]


class Gunicorn(WebServer):
    worker_started_text = "worker has loaded the application"

    def install(self):
        hook = f"def post_worker_init(worker):\n    worker.log.info({self.worker_started_text!r})\n"
        (self.home / "gunicorn.conf.py").write_text(hook)
        self.copy_example("flask_app.py", FLASK_ROUTES)
        return [
            script("gunicorn"),
            f"--bind=127.0.0.1:{self.port}",
            f"--workers={self.workers}",
            "flask_app:app",
        ]


class Django(WebServer):
    worker_started_text = "Starting"
    workers = 1

    def install(self):
        documented = re.findall(
            r"```py\n# (shop/\w+\.py)\n(.*?)```", (DOCS / "asyncio.md").read_text(), re.DOTALL
        )
        (self.home / "shop/migrations").mkdir(parents=True)
        for name, text in (DJANGO_FILES | dict(documented)).items():
            (self.home / name).write_text(text)
        return [sys.executable, "-u", "manage.py", "runserver", str(self.port)]


class ServerRules:
    """What holds under both production servers."""

    def serving(self, *flags, **options):
        return self.server_class(self).serve(*flags, **options)

    def keep_visiting(self, server):
        """Send requests until the returned function is called.  It asserts that each was counted once."""
        done, numbers = Event(), [server.visit()]

        def visit():
            while not done.wait(0.02):
                try:
                    numbers.append(server.visit())
                except OSError as error:
                    # A worker that ends may close a connection that it has accepted, but not yet read.
                    if not isinstance(
                        getattr(error, "reason", error), ConnectionResetError | BrokenPipeError
                    ):
                        raise

        def finish():
            done.set()
            visiting.result()
            numbers.append(server.visit())
            self.assertEqual(list(range(numbers[0], numbers[0] + len(numbers))), numbers)

        visiting = self.enterContext(ThreadPoolExecutor(1)).submit(visit)
        self.addCleanup(done.set)
        return finish

    def check_stop(self, server, stop=lambda server: server.process.terminate()):
        server.post(f"/hold/{NEVER_EXPIRES_SECONDS}")
        self.assertEqual(1, server.connect().range("held", "held~").count)
        stop(server)
        self.assertEqual(0, server.exit_status())
        self.assertNotIn("Traceback", server.log.read_text())
        self.assertEqual([], server.stored_keys("held"))

    def test_workers_release_their_locks_after_sigterm(self):
        self.check_stop(self.serving())

    @if_long
    def test_workers_release_their_locks_after_ctrl_c(self):
        self.check_stop(self.serving(has_terminal=True), lambda server: os.write(server.terminal, CTRL_C))

    @if_long
    def test_server_ends_with_its_member_although_a_request_waits_for_a_lock(self):
        server = self.serving()
        client = server.connect()
        client.lock("held", NEVER_EXPIRES_SECONDS).acquire()
        self.enterContext(ThreadPoolExecutor(1)).submit(server.post, f"/hold/{NEVER_EXPIRES_SECONDS}")
        server.wait_for(lambda: client.range("held", "held~").count == 2, "the waiting request")
        server.fill_disk()
        self.assertEqual(1, server.exit_status())
        self.assertIn("File too large", server.log.read_text())
        server.serve()  # Nothing is left that holds a port or a file.

    @if_long
    def test_reloads_fail_no_request(self):
        server = self.serving()
        finish = self.keep_visiting(server)
        for generation in (2, 3):
            server.process.send_signal(signal.SIGHUP)
            server.wait_for_started_workers(generation * WORKERS)
        finish()

    @if_long
    def test_lock_of_a_killed_worker_expires_and_no_other_request_fails(self):
        server = self.serving()
        client = server.connect()
        os.kill(server.post(f"/hold/{SHORT_TTL_SECONDS}")["pid"], signal.SIGKILL)
        finish = self.keep_visiting(server)
        client.lock("held").acquire(timeout=READY_SECONDS_MAX)
        server.wait_for_started_workers(WORKERS + 1)
        finish()

    @if_long
    def test_worker_starts_while_the_quorum_is_lost_and_serves_once_it_is_back(self):
        server, other = self.server_class(self), Run(self)
        for run, name in ((server, "web"), (other, "other")):
            run.flags |= {"name": name, "initial-cluster": f"web={server.peer_url},other={other.peer_url}"}
        other.start("sleep", str(NEVER_EXPIRES_SECONDS))
        victim = server.serve().post(f"/hold/{SHORT_TTL_SECONDS}")["pid"]
        other.process.terminate()
        other.exit_status()
        os.kill(victim, signal.SIGKILL)
        server.wait_for_started_workers(WORKERS + 1)
        other.start("sleep", str(NEVER_EXPIRES_SECONDS))
        server.wait_until_serving()
        self.assertIsNone(server.process.poll())


class UvicornTests(ServerRules, SynchronousTestCase):
    server_class = Uvicorn

    @if_long
    def test_member_outlives_the_reload_of_a_changed_file_and_ctrl_c_releases_the_locks(self):
        server = Uvicorn(self)
        server.workers = 1
        number = server.serve("--reload", has_terminal=True).visit()
        (server.home / "fastapi_app.py").touch()
        server.wait_for_started_workers(2)
        self.assertEqual(number + 1, server.visit())
        self.check_stop(server, lambda server: os.write(server.terminal, CTRL_C))


class GunicornTests(ServerRules, SynchronousTestCase):
    server_class = Gunicorn

    @if_long
    def test_preloaded_workers_release_their_locks(self):
        self.check_stop(self.serving("--preload"))

    @if_long
    def test_gevent_workers_release_their_locks_with_and_without_preload(self):
        for flags in ([], ["--preload"]):
            self.check_stop(self.serving("--worker-class=gevent", *flags))

    @if_long
    def test_workers_of_another_user_use_the_member(self):
        if os.geteuid():
            raise SkipTest("needs root, to act as another user")
        server = self.serving("--preload", f"--user={NOBODY}", f"--group={NOBODY}")
        self.assertEqual(NOBODY, server.post(f"/hold/{NEVER_EXPIRES_SECONDS}")["uid"])
        server.process.terminate()
        self.assertEqual(0, server.exit_status())
        self.assertEqual([], server.stored_keys("held"))

    @if_long
    def test_gunicorn_serves_on_the_socket_that_systemd_has_activated(self):
        server = Gunicorn(self)
        command = [word for word in server.install() if not word.startswith("--bind=")]
        server.start(*command, prefix=[sys.executable, "-c", ACTIVATE_SOCKET, str(server.port)])
        self.assertEqual(2, server.wait_until_serving().visit())

    @if_long
    def test_command_of_the_systemd_unit_serves_and_stops_on_sigterm_to_the_main_process(self):
        unit = RawConfigParser()
        unit.read_string((DOCS / "examples" / "app.service").read_text())
        self.assertEqual("mixed", unit["Service"]["KillMode"])
        words = shlex.split(unit["Service"]["ExecStart"])
        self.assertEqual(["/opt/app/bin/twistedetcd", "run"], words[:2])
        program, *arguments = words[words.index("--") + 1 :]
        server = Gunicorn(self)
        server.workers = 4
        server.install()
        server.start(script(Path(program).name), f"--bind=127.0.0.1:{server.port}", *arguments)
        self.check_stop(server.wait_until_serving())


class DjangoTests(SynchronousTestCase):
    @if_long
    def test_member_outlives_the_reloads_of_runserver_and_stops_after_ctrl_c(self):
        server = Django(self).serve(has_terminal=True)
        number = server.visit()

        def has_reloaded():
            (server.home / "shop/urls.py").touch()  # Django may not have read the first time stamp yet.
            return "changed, reloading" in server.log.read_text()

        server.wait_for(has_reloaded, "the reload")
        self.assertGreater(server.wait_until_serving().visit(), number)
        os.write(server.terminal, CTRL_C)
        self.assertEqual(0, server.exit_status())
        server.wait_for(lambda: not session_pids(server.process.pid), "every process to end")

    @if_long
    def test_runserver_and_its_child_end_after_sigterm(self):
        server = Django(self).serve()
        server.process.terminate()
        self.assertEqual(0, server.exit_status())
        self.assertEqual([], session_pids(server.process.pid))

    def test_test_runner_gives_the_migrations_and_the_tests_its_own_member(self):
        project = Django(self)
        project.install()
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": project.endpoint}  # Nothing listens there.
        command = [sys.executable, "manage.py", "test"]
        done = subprocess.run(
            command, cwd=project.home, env=environment, capture_output=True, text=True, timeout=120
        )
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertIn("Ran 1 test", done.stderr)


class EmbeddedExampleTests(SynchronousTestCase):
    @if_long
    def test_replicated_jobs_example_leaves_its_block_on_sigterm(self):
        address = f"127.0.0.1:{free_ports(1)[0]}"
        command = [sys.executable, EXAMPLES / "replicated_jobs.py", self.mktemp(), address, address]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, env=ENVIRONMENT, text=True, **pipes) as process:
            self.addCleanup(process.kill)
            self.assertIn("ready at", process.stdout.readline())
            process.terminate()
            self.assertEqual(0, process.wait(READY_SECONDS_MAX), process.stderr.read())
