"""The blocking client in processes that gevent or eventlet has patched."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent
from urllib.error import URLError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clients.test_client_lifetime import run_python
from tests.interop.manual.test_examples import EXAMPLES
from tests.interop.servers import ENVIRONMENT, STOP_SECONDS_MAX, free_ports, wait_until
from tests.tiers import if_long
from twistedetcd.testing.server import ServerMixin

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"
EVENTLET = dedent("""
    import contextlib, io, eventlet

    with contextlib.redirect_stderr(io.StringIO()) as report:
        eventlet.monkey_patch()
    # On Python 3.15, eventlet reports one lock of `threading` itself, even in an empty program.
    assert all(line.startswith("1 RLock(s)") for line in report.getvalue().splitlines()), report.getvalue()
""")
IMPORT = "import sys; from twistedetcd import errors, sync\n"
CONNECT = "client = sync.connect(sys.argv[1].replace('127.0.0.1', 'localhost')); client.get('a')\n"
OLD_THREADS = "import logging, sys; sys.unraisablehook = lambda error: None; logging.disable()\n"
"""Hides what `threading` and eventlet print about any thread that is older than the patch."""
USE = dedent("""
    import os, threading, time

    watch, values = client.watch("a"), []
    reader = threading.Thread(target=lambda: values.append(watch.next(30).kv.value))
    reader.start()  # its wait must let the writer run
    with client.lock("L"):
        client.put("a", "1" * 1_000_000)
    reader.join()
    assert values == [b"1" * 1_000_000]

    if not (child := os.fork()):
        time.sleep(0.3)
        client.put("child", "")
        os._exit(0)
    for _ in range(10):
        client.put("parent", "")
        time.sleep(0.01)
    assert os.waitpid(child, 0)[1] == 0
    assert client.delete("child") == 1
    client.close()

    try:
        sync.serve().__enter__()
        sys.exit("a member started")
    except errors.MemberError as error:
        assert "real threads" in str(error)
""")
CALL_AT_ONCE = dedent("""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda number: client.put(f"at-once/{number}", ""), range(200)))
""")
FORK_DURING_CALLS = dedent("""
    import os, threading, time

    # Each sleep lets the other greenlets take one step, so the forks interrupt each step of a call.
    for steps in range(8):
        caller = threading.Thread(target=client.get, args=["a"])
        caller.start()
        for _ in range(steps):
            time.sleep(0)
        if not (child := os.fork()):
            time.sleep(0.02)
            os._exit(0)
        os.wait4(child, 0)  # this is not patched, so only the child's greenlets run
        caller.join(20)  # after 30 s, an overdue timer would wake a stuck reactor
        assert not caller.is_alive()
""")
WAIT_FOR_CLOCK_THREAD = dedent("""
    import threading
    from twisted.internet import reactor
    from twistedetcd.util.monotonic import MonotonicTimers, monotonic_reactor

    checked = threading.Event()
    MonotonicTimers.wake_if_overdue = lambda timers: checked.set()
    _, stop = monotonic_reactor(reactor)
    assert checked.wait(30)
    stop()
""")


class PatchedProcessTests(ServerMixin, SynchronousTestCase):
    def check(self, *steps):
        run_python(self, "".join([*steps, USE]), self.etcd_server.url)

    def test_client_works_and_forks_if_gevent_patches_after_the_import(self):
        self.check(IMPORT, GEVENT, CONNECT)

    def test_client_works_and_forks_if_eventlet_patches_first(self):
        self.check(EVENTLET, IMPORT, CONNECT)

    def test_clock_thread_runs_if_gevent_patches_only_threads_or_only_sockets(self):
        for unpatched in ("socket", "thread"):
            patch = f"import gevent.monkey; gevent.monkey.patch_all({unpatched}=False)\n"
            run_python(self, patch + WAIT_FOR_CLOCK_THREAD)

    def test_eventlet_greenlets_may_call_at_the_same_time(self):
        run_python(self, EVENTLET + IMPORT + CONNECT + CALL_AT_ONCE, self.etcd_server.url)

    def test_call_finishes_if_another_eventlet_greenlet_forks_meanwhile(self):
        run_python(self, EVENTLET + IMPORT + CONNECT + FORK_DURING_CALLS, self.etcd_server.url)

    @if_long
    def test_calls_may_overlap_with_each_other_and_with_forks_under_gevent(self):
        run_python(self, GEVENT + IMPORT + CONNECT + CALL_AT_ONCE + FORK_DURING_CALLS, self.etcd_server.url)

    @if_long
    def test_eventlet_greenlets_may_share_a_client_that_is_older_than_the_patch(self):
        self.check(OLD_THREADS, IMPORT, CONNECT, EVENTLET, CALL_AT_ONCE)

    @if_long
    def test_client_works_and_forks_if_gevent_patches_first(self):
        self.check(GEVENT, IMPORT, CONNECT)

    @if_long
    def test_client_works_and_forks_if_eventlet_patches_after_the_import(self):
        self.check(IMPORT, EVENTLET, CONNECT)

    @if_long
    def test_client_that_is_older_than_the_patch_keeps_working(self):
        self.check(OLD_THREADS, IMPORT, CONNECT, GEVENT)
        self.check(OLD_THREADS, IMPORT, CONNECT, EVENTLET)

    @if_long
    def test_member_that_is_older_than_the_patch_rejects_calls_and_stops_before_the_exit(self):
        program = f"""
            {OLD_THREADS}
            from twistedetcd import errors
            from twistedetcd.testing.server import temporary_member
            with temporary_member() as member:
                {GEVENT}
                try:
                    raise SystemExit(member.client.put("a", ""))
                except errors.UnsentError as error:
                    assert "real threads" in str(error)
            assert member._embedded.has_stopped  # or the exit could crash
        """
        run_python(self, program)

    @if_long
    def test_flask_example_works_under_gunicorns_gevent_workers_with_and_without_preload(self):
        environment = {**ENVIRONMENT, "ETCDCTL_ENDPOINTS": self.etcd_server.url, "HOME": os.getcwd()}

        def visit(port):
            with urlopen(f"http://127.0.0.1:{port}/visits", b"", timeout=30) as response:
                return json.load(response)["visit"]

        def is_serving(port):
            try:
                return visit(port)
            except URLError:
                return False

        for port, flags in zip(free_ports(2), ([], ["--preload"]), strict=True):
            command = [sys.executable, "-m", "gunicorn", "--log-level=error", "-k", "gevent", "--workers=2"]
            command += [*flags, f"--bind=127.0.0.1:{port}", "flask_app:app"]
            with subprocess.Popen(command, cwd=EXAMPLES, env=environment, stderr=subprocess.PIPE) as process:
                try:
                    wait_until(lambda port=port: is_serving(port), "the application")
                    with ThreadPoolExecutor(8) as pool:
                        self.assertEqual(40, len(set(pool.map(visit, [port] * 40))))
                finally:
                    process.terminate()
                self.assertNotIn(b"Traceback", process.communicate(timeout=STOP_SECONDS_MAX)[1])
