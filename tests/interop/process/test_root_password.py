"""Real members with ``--root-password-file`` never serve an anonymous client."""

import os
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from signal import SIGKILL
from tempfile import TemporaryDirectory
from threading import Event

import grpc
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.clusters import FAST_ELECTIONS
from tests.interop.mixed_cluster import MixedMembers, eventually, send
from tests.interop.servers import READY, Server, free_ports, open_channel, our_server, script, wait_until
from twistedetcd.pb import rpc_pb2 as pb

PASSWORD = "correct horse"
REFUSAL = "user name is empty"


def http(port: int, path: str, body: str | None = None) -> str:
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET" if body is None else "POST", path, body)
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def send_anonymous_requests(server: Server, done: Event) -> list[str]:
    """Return the responses of a member, until it has refused over both protocols after ``done`` is set."""
    responses = []
    while True:
        is_last = done.is_set()
        with open_channel(server.endpoint) as channel:
            for request in (pb.PutRequest(key=b"k"), pb.RangeRequest(key=b"k", serializable=True)):
                try:
                    responses.append(f"gRPC succeeded: {send(channel, request)}")
                except grpc.RpcError as error:
                    if error.code() is not grpc.StatusCode.UNAVAILABLE:
                        responses.append(f"gRPC: {error.details()}")
        try:
            response = http(server.port, "/v3/kv/range", '{"key": "aw==", "serializable": true}')
            if not response.startswith('{"code":14,'):  # UNAVAILABLE, as over gRPC
                responses.append(f"JSON: {response}")
        except OSError, HTTPException:
            assert not is_last, "the member is ready"
        if is_last and {"gRPC", "JSON"} <= {response[:4] for response in responses}:
            return responses
        done.wait(0.005)


class RootPasswordTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.file = Path(self.mktemp()).absolute()
        self.file.write_text(f"{PASSWORD}\n")
        self.flag = f"--root-password-file={self.file}"

    def create(self, *names: str) -> list[Server]:
        servers = list(MixedMembers(self.mktemp(), names, FAST_ELECTIONS).servers.values())
        for server in servers:
            self.addCleanup(server.clean_up)
        return servers

    def log_in(self, server: Server) -> None:
        request = pb.AuthenticateRequest(name="root", password=PASSWORD)
        eventually(lambda: send(server.channel, request).token, "the login")

    def test_no_anonymous_request_succeeds_while_three_new_members_start_and_are_killed(self) -> None:
        servers, done = self.create("m1", "m2", "m3"), Event()

        def logged(text: bytes) -> list[Server]:
            return [server for server in servers if text in server.log.read_bytes()]

        with ThreadPoolExecutor(len(servers)) as threads:
            clients = [threads.submit(send_anonymous_requests, server, done) for server in servers]
            try:
                for server in servers:
                    server.run(self.flag)
                for text in (b"authentication is off", b"authentication is enabled"):
                    wait_until(lambda text=text: bool(logged(text)), repr(text), poll_seconds=0.002)
                    for server in logged(text):
                        server.stop(SIGKILL)
                        server.run(self.flag)
                wait_until(lambda: logged(READY) == servers, "all members to serve")
            finally:
                done.set()
        for server, client in zip(servers, clients, strict=True):
            self.assertEqual([], [response for response in client.result() if REFUSAL not in response])
            self.assertEqual({"gRPC", "JSON"}, {response[:4] for response in client.result()})
            self.log_in(server)
            self.assertNotIn(PASSWORD, http(server.port, "/debug/vars"))
        for server in servers:
            server.stop()
            for path in server.directory.rglob("*"):  # the log, the WAL and the store
                self.assertFalse(path.is_file() and PASSWORD.encode() in path.read_bytes(), path)

    def test_etcd_members_apply_the_steps(self) -> None:
        *others, ours = self.create("go1", "go2", "m1")
        for server in others:
            server.run()
        eventually(
            lambda: send(others[0].channel, pb.AuthUserAddRequest(name="root", password="old")), "etcd"
        )
        ours.start(self.flag)
        for server in (*others, ours):
            self.log_in(server)

    def test_member_that_waits_is_alive_but_not_ready(self) -> None:
        server, [port] = our_server(self.mktemp()), free_ports(1)
        self.addCleanup(server.clean_up)
        # With this cost, the hash takes days.
        server.run(self.flag, "--bcrypt-cost=31", f"--listen-metrics-urls=http://127.0.0.1:{port}")
        wait_until(lambda: b"authentication is off" in server.log.read_bytes(), "the steps", server.log)
        self.assertEqual("ok\n", http(port, "/livez"))
        self.assertIn("etcd_server_has_leader 1", http(port, "/metrics"))
        self.assertIn("[-]authentication failed", http(port, "/readyz"))
        self.assertIn("AUTHENTICATION NOT ENABLED", http(port, "/health"))
        self.assertRaises(ConnectionRefusedError, http, server.port, "/version")

    def test_twistd_reads_the_file_before_it_changes_its_directory_and_user(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("needs root, to change the owner of files")
        self.file.chmod(0o600)
        parent = Path(self.enterContext(TemporaryDirectory()))  # Another user cannot enter trial's.
        parent.chmod(0o755)
        home = parent / "member"
        twistd = [script("twistd"), "-n", "--pidfile=", "--rundir=data", "--uid=65534", "--gid=65534", "etcd"]
        server = our_server(str(home), twistd)
        self.addCleanup(server.clean_up)
        server.data.mkdir()
        os.chown(server.data, 65534, 65534)
        server.start(f"--root-password-file={os.path.relpath(self.file, home)}", "--data-dir=.")
        self.log_in(server)
