"""Clusters of member processes, a write load, and checks of their consistency."""

import shutil
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM
from threading import Condition, Event, Thread
from typing import Any, NamedTuple

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.certificates import Authority
from tests.interop.servers import (
    ENVIRONMENT,
    READY,
    READY_SECONDS_MAX,
    Server,
    call,
    etcdctls,
    free_ports,
    open_channel,
    script,
    wait_until,
)
from tests.tiers import LONG
from twistedetcd.pb.rpc_pb2 import (
    HashKVRequest,
    Member,
    MemberAddRequest,
    MemberListRequest,
    MemberRemoveRequest,
    PutRequest,
    RangeRequest,
    StatusRequest,
)

FAST_ELECTIONS = ("--heartbeat-interval=50", "--election-timeout=500")
QUICK_CHANGES = () if LONG else ("--strict-reconfig-check=false",)
"""Flags that save the five seconds for which members must be connected before the membership can change."""
COMMAND_SECONDS_MAX = 30.0
RETRIED_CALL_SECONDS_MAX = 2.0
CHANGE_SECONDS_MAX = 20.0
PUT_SECONDS_MAX = 8.0  # longer than a member's request timeout
RETRY_SECONDS = 0.05  # after a failed put
PAUSE_SECONDS = 0.01  # between one client's puts, so that members are not saturated
PROGRESS_SECONDS_MAX = 30.0
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
STATUS = "/etcdserverpb.Maintenance/Status"
MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"


class Ports(NamedTuple):
    """
    A member's ports.

    Attributes:
        client: The client port.
        peer: The port on which it listens for peers.
        advertised: The peer port that other members dial, which may be a proxy's.
    """

    client: int
    peer: int
    advertised: int


class Members:
    """
    A cluster of processes.

    Args:
        directory: Holds the files of all members; must not exist.
        names: The initial members.
        flags: Further flags for each member.
        program: The command to run instead of twistedetcd.
        tls: Whether peers use TLS.
        certificates: Whether peers present and require certificates of the test CA.
        proxied: Takes a member's name and peer port, and returns the port of a proxy for it.
        client_tls: Whether the client ports use TLS, and require certificates of the test CA.

    Attributes:
        servers: All members by name, running or not.
        authority: The CA that signs the members' certificates.
    """

    def __init__(
        self,
        directory: str,
        names: Sequence[str] = ("m1", "m2", "m3"),
        flags: Sequence[str] = (),
        program: Sequence[str] = (),
        tls: bool = True,
        certificates: bool = True,
        proxied: Callable[[str, int], int] = lambda name, port: port,
        client_tls: bool = False,
    ) -> None:
        self.home = Path(directory).absolute()
        self.servers: dict[str, Server] = {}
        self.authority = Authority(self.home / "certificates")
        self.ports: dict[str, Ports] = {}
        self.scheme = "https" if tls else "http"
        self._certificates = tls and certificates
        self._client_tls = client_tls
        self._flags = flags
        self._program = program or [script("twistedetcd")]
        self._proxied = proxied
        self._paused: set[str] = set()
        for name in names:
            self._reserve_ports(name)
        self.initial_cluster_flag = self.initial_cluster(names)
        for name in names:
            self.make(name, self.initial_cluster_flag)

    # Creating members.

    def _reserve_ports(self, name: str) -> None:
        client, peer = free_ports(2)
        self.ports[name] = Ports(client, peer, self._proxied(name, peer))

    def change_peer_ports(self, unused_ports=None) -> None:
        """Give every member a new peer port in all flags; the members must be stopped, and have no proxy."""
        for name, port in zip(self.ports, unused_ports or free_ports(len(self.ports)), strict=True):
            old_url = self.peer_url(name)
            self.ports[name] = Ports(self.ports[name].client, peer=port, advertised=port)
            self.initial_cluster_flag = self.initial_cluster_flag.replace(old_url, self.peer_url(name))
            for server in self.servers.values():
                server.replace_in_flags(old_url, self.peer_url(name))

    def peer_url(self, name: str) -> str:
        """Return a member's advertised peer URL."""
        return f"{self.scheme}://127.0.0.1:{self.ports[name].advertised}"

    def listen_peer_url(self, name: str) -> str:
        """Return the peer URL on which a member listens."""
        return f"{self.scheme}://127.0.0.1:{self.ports[name].peer}"

    def initial_cluster(self, names: Iterable[str]) -> str:
        """Return the ``--initial-cluster`` flag for these members."""
        return "--initial-cluster=" + ",".join(f"{name}={self.peer_url(name)}" for name in names)

    def make(self, name: str, *flags: str) -> Server:
        """Create a member whose ports are reserved, without starting it."""
        home = self.home / name
        home.mkdir()
        ports = self.ports[name]
        client_url = f"{'https' if self._client_tls else 'http'}://127.0.0.1:{ports.client}"
        client_flags = self.tls_flags(f"{name}-server") if self._client_tls else ()
        self.servers[name] = server = Server(
            home,
            [
                *self._program,
                f"--name={name}",
                f"--data-dir={home / 'data'}",
                f"--listen-client-urls={client_url}",
                f"--advertise-client-urls={client_url}",
                f"--listen-peer-urls={self.listen_peer_url(name)}",
                f"--initial-advertise-peer-urls={self.peer_url(name)}",
                *(self.tls_flags(name) if self._certificates else ()),
                *(flag.replace("--peer-", "--") for flag in client_flags),
                *self._flags,
                *flags,
            ],
            ports.client,
        )
        if self._client_tls:
            cert_file, key_file = self.authority.issue(f"{name}-client")
            files = self.authority.ca_file, key_file, cert_file
            server.credentials = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in files))
        return server

    def certificate_hosts(self, name: str) -> list[str]:
        """Return the hosts that a member's peer certificate names."""
        return ["127.0.0.1", "localhost"]

    def tls_flags(self, name: str) -> list[str]:
        """Return a member's flags for mutual peer TLS."""
        cert_file, key_file = self.authority.issue(name, self.certificate_hosts(name))
        return [
            f"--peer-cert-file={cert_file}",
            f"--peer-key-file={key_file}",
            f"--peer-trusted-ca-file={self.authority.ca_file}",
            "--peer-client-cert-auth",
        ]

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    @property
    def live(self) -> list[str]:
        """The names of the members that are running and not paused."""
        return [
            name
            for name, server in self.servers.items()
            if server.process is not None and name not in self._paused
        ]

    # Starting and stopping.

    def start(self, *names: str) -> None:
        """Start these members, by default all, and wait until they serve clients."""
        names = names or tuple(self.servers)
        for name in names:
            self.servers[name].run()
        for name in names:
            self.wait_ready(name)

    def wait_ready(self, name: str) -> None:
        """Wait until a started member serves clients."""
        server = self.servers[name]

        def ready() -> bool:
            assert server.process is not None
            if server.process.poll() is not None:
                raise AssertionError(f"it ended with {server.process.returncode}: {server.log.read_text()}")
            return READY in server.log.read_bytes()

        wait_until(ready, f"{name} to serve", server.log)

    def kill(self, name: str) -> None:
        """Kill a member with SIGKILL."""
        self._paused.discard(name)
        self.servers[name].stop(SIGKILL)

    def stop(self, name: str) -> None:
        """Stop a member with SIGTERM; like etcd, it must exit by that signal."""
        status = self.servers[name].stop(SIGTERM)
        assert status == -SIGTERM, f"{name} ended with {status}: {self.servers[name].log.read_text()}"

    def pause(self, name: str) -> None:
        """Suspend a member; its connections stay open."""
        self._signal(name, SIGSTOP)
        self._paused.add(name)

    def resume(self, name: str) -> None:
        """Resume a suspended member."""
        self._paused.discard(name)
        self._signal(name, SIGCONT)

    def _signal(self, name: str, number: int) -> None:
        process = self.servers[name].process
        assert process is not None, f"{name} does not run"
        process.send_signal(number)

    def wipe(self, name: str) -> None:
        """Delete the data of a stopped member."""
        shutil.rmtree(self.servers[name].data)

    def clean_up(self) -> None:
        """Kill all members and remove their files."""
        for server in self.servers.values():
            if server.process is not None:
                server.process.send_signal(SIGKILL)
        for server in self.servers.values():
            server.clean_up()
        shutil.rmtree(self.home, ignore_errors=True)

    # Queries.

    def call_any(self, path: str, request: Any, seconds_max: float = CHANGE_SECONDS_MAX) -> Any:
        """Send an idempotent request to the live members in turn until one responds."""
        responses: list[Any] = []

        def responded() -> bool:
            for name in self.live:
                with suppress(grpc.RpcError):
                    responses.append(
                        self.servers[name].call(path, request, min(seconds_max, RETRIED_CALL_SECONDS_MAX))
                    )
                    return True
            return False

        wait_until(responded, f"anyone to response {path}")
        return responses[0]

    def status(self, name: str) -> Any:
        return self.servers[name].call(STATUS, StatusRequest(), RETRIED_CALL_SECONDS_MAX)

    def leader(self, names: Sequence[str] = ()) -> str:
        """Wait until one of these members, by default of all live ones, is the leader; return its name."""
        found: list[str] = []

        def has_leader() -> bool:
            for name in names or self.live:
                with suppress(grpc.RpcError):
                    status = self.status(name)
                    if status.leader == status.header.member_id:
                        found.append(name)
            return bool(found)

        wait_until(has_leader, "a leader")
        return found[0]

    def members(self) -> dict[str, Member]:
        """Return the member list by name, or by peer URL for members that have not started."""
        response = self.call_any(MEMBER_LIST, MemberListRequest(linearizable=True))
        return {member.name or member.peerURLs[0]: member for member in response.members}

    def id(self, name: str) -> int:
        """Return a member's ID."""
        members = self.members()
        return int((members.get(name) or members[self.peer_url(name)]).ID)

    def start_etcdctl(
        self, *arguments: str, version: str = "", endpoints: Iterable[str] = ()
    ) -> subprocess.Popen[str]:
        """Start an etcdctl command, by default with the oldest version and all endpoints."""
        if not etcdctls():
            raise SkipTest("needs etcdctl")
        program = etcdctls()[version or min(etcdctls())]
        endpoint_list = ",".join(self.servers[name].endpoint for name in endpoints or self.servers)
        return subprocess.Popen(
            [program, f"--endpoints={endpoint_list}", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**ENVIRONMENT, "ETCDCTL_API": "3"},
        )

    def etcdctl(
        self, *arguments: str, version: str = "", endpoints: Iterable[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Run an etcdctl command to completion."""
        process = self.start_etcdctl(*arguments, version=version, endpoints=endpoints)
        stdout, stderr = process.communicate(timeout=COMMAND_SECONDS_MAX)
        return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)

    # Membership.

    def wait_until_healthy(self) -> None:
        """Wait until the leader has been connected to all peers for long enough to accept a new member."""

        def steady() -> bool:
            name = self.leader()
            taken = MemberAddRequest(peerURLs=[self.peer_url(name)])
            try:
                self.servers[name].call(MEMBER_ADD, taken, CHANGE_SECONDS_MAX)
            except grpc.RpcError as error:
                return bool(error.details() == "etcdserver: Peer URLs already exists")
            return False

        wait_until(steady, "members to be steady")

    def _change(self, path: str, request: Any, is_done: Callable[[], bool]) -> None:
        """
        Change the membership, retrying as the manual says.

        A change can be dropped while the leader changes, and the request then times out.  A leader that
        removes itself can learn of that from a peer, and stop before it responds.
        """

        def changed() -> bool:
            try:
                self.servers[self.leader()].call(path, request, CHANGE_SECONDS_MAX)
            except grpc.RpcError as error:
                if error.details().startswith(
                    ("etcdserver: request timed out", "etcdserver: server stopped")
                ):
                    return is_done()
                if error.details() != "etcdserver: unhealthy cluster":
                    raise
                return False
            return True

        wait_until(changed, f"{path} to be accepted")

    def add(self, name: str, learner: bool = False) -> Server:
        """Add a member to the cluster, without starting it."""
        self._reserve_ports(name)
        url = self.peer_url(name)
        self._change(
            MEMBER_ADD, MemberAddRequest(peerURLs=[url], isLearner=learner), lambda: url in self.members()
        )
        return self.make_joining(name)

    def make_unlisted(self, name: str) -> Server:
        """Create a member with the initial members' flags, which do not list it, without starting it."""
        self._reserve_ports(name)
        return self.make(name, self.initial_cluster_flag)

    def make_joining(self, name: str) -> Server:
        """Create the server of a member that has been added, without starting it."""
        known_urls = {url for member in self.members().values() for url in member.peerURLs}
        names = [one for one in self.ports if self.peer_url(one) in known_urls]
        return self.make(name, "--initial-cluster-state=existing", self.initial_cluster(names))

    def remove(self, name: str) -> None:
        """Remove a member from the cluster, without stopping its process."""
        request = MemberRemoveRequest(ID=self.id(name))
        self._change(
            MEMBER_REMOVE, request, lambda: all(one.ID != request.ID for one in self.members().values())
        )

    def drop(self, name: str) -> Server:
        """Stop tracking a member that has exited; its files stay until cleanup."""
        del self.ports[name]
        return self.servers.pop(name)

    # Consistency checks.

    def hashes(self) -> dict[str, tuple[int, int, int]]:
        """
        Wait until the live members have one revision; return each one's revision, compact revision, hash.
        """
        found: dict[str, tuple[int, int, int]] = {}

        def settled() -> bool:
            found.clear()
            for name in self.live:
                try:
                    response = self.servers[name].call(HASH_KV, HashKVRequest(), RETRIED_CALL_SECONDS_MAX)
                except grpc.RpcError:
                    return False
                found[name] = response.header.revision, response.compact_revision, response.hash
            return len({revision for revision, _, _ in found.values()}) == 1

        wait_until(settled, "all members to be at one revision")
        return found

    def check(self, test: SynchronousTestCase, acknowledged: Mapping[bytes, int]) -> None:
        """
        Assert that every member has each acknowledged write exactly once.

        Args:
            test: The test to fail.
            acknowledged: The revision of each key; every write must have been a put of a new key.
        """
        hashes = self.hashes()
        test.assertEqual(1, len(set(hashes.values())), hashes)
        for name in hashes:
            everything = self.servers[name].call(
                RANGE, RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
            )
            revisions = {kv.key: kv.mod_revision for kv in everything.kvs}
            lost = {key: at for key, at in acknowledged.items() if revisions.get(key) != at}
            test.assertEqual({}, lost, name)
            # After a bump, the list below would take gigabytes.
            test.assertEqual(everything.header.revision - 1, len(revisions), name)
            expected = list(range(2, everything.header.revision + 1))
            test.assertEqual(expected, sorted(revisions.values()), name)


class Load:
    """
    One client per member, each of which keeps putting new keys despite errors.

    Attributes:
        acknowledged: The revision of each acknowledged key.
        puts_by_member: The number of acknowledged puts by member name.
        refused: The number of errors by status and message.
    """

    def __init__(self, members: Members, connect: Callable[[str], grpc.Channel] = open_channel) -> None:
        self._connect = connect
        self.acknowledged: dict[bytes, int] = {}
        self.puts_by_member: dict[str, int] = {}
        self.refused: dict[tuple[str, str], int] = {}
        self._members = members
        self._count = 0
        self._progress = Condition()
        self._writers: dict[str, tuple[Thread, Event]] = {}
        self.write_through(*members.servers)

    def write_through(self, *names: str) -> None:
        """Start writing through further members."""
        for name in names:
            stopped = Event()
            self._count += 1
            prefix = b"%b-%d" % (name.encode(), self._count)  # no key is put twice
            endpoint = self._members[name].endpoint
            writer = Thread(target=self._write, args=(name, prefix, endpoint, stopped))
            self.puts_by_member.setdefault(name, 0)
            self._writers[name] = writer, stopped
            writer.start()

    def leave(self, name: str) -> None:
        """Stop writing through a member."""
        writer, stopped = self._writers.pop(name)
        stopped.set()
        writer.join()

    def stop(self) -> None:
        """Stop all writers."""
        for _, stopped in self._writers.values():
            stopped.set()
        for name in list(self._writers):
            self.leave(name)

    def wait_for_more(self, puts: int, *names: str, seconds_max: float = PROGRESS_SECONDS_MAX) -> None:
        """Wait for this many more acknowledged puts, through each of the named members if any."""
        with self._progress:
            goal = len(self.acknowledged) + puts
            goals = {name: self.puts_by_member[name] + puts for name in names}

            def goal_reached() -> bool:
                return len(self.acknowledged) >= goal and all(
                    self.puts_by_member[one] >= goals[one] for one in goals
                )

            if not self._progress.wait_for(goal_reached, seconds_max):
                raise AssertionError(
                    f"{len(self.acknowledged)} puts acknowledged, {goal} expected; "
                    f"{self.puts_by_member}, {goals}; {self.refused}"
                )

    def _write(self, name: str, prefix: bytes, endpoint: str, stopped: Event) -> None:
        count = 0
        with self._connect(endpoint) as channel:
            while not stopped.is_set():
                key = b"%b-%d" % (prefix, count)
                count += 1
                try:
                    response = call(channel, PUT, PutRequest(key=key, value=key), PUT_SECONDS_MAX)
                except grpc.RpcError as error:
                    with self._progress:
                        status = error.code().name, error.details()
                        self.refused[status] = self.refused.get(status, 0) + 1
                    stopped.wait(RETRY_SECONDS)
                    continue
                with self._progress:
                    self.acknowledged[key] = response.header.revision
                    self.puts_by_member[name] += 1
                    self._progress.notify_all()
                stopped.wait(PAUSE_SECONDS)


class ClusterCase(SynchronousTestCase):
    """A test case with a cluster."""

    members: Members

    def create_cluster(self, *arguments: Any, **options: Any) -> Members:
        """Create a cluster without starting it."""
        self.members = members = Members(self.mktemp(), *arguments, **options)
        self.addCleanup(members.clean_up)
        return members

    def write(self) -> Load:
        """Start writing through all members."""
        load = Load(self.members)
        self.addCleanup(load.stop)
        return load

    def wait_for_exit(self, server: Server, *flags: str) -> tuple[int, str]:
        """Wait for a member to exit by itself, starting it if necessary; return its status and log."""
        process = server.process or server.run(*flags)
        status = process.wait(READY_SECONDS_MAX)
        server.stop(SIGKILL)
        return status, server.log.read_text()

    def stop_load_and_verify(self, load: Load) -> None:
        """Stop the load, and assert that the live members are identical and have all acknowledged writes."""
        load.stop()
        self.assertTrue(load.acknowledged)
        self.members.check(self, load.acknowledged)
