"""Start server processes and wait until they are ready."""

import signal
import time
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError, ServerFaultError
from benchmarks.client.messages import PUT, RANGE, STATUS, TXN
from benchmarks.harness.certificate import Certificate
from benchmarks.harness.processes import BenchError, ChildProcesses, child_environment, cpu_seconds, settle
from benchmarks.harness.programs import MemberConfig, Program, member_configs
from twistedetcd.pb.rpc_pb2 import StatusResponse

READY_SECONDS_MAX = 60.0
RETRY_SECONDS = 0.002
SERVER_ERRORS = (OSError, CallError, ServerFaultError)
LOG_ENTRIES = 12_000  # more than the default of --snapshot-count
# The client sends a request only once it fits the HTTP/2 window, of which etcd may hold back a quarter.
TXN_PUTS_MAX, TXN_BYTES_MAX = 100, 49_000


class Server:
    """
    A member process, which the constructor launches. Call `wait_until_ready` before using `client`.

    Attributes:
        start_seconds: Time from the last launch until the first response.
        peers: The other cluster members, whose CPU time is added to this server's.
        log: The file with the output of the last launch.
    """

    client: Client

    def __init__(self, children: ChildProcesses, program: Program, config: MemberConfig) -> None:
        self.name, self.port, self.config = program.name, config.port, config
        self.start_seconds = 0.0
        self.peers: list[Server] = []
        self._children, self._program = children, program
        self._tls = config.certificate and config.certificate.client_context()
        self.log = config.data.with_suffix(".log")
        self.launch()

    def launch(self) -> None:
        """Start the process, which reuses any data in its directory."""
        environment = {**child_environment(), **self._program.extra_environment}
        self.log.parent.mkdir(parents=True, exist_ok=True)
        argv = self._program.argv(self.config)
        with self.log.open("wb") as file:
            self._launched_at = time.monotonic()
            self._process = self._children.spawn(argv, file, environment)
        self.pid = self._process.pid

    def connect(self) -> Client:
        """Open a new client connection, which any thread may use."""
        return Client(self.port, tls=self._tls)

    def wait_until_ready(
        self,
        path: bytes = RANGE,
        request: bytes = messages.range_one(b"absent"),
        seconds_max: float = READY_SECONDS_MAX,
        retry_seconds: float = RETRY_SECONDS,
    ) -> None:
        """Repeat a request, by default a linearizable read, until it succeeds; or raise `BenchError`."""
        while True:
            self.check_running()
            if time.monotonic() > self._launched_at + seconds_max:
                raise BenchError(f"{self.name} did not become ready in time{log_tail(self.log)}")
            try:
                with ExitStack() as on_failure:
                    self.client = on_failure.enter_context(closing(self.connect()))
                    self.client.call(path, request)
                    on_failure.pop_all()
            except SERVER_ERRORS:
                time.sleep(retry_seconds)
            else:
                self.start_seconds = time.monotonic() - self._launched_at
                return

    def check_running(self) -> None:
        """Raise `BenchError` if the process has exited."""
        if self._process.poll() is not None:
            raise BenchError(f"{self.name} ended with status {self._process.returncode}{log_tail(self.log)}")

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Signal the process and wait for it to exit."""
        self.client.close()
        self._children.end(self.pid, number)

    def restart(self) -> float:
        """Stop the member, and return the seconds from its next launch until it acknowledges a put."""
        revision = self.revision()
        self.stop()
        self.launch()
        self.wait_until_ready(PUT, messages.put(b"other"))
        if self.revision() <= revision:
            raise BenchError(f"{self.name} lost revisions in a restart.")
        return self.start_seconds

    def load(self, keys: int, value: bytes = messages.VALUE) -> None:
        """Put ``keys`` keys in large transactions, and wait until the member is idle."""
        step = min(TXN_PUTS_MAX, TXN_BYTES_MAX // (len(value) + 40))
        batches = (range(first, min(first + step, keys)) for first in range(0, keys, step))
        while requests := [messages.put_many(numbers, value) for numbers in islice(batches, 200)]:
            list(self.client.call_each(TXN, requests))
        self.displace_log(min(keys, LOG_ENTRIES))

    def displace_log(self, entries: int) -> None:
        """Make small puts that displace large entries from the Raft log, where they inflate memory use."""
        list(self.client.call_each(PUT, [messages.put(b"other", b"")] * entries, 500))
        self.settle()

    def url(self, path: str) -> str:
        return self.config.client_url + path

    def revision(self) -> int:
        """Return the current store revision, using a linearizable read."""
        return messages.revision_of(self.client.call(RANGE, messages.range_one(b"absent")))

    def leader_term(self) -> int | None:
        """Return the Raft term if this member is the leader, otherwise ``None``."""
        status = StatusResponse.FromString(self.client.call(STATUS, b""))
        return status.raftTerm if status.leader == status.header.member_id else None

    def cpu_seconds(self) -> float:
        """Return the CPU time used so far by this server and its peers."""
        return cpu_seconds(self.pid, *(peer.pid for peer in self.peers))

    def settle(self) -> float:
        """Wait briefly for background work to finish, then return the total CPU time."""
        return settle(self.pid, *(peer.pid for peer in self.peers))


def start(
    children: ChildProcesses, program: Program, directory: Path, certificate: Certificate | None = None
) -> Server:
    """Start a single member with its data under ``directory``, with TLS if it gets a certificate."""
    [config] = member_configs(directory / program.name, 1)
    server = Server(children, program, config._replace(certificate=certificate))
    server.wait_until_ready()
    return server


def start_cluster(
    children: ChildProcesses, program: Program, directory: Path, certificate: Certificate | None = None
) -> Server:
    """Start three members that share the loopback interface and a disk, and return the leader."""
    configs = member_configs(directory / program.name, 3, certificate)
    members = [Server(children, program, config) for config in configs]
    for member in members:
        member.peers = [peer for peer in members if peer is not member]
        member.wait_until_ready()
    return find_leader(members[0])


def find_leader(server: Server) -> Server:
    """Wait until the server or one of its peers is the leader and return it, or raise `BenchError`."""
    end = time.monotonic() + READY_SECONDS_MAX
    while time.monotonic() < end:
        for member in (server, *server.peers):
            if member.leader_term() is not None:
                return member
        time.sleep(RETRY_SECONDS)
    raise BenchError(f"{server.name} elected no leader within {READY_SECONDS_MAX:.0f} s.")


def log_tail(log: Path) -> str:
    """Return the end of an error message, which quotes a log's fatal error, or else its last line."""
    lines = log.read_text(errors="replace").strip().splitlines()
    for line in lines:
        if '"level":"fatal"' in line:  # A member logs its shutdown after this line.
            return f"; it logged: {line}"
    return f"; its log ends with: {lines[-1]}" if lines else "."
