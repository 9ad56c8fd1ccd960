"""The member as a process: startup, startup errors, signals and exit statuses."""

import contextlib
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, READY, Server, our_server, script, wait_until
from tests.tiers import LONG, if_long
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
END_SECONDS_MAX = 60.0
MESSAGE_BYTES_MAX = 2_097_152


class ProcessCase(SynchronousTestCase):
    """A test case with a twistedetcd process."""

    def setUp(self) -> None:
        self.server = self.make()

    def make(self, *program: str, use_exec: bool = False) -> Server:
        """Create another member; the arguments are as for `our_server`."""
        server = our_server(self.mktemp(), program, use_exec=use_exec)
        self.addCleanup(server.clean_up)
        return server

    def fails_to_start(self, server: Server, *flags: str) -> str:
        """Assert that a member exits with status 1, and return its single error message."""
        process = server.run(*flags)
        self.assertEqual(1, process.wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        output = server.log.read_text()
        self.assertNotIn("Traceback", output)
        [message] = [
            line["msg"]
            for line in map(json.loads, output.splitlines())
            if line["level"] in ("error", "fatal")
        ]
        self.assertNotIn("\n", message)
        return str(message)

    def error_of(self, path: str, raw: bytes) -> tuple[grpc.StatusCode, str]:
        """Return the status and message of a call that must fail."""
        call = self.server.channel.unary_unary(path)
        with self.assertRaises(grpc.RpcError) as caught:
            call(raw, timeout=END_SECONDS_MAX)
        return caught.exception.code(), caught.exception.details()


class LifecycleTests(ProcessCase):
    def test_console_script_exits_by_sigterm_or_sigint_and_keeps_its_data(self) -> None:
        server = self.make(use_exec=True).start()
        for number in (signal.SIGTERM, signal.SIGINT):
            server.call(PUT, PutRequest(key=b"a", value=b"%d" % number))
            self.assertEqual(-number, server.stop(number))
            server.start()
            self.assertEqual(b"%d" % number, server.call(RANGE, RangeRequest(key=b"a")).kvs[0].value, number)

    def test_idle_client_connection_does_not_delay_shutdown(self) -> None:
        self.server.start()
        self.server.call(PUT, PutRequest(key=b"a"))
        assert self.server.process is not None
        self.server.process.send_signal(signal.SIGTERM)
        self.assertEqual(-signal.SIGTERM, self.server.process.wait(5.0))

    def test_twistd_daemon_serves_and_removes_its_pid_file_on_sigterm(self) -> None:
        pid_file, log = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        server = self.make(script("twistd"), f"--pidfile={pid_file}", f"--logfile={log}", "etcd")
        self.assertEqual(0, server.run().wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        wait_until(lambda: log.exists() and READY in log.read_bytes(), "the daemon to serve", log)
        pid = int(pid_file.read_text())

        def kill() -> None:
            if pid_file.exists():
                os.kill(pid, signal.SIGKILL)

        self.addCleanup(kill)
        server.call(PUT, PutRequest(key=b"a", value=b"1"))
        self.assertEqual(b"1", server.call(RANGE, RangeRequest(key=b"a")).kvs[0].value)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not pid_file.exists(), "the daemon to end", log)
        self.assertNotIn("Traceback", log.read_text())

    def test_twist_runs_a_member_with_its_own_log(self) -> None:
        log = Path(self.mktemp()).absolute()
        server = self.make(script("twist"), f"--log-file={log}", "--log-format=text", "etcd")
        server.run("--log-level=error")
        wait_until(
            lambda: log.exists() and b"serving client traffic" in log.read_bytes(),
            "the member to serve",
            server.log,
        )
        server.call(PUT, PutRequest(key=b"a", value=b"1"))
        self.assertEqual(-signal.SIGTERM, server.stop(signal.SIGTERM))
        for text in ("are ignored with twist", "closed etcd server"):
            self.assertEqual(1, log.read_text().count(text), text)
        self.assertNotIn("Traceback", log.read_text())

    def test_twist_reports_why_a_member_cannot_start(self) -> None:
        server = self.make(script("twist"), "etcd")
        self.assertEqual(1, server.run("--backend=nosql").wait(END_SECONDS_MAX))
        server.process = None
        self.assertIn("unknown backend 'nosql'", server.log.read_text())
        self.assertNotIn("Traceback", server.log.read_text())

    def test_twistd_daemon_that_cannot_start_reports_it_and_leaves_no_pid_file(self) -> None:
        pid_file, log = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        server = self.make(script("twistd"), f"--pidfile={pid_file}", f"--logfile={log}", "etcd")
        process = server.run("--backend=nosql")
        self.assertEqual(1, process.wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        self.assertIn("unknown backend", server.log.read_text())
        self.assertNotIn("CannotStartError", server.log.read_text())
        self.assertIn("unknown backend 'nosql'", log.read_text())
        self.assertNotIn("Traceback", log.read_text())
        self.assertFalse(pid_file.exists())

    def test_second_member_on_a_data_directory_waits_for_the_first_to_exit(self) -> None:
        """It can be stopped while it waits."""
        self.server.start()
        self.server.call(PUT, PutRequest(key=b"a", value=b"1"))
        second = self.make()
        for number in (signal.SIGTERM, signal.SIGINT, None):
            second.run(f"--data-dir={self.server.data}")
            wait_until(lambda: b"in use" in second.log.read_bytes(), "it to see the other one", second.log)
            if number is not None:
                self.assertEqual(-number, second.stop(number))
                self.assertNotIn("Traceback", second.log.read_text())
        self.server.stop()
        wait_until(lambda: READY in second.log.read_bytes(), "it to take over", second.log)
        self.assertEqual(b"1", second.call(RANGE, RangeRequest(key=b"a")).kvs[0].value)


class SignalTests(ProcessCase):
    """The process exits on signals as etcd does, without a traceback."""

    def test_sigint_stops_a_member_that_inherited_it_as_ignored(self) -> None:
        server = self.make("sh", "-c", 'trap "" INT; exec "$@"', "sh", script("twistedetcd"))
        server.start()
        self.assertEqual(-signal.SIGINT, server.stop(signal.SIGINT))

    def test_repeated_signals_stop_the_member_without_a_traceback(self) -> None:
        process = self.server.start().process
        assert process is not None
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGINT, signal.SIGTERM) * 3:
            process.send_signal(number)
        self.assertIn(process.wait(END_SECONDS_MAX), (-signal.SIGTERM, -signal.SIGINT))
        self.server.process = None
        self.assertNotIn("Traceback", self.server.log.read_text())

    def test_sigquit_dumps_all_threads_and_exits_with_status_2(self) -> None:
        """Go programs do the same."""
        self.server.start("--fsync-in=thread")
        self.assertEqual(2, self.server.stop(signal.SIGQUIT))
        logged = self.server.log.read_text()
        self.assertIn("Current thread 0x", logged)
        self.assertGreater(logged.count("Thread 0x"), 1)
        self.assertIn("in mainLoop", logged)

    @if_long
    def test_full_disk_at_shutdown_is_logged_as_one_fatal_message(self) -> None:
        # The limit stands for a full disk.  It counts for any file, so the log goes through a pipe.
        piped = 'sh -c \'echo $$ > pid; exec "$@"\' sh "$@" 2>&1 | cat'
        for failed_before in (False, True):
            server = self.make("sh", "-c", piped, "sh", script("twistedetcd"))
            server.start("--backend-batch-interval=1h")  # so that something is left to write
            server.call(PUT, PutRequest(key=b"a"))
            pid = int((server.directory / "pid").read_text())
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (1, 1))
            if failed_before:
                with self.assertRaises(grpc.RpcError):
                    server.call(PUT, PutRequest(key=b"a"))
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
                os.kill(pid, signal.SIGTERM)
            assert server.process is not None
            server.process.wait(END_SECONDS_MAX)
            lines = [line for line in server.log.read_text().splitlines() if line.startswith("{")]
            self.assertNotIn("Traceback", str(lines))
            [logged] = [line["msg"] for line in map(json.loads, lines) if line["level"] == "fatal"]
            self.assertRegex(logged, r"^stopping the member: .*File too large")


class FailureExitTests(ProcessCase):
    def test_daemon_removes_its_pid_file_when_its_member_fails(self) -> None:
        pid_file, log = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        server = self.make(script("twistd"), f"--pidfile={pid_file}", f"--logfile={log}", "etcd")
        self.assertEqual(0, server.run().wait(END_SECONDS_MAX), server.log.read_text())
        server.process = None
        wait_until(lambda: log.exists() and READY in log.read_bytes(), "the daemon to serve", log)
        resource.prlimit(int(pid_file.read_text()), resource.RLIMIT_FSIZE, (1, 1))
        with self.assertRaises(grpc.RpcError):
            server.call(PUT, PutRequest(key=b"a"))
        wait_until(lambda: not pid_file.exists(), "the pid file to go", log)

    def test_failing_application_exits_even_if_it_never_stops_its_member(self) -> None:
        program = Path(self.mktemp()).absolute()
        program.write_text(FAILING)
        reactor_ran = [sys.executable, str(program)]
        reactor_did_not = [script("twistd"), "--nodaemon", "--pidfile=", f"--python={program}"]
        for command in (reactor_ran, reactor_did_not):
            done = subprocess.run(
                command,
                capture_output=True,
                text=True,
                env={**ENVIRONMENT, "PYTHONPATH": os.pathsep.join(sys.path), "ETCD_DATA_DIR": self.mktemp()},
                timeout=END_SECONDS_MAX,
            )
            self.assertEqual(1, done.returncode, done)
            self.assertIn("RuntimeError: the application's own", done.stdout + done.stderr)


FAILING = """
import os, sys
from twisted.application.service import Application, Service
from twisted.internet import reactor
from twistedetcd.config import parse
from twistedetcd.service import EtcdService

class Other(Service):
    def startService(self):
        raise RuntimeError("the application's own")

flags = ["--data-dir=" + os.environ["ETCD_DATA_DIR"], "--fsync-in=thread", "--peer-transport=none"]
flags += [f"--{name}-client-urls=http://127.0.0.1:0" for name in ("listen", "advertise")]
etcd = EtcdService(parse(flags, {}, open))
etcd.ready.addCallback(lambda _: reactor.callLater(0, reactor.stop))
if __name__ == "__main__":
    reactor.callWhenRunning(etcd.startService)
    reactor.run()
    Other().startService()
application = Application("mine")
etcd.setServiceParent(application)
Other().setServiceParent(application)
"""


class RefusedStartTests(ProcessCase):
    """A startup error is one message, with the exit status that scripts expect from etcd."""

    def run_script(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run the console script to its end."""
        return subprocess.run(
            [script("twistedetcd"), *arguments],
            capture_output=True,
            text=True,
            env=ENVIRONMENT,
            timeout=END_SECONDS_MAX,
        )

    def test_unknown_flag_or_invalid_value_exits_with_status_2(self) -> None:
        for flag, reason in (
            ("--no-such-flag", "flag provided but not defined: -no-such-flag"),
            ("--max-txn-ops=x", 'invalid value "x" for flag -max-txn-ops'),
        ):
            done = self.run_script(flag)
            self.assertEqual(2, done.returncode, done)
            self.assertIn(reason, done.stderr)

    def test_positional_argument_exits_with_status_1(self) -> None:
        done = self.run_script("word")
        self.assertEqual(1, done.returncode, done)
        self.assertEqual('"word" is not a valid flag\n', done.stderr)

    def test_foreign_file_in_the_wal_directory_is_named_and_left_alone(self) -> None:
        wal = self.server.data / "member" / "wal"
        wal.mkdir(parents=True)
        (wal / "notes.txt").write_text("mine")
        self.assertIn("notes.txt", self.fails_to_start(self.server))
        self.assertEqual(["notes.txt"], [path.name for path in wal.iterdir()])

    def test_file_in_place_of_the_data_directory_is_named_in_the_error(self) -> None:
        self.server.data.write_text("")
        self.assertIn(str(self.server.data), self.fails_to_start(self.server))

    def test_unreadable_data_directory_is_named_in_the_error(self) -> None:
        for path in ("", "member", "member/wal", "member/snap") if LONG else ("", "member/wal"):
            server = self.make(*without_privileges(), script("twistedetcd"))
            directory = server.data / path
            directory.mkdir(parents=True)
            directory.chmod(0)
            self.addCleanup(directory.chmod, 0o700)
            message = self.fails_to_start(server)
            self.assertIn("Permission denied", message)
            self.assertIn(str(directory), message)

    def test_port_in_use_is_named_in_the_error(self) -> None:
        self.server.start()
        second = self.make()
        url = f"http://{self.server.endpoint}"
        message = self.fails_to_start(second, f"--listen-client-urls={url}", f"--advertise-client-urls={url}")
        self.assertIn(self.server.endpoint, message)

    def test_member_refuses_to_start_with_a_backend_but_no_wal(self) -> None:
        self.server.start()
        self.server.call(PUT, PutRequest(key=b"a"))
        self.server.stop()
        for path in (self.server.data / "member" / "wal").iterdir():
            path.unlink()
        self.assertIn("holds no WAL", self.fails_to_start(self.server))


def without_privileges() -> tuple[str, ...]:
    """Return a command prefix that makes file permissions apply even to root, or skip the test."""
    if os.geteuid():
        return ()
    setpriv = shutil.which("setpriv")
    if setpriv is None:
        raise SkipTest("root may read everything; needs setpriv, or another user")
    privileges = "-dac_override,-dac_read_search"
    return setpriv, f"--bounding-set={privileges}", f"--inh-caps={privileges}"


class WireTests(ProcessCase):
    """HTTP endpoints and invalid calls get the same responses as from etcd."""

    def setUp(self) -> None:
        super().setUp()
        self.server.start("--unsafe-no-fsync")

    def get(self, path: str) -> tuple[int, str | None, bytes]:
        """Status, content type and body over HTTP/1.1."""
        connection = HTTPConnection("127.0.0.1", self.server.port, timeout=END_SECONDS_MAX)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.getheader("Content-Type"), response.read()
        finally:
            connection.close()

    def test_health_endpoint_reports_a_serving_member(self) -> None:
        status, _, body = self.get("/health")
        self.assertEqual((200, {"health": "true", "reason": ""}), (status, json.loads(body)))
        self.assertEqual((status, body), self.get("/health?serializable=true")[::2])

    def test_version_endpoint_reports_server_cluster_and_storage_versions(self) -> None:
        status, kind, body = self.get("/version")
        self.assertEqual((200, "application/json"), (status, kind))
        versions = json.loads(body)
        self.assertEqual({"etcdserver", "etcdcluster", "storage"}, set(versions))
        self.assertTrue(all(version.startswith("3.6.") for version in versions.values()), versions)

    def test_unknown_http_path_returns_404(self) -> None:
        self.assertEqual((404, b"404 page not found\n"), self.get("/nothing")[::2])

    def test_oversized_grpc_message_is_rejected_with_both_sizes(self) -> None:
        """The connection stays usable."""
        raw = PutRequest(key=b"a", value=bytes(MESSAGE_BYTES_MAX)).SerializeToString()
        expected = f"grpc: received message larger than max ({len(raw)} vs. {MESSAGE_BYTES_MAX})"
        self.assertEqual((grpc.StatusCode.RESOURCE_EXHAUSTED, expected), self.error_of(PUT, raw))
        self.server.call(PUT, PutRequest(key=b"a"))

    def test_oversized_request_is_rejected_and_writes_nothing(self) -> None:
        raw = PutRequest(key=b"a", value=bytes(1_572_864)).SerializeToString()
        expected = (grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large")
        self.assertEqual(expected, self.error_of(PUT, raw))
        self.assertEqual(0, self.server.call(RANGE, RangeRequest(key=b"a")).count)

    def test_unknown_method_or_service_is_named_in_the_error(self) -> None:
        for path, text in (
            ("/etcdserverpb.KV/Foo", "unknown method Foo for service etcdserverpb.KV"),
            ("/foo.Bar/Baz", "unknown service foo.Bar"),
        ):
            self.assertEqual((grpc.StatusCode.UNIMPLEMENTED, text), self.error_of(path, b""))
