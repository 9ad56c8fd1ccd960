"""The examples that embed one member in the supervisor of uvicorn's and gunicorn's workers."""

import contextlib
import json
import os
import resource
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from glob import glob
from pathlib import Path
from threading import Event
from unittest import SkipTest
from urllib.error import HTTPError, URLError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT, READY_SECONDS_MAX, free_ports, script, wait_until
from tests.tiers import if_long
from twistedetcd import errors, sync

EXAMPLES = ROOT / "examples"
NOBODY = 65534
FULL_DISK_FILE_BYTES = 1_000_000
NEVER_EXPIRES_SECONDS = 3600
SHORT_TTL_SECONDS = 3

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


def copy_example(name, home, replacements=(), suffix=""):
    text = (EXAMPLES / name).read_text()
    for old, new in dict(replacements).items():
        assert text.count(old) == 1, (name, old)
        text = text.replace(old, new)
    (home / name).write_text(text + suffix)


class WebServer:
    """A copy of an example on free ports, in a process group of its own."""

    def __init__(self, case, workers=2):
        self.case, self.workers = case, workers
        self.home = Path(case.mktemp()).absolute()
        self.home.mkdir()
        self.log = self.home / "log"
        self.port, self.client_port, self.peer_port = free_ports(3)
        self.endpoint = f"http://127.0.0.1:{self.client_port}"

    def start(self, max_requests=0, flags=(), peers=()):
        environment = {**ENVIRONMENT, "HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.home)}
        options = 'data_dir="app.etcd"'
        if peers:
            environment |= {"MEMBER_ADDRESS": f"127.0.0.1:{self.peer_port}", "MEMBER_PEERS": ",".join(peers)}
        else:
            options += f", listen_client_urls={self.endpoint!r}, advertise_client_urls={self.endpoint!r}"
            options += f", listen_peer_urls='http://127.0.0.1:{self.peer_port}'"
        arguments = self.install({'data_dir="app.etcd"': options}, max_requests)
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [sys.executable, *arguments, *flags],
                cwd=self.home,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.case.addCleanup(self.kill)
        return self

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def wait_for(self, condition, description):
        wait_until(condition, description, self.log, seconds_max=2 * READY_SECONDS_MAX, poll_seconds=0.05)

    def exit_status(self):
        self.wait_for(lambda: self.process.poll() is not None, "the exit")
        return self.process.returncode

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
        except URLError:  # not listening yet
            return False
        return True

    def wait_until_serving(self):
        self.wait_for(self.is_serving, "the application")
        self.wait_for(lambda: self.started_worker_count() >= self.workers, "the workers")
        return self

    def started_worker_count(self):
        return self.log.read_text().count(self.worker_started_text)

    def has_deleted_store_open(self):
        for descriptor in glob("/proc/[0-9]*/fd/*"):
            with contextlib.suppress(OSError):  # It was closed meanwhile, or belongs to another user.
                if os.readlink(descriptor) == f"{self.home.resolve()}/app.etcd/member/snap/db (deleted)":
                    return True
        return False

    def connect(self):
        return self.case.enterContext(sync.connect(self.endpoint))

    def stored_keys(self, prefix):
        """Return the keys that the stopped server has left."""
        urls = dict.fromkeys(("listen_client_urls", "advertise_client_urls"), "http://127.0.0.1:0")
        with sync.serve(data_dir=self.home / "app.etcd", peer_transport="none", **urls) as member:
            return [record.key for record in member.client.range(prefix, prefix + "~").kvs]


class Uvicorn(WebServer):
    worker_started_text = "Application startup complete"

    def install(self, replacements, max_requests):
        # A busy machine must not fail uvicorn's health check.  But uvicorn can also wait this long for a
        # worker that has just ended, so a request must be willing to wait longer.
        settings = f"port={self.port}, workers={self.workers}, timeout_worker_healthcheck=20"
        settings += f", limit_max_requests={max_requests or None}"
        copy_example("uvicorn_supervisor.py", self.home, {**replacements, "port=8000, workers=4": settings})
        copy_example("fastapi_app.py", self.home, suffix=FASTAPI_ROUTES)
        return ["uvicorn_supervisor.py"]


class Gunicorn(WebServer):
    worker_started_text = "worker has loaded the application"

    def install(self, replacements, max_requests):
        hook = f"\ndef post_worker_init(worker):\n    worker.log.info({self.worker_started_text!r})\n"
        copy_example("gunicorn_config.py", self.home, replacements, hook)
        copy_example("flask_app.py", self.home, suffix=FLASK_ROUTES)
        flags = [
            f"--bind=127.0.0.1:{self.port}",
            f"--workers={self.workers}",
            f"--max-requests={max_requests}",
        ]
        return [script("gunicorn"), "--config=gunicorn_config.py", *flags, "flask_app:app"]


class SupervisorRules:
    """What holds under both servers."""

    def serving(self, **options):
        return self.server_class(self).start(**options).wait_until_serving()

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

    def fill_disk(self, server):
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (FULL_DISK_FILE_BYTES,) * 2)
        self.assertRaises(errors.EtcdError, server.connect().put, "large", bytes(FULL_DISK_FILE_BYTES))

    def assert_fails_with(self, server, cause):
        self.assertEqual(1, server.exit_status())
        self.assertIn(cause, server.log.read_text().rpartition("MemberError: ")[2])

    def check_stop(self, send, signal_number, **options):
        server = self.serving(**options)
        server.post(f"/hold/{NEVER_EXPIRES_SECONDS}")
        self.assertEqual(1, server.connect().range("held", "held~").count)
        send(server.process.pid, signal_number)
        self.assertEqual(0, server.exit_status())
        self.assertNotIn("Traceback", server.log.read_text())
        self.assertEqual([], server.stored_keys("held"))

    def test_server_whose_member_cannot_start_exits_with_the_cause_and_starts_no_worker(self):
        server = self.server_class(self)
        with socket.create_server(("127.0.0.1", server.client_port)):
            self.assert_fails_with(server.start(), "already in use")
        self.assertNotRegex(server.log.read_text(), "Started parent process|Booting worker")

    def test_workers_release_their_locks_after_sigterm_to_the_group(self):
        self.check_stop(os.killpg, signal.SIGTERM)

    @if_long
    def test_workers_release_their_locks_after_sigterm_to_the_supervisor(self):
        self.check_stop(os.kill, signal.SIGTERM)

    @if_long
    def test_workers_release_their_locks_after_sigint_to_the_group(self):
        self.check_stop(os.killpg, signal.SIGINT)

    @if_long
    def test_workers_release_their_locks_after_sigint_to_the_supervisor(self):
        self.check_stop(os.kill, signal.SIGINT)

    @if_long
    def test_server_fails_when_its_member_does_although_a_request_waits_for_a_lock(self):
        server = self.serving()
        client = server.connect()
        client.lock("held", NEVER_EXPIRES_SECONDS).acquire()
        self.enterContext(ThreadPoolExecutor(1)).submit(server.post, f"/hold/{NEVER_EXPIRES_SECONDS}")
        server.wait_for(lambda: client.range("held", "held~").count == 2, "the waiting request")
        self.fill_disk(server)
        self.assert_fails_with(server, "File too large")
        server.start().wait_until_serving()  # Nothing is left that holds a port or a file.

    @if_long
    def test_server_fails_when_its_member_does_while_the_workers_start(self):
        server = self.server_class(self).start()
        client = server.connect()
        server.wait_for(lambda: self.first_log_text in server.log.read_text(), "the supervisor")
        client.get("visits")
        self.fill_disk(server)
        self.assertNotEqual(0, server.exit_status())
        self.assertIn("File too large", server.log.read_text())

    @if_long
    def test_reloads_fail_no_request_and_the_server_still_ends_with_its_member(self):
        server = self.serving()
        finish = self.keep_visiting(server)
        for generation in (2, 3):
            server.process.send_signal(signal.SIGHUP)
            count = generation * server.workers
            server.wait_for(lambda count=count: server.started_worker_count() >= count, "the new workers")
        finish()
        self.fill_disk(server)
        self.assert_fails_with(server, "File too large")

    @if_long
    def test_workers_that_reach_their_request_limit_fail_no_request(self):
        server = self.serving(max_requests=10)
        finish = self.keep_visiting(server)
        server.wait_for(lambda: server.started_worker_count() >= 2 * server.workers, "the new workers")
        finish()

    @if_long
    def test_lock_of_a_killed_worker_expires_and_no_other_request_fails(self):
        server = self.serving()
        client = server.connect()
        victim = server.post(f"/hold/{SHORT_TTL_SECONDS}")["pid"]
        os.kill(victim, signal.SIGKILL)
        finish = self.keep_visiting(server)
        client.lock("held").acquire(timeout=READY_SECONDS_MAX)
        server.wait_for(lambda: server.started_worker_count() > server.workers, "the new worker")
        finish()

    @if_long
    def test_two_of_three_hosts_keep_serving_and_the_third_returns(self):
        hosts = [self.server_class(self) for _ in range(3)]
        peers = [f"127.0.0.1:{host.peer_port}" for host in hosts]
        for host in hosts:
            host.start(peers=peers)
        for host in hosts:
            host.wait_until_serving()
        for lost in hosts:  # One of them is the leader.
            lost.kill()
            first, second = (host.wait_until_serving() for host in hosts if host is not lost)
            number = first.visit()
            self.assertGreater(second.visit(), number)
            self.assertGreater(lost.start(peers=peers).wait_until_serving().visit(), number)


class UvicornTests(SupervisorRules, SynchronousTestCase):
    server_class = Uvicorn
    first_log_text = "Started parent process"


class GunicornTests(SupervisorRules, SynchronousTestCase):
    server_class = Gunicorn
    first_log_text = "Listening at"

    @if_long
    def test_preloaded_application_can_use_the_member_when_it_is_imported(self):
        self.check_stop(os.killpg, signal.SIGTERM, flags=["--preload"])

    @if_long
    def test_gevent_workers_release_their_locks(self):
        self.check_stop(os.killpg, signal.SIGTERM, flags=["--worker-class=gevent"])

    @if_long
    def test_workers_of_another_user_use_the_member_of_the_master(self):
        if os.geteuid():
            raise SkipTest("needs root, to act as another user")
        server = self.serving(flags=["--preload", f"--user={NOBODY}", f"--group={NOBODY}"])
        self.assertEqual(NOBODY, server.post(f"/hold/{NEVER_EXPIRES_SECONDS}")["uid"])
        server.process.terminate()
        self.assertEqual(0, server.exit_status())
        self.assertEqual([], server.stored_keys("held"))

    @if_long
    def test_reload_frees_the_store_that_a_defragmentation_has_replaced(self):
        if sys.platform != "linux":
            raise SkipTest("needs Linux's /proc")
        server = self.serving()
        server.connect().defragment()
        self.assertTrue(server.has_deleted_store_open())
        server.process.send_signal(signal.SIGHUP)
        server.wait_for(lambda: not server.has_deleted_store_open(), "the old store's release")

    @if_long
    def test_daemon_runs_the_member(self):
        server = Gunicorn(self)
        pid_file = server.home / "pid"
        server.start(flags=["--daemon", f"--pid={pid_file}", f"--error-logfile={server.log}"])
        server.wait_for(pid_file.exists, "the daemon")
        pid = int(pid_file.read_text())
        self.addCleanup(server.wait_for, lambda: not pid_file.exists(), "the daemon's exit")
        self.addCleanup(os.kill, pid, signal.SIGTERM)
        self.assertEqual(2, server.wait_until_serving().visit())

    @if_long
    def test_new_master_takes_the_member_over_when_the_old_master_stops(self):
        server = self.serving()
        server.process.send_signal(signal.SIGUSR2)
        server.wait_for(lambda: "still in use" in server.log.read_text(), "the new master")
        number = server.visit()
        server.process.terminate()
        self.assertEqual(0, server.exit_status())
        self.assertEqual(number + 1, server.visit())
