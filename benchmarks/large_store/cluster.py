"""The members that hold the store, and the state that they are expected to have."""

import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.codec import CallError
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.programs import MemberConfig, Program, member_configs
from benchmarks.harness.servers import Server, find_leader
from benchmarks.large_store.dataset import Dataset
from benchmarks.large_store.memory_limits import MemoryLimits
from benchmarks.large_store.monitors import Writes, disk_bytes, writing
from twistedetcd.pb import rpc_pb2

POLL_SECONDS = 0.02
HASH_KV = b"/etcdserverpb.Maintenance/HashKV"
ADD, PROMOTE, REMOVE = (b"/etcdserverpb.Cluster/Member" + name for name in (b"Add", b"Promote", b"Remove"))
_SNAPSHOT_SENT = b'"sending database snapshot"'


@dataclass(frozen=True)
class Settings:
    """
    What the runs of all servers have in common.

    Attributes:
        dataset: The contents of the store.
        ctl: The path of ``etcdctl`` or ``twistedetcdctl``.
        utl: The path of ``etcdutl`` or ``twistedetcdutl``.
        puts_per_second: The write load during defragmentation and replacement.
        timeout_seconds: The limit on each wait.
        copies: How many copies of the store the steps need at once.
        memory_bytes: The limit on the memory of each member and tool, with its page cache, if any.
        backend: twistedetcd's backend.
    """

    dataset: Dataset
    ctl: Path
    utl: Path
    puts_per_second: float
    timeout_seconds: float
    copies: float
    memory_bytes: int | None = None
    backend: str = "lmdb"

    @property
    def disk_bytes_max(self) -> int:
        """The space for the copies, each with overwritten keys and concurrent writes, and for the WALs."""
        return round(1.25 * self.copies * self.dataset.estimated_bytes) + 2 * 10**9

    @property
    def quota_bytes(self) -> int:
        """A quota that no step reaches."""
        return 2 * self.dataset.estimated_bytes + 2 * 10**9


class Cluster:
    """
    The members of one server implementation, initially none.

    Attributes:
        members: The running members.
        revisions: The possible store revisions; a put that failed may have been applied.
        write_errors: The errors of all puts that failed in `under_writes`.
    """

    def __init__(
        self,
        children: ChildProcesses,
        limits: MemoryLimits,
        program: Program,
        directory: Path,
        settings: Settings,
    ) -> None:
        self.program, self.directory, self.settings = program, directory, settings
        self.members: list[Server] = []
        self.revisions = range(1, 2)
        self.write_errors: list[str] = []
        self._children = children
        self._limits = limits
        self._used_bytes = 0

    def close(self) -> None:
        """Close the connections to the members."""
        for member in self.members:
            member.client.close()

    def leader(self) -> Server:
        self.members[0].peers = self.members[1:]
        return find_leader(self.members[0])

    def new_config(self, name: str) -> MemberConfig:
        """Return the configuration of a single-member cluster, with ports that are free now."""
        [config] = member_configs(self.directory, 1)
        config = config._replace(name=name, data=self.directory / name)
        return config._replace(cluster=f"{name}={config.peer_url}")

    def start(self, config: MemberConfig, *flags: str) -> Server:
        """Start a member, and wait until it serves a serializable read at the current revision."""
        common = (
            f"--quota-backend-bytes={self.settings.quota_bytes}",
            "--strict-reconfig-check=false",  # it would delay each membership change by five seconds
        )
        argv = [*self._limits.build_prefix(config.name), *self.program.argv(config), *common, *flags]
        member = Server(self._children, replace(self.program, argv=lambda config: argv), config)
        read = rpc_pb2.RangeRequest(key=messages.key(0), revision=self.revisions[0], serializable=True)
        timeout = self.settings.timeout_seconds
        member.wait_until_ready(messages.RANGE, read.SerializeToString(), timeout, POLL_SECONDS)
        self.members.append(member)
        return member

    def stop(self, member: Server, number: signal.Signals = signal.SIGTERM) -> None:
        member.stop(number)
        self.members.remove(member)

    def destroy(self, member: Server) -> None:
        """Kill a member and delete its data."""
        self.stop(member, signal.SIGKILL)
        shutil.rmtree(member.config.data)

    def add_member(self, config: MemberConfig) -> Server:
        """Add a learner, start it, promote it, and wait until it serves a linearizable read."""
        leader = self.leader()
        add = rpc_pb2.MemberAddRequest(peerURLs=[config.peer_url], isLearner=True)
        added = rpc_pb2.MemberAddResponse.FromString(self.call(leader, ADD, add.SerializeToString())).member
        configs = [*(member.config for member in self.members), config]
        cluster = ",".join(f"{one.name}={one.peer_url}" for one in configs)
        member = self.start(config._replace(cluster=cluster), "--initial-cluster-state=existing")
        promote = rpc_pb2.MemberPromoteRequest(ID=added.ID).SerializeToString()
        self._call_until_accepted(leader, PROMOTE, promote, "in sync with leader")
        # A learner can be promoted while it is still behind; this read waits until it has caught up.
        read = messages.range_one(b"absent")
        self._call_until_accepted(member, messages.RANGE, read, "not supported for learner", "timed out")
        return member

    def _call_until_accepted(self, member: Server, path: bytes, request: bytes, *refusals: str) -> None:
        """Repeat an RPC as long as its error contains one of ``refusals``."""

        def is_accepted() -> bool:
            try:
                self.call(member, path, request)
            except CallError as error:
                if not any(refusal in str(error) for refusal in refusals):
                    raise
                return False
            return True

        self.wait(is_accepted, f"{member.config.name} to accept {path.decode()}")

    def remove_member(self, member: Server) -> None:
        """Kill a member, delete its data, and remove it from the membership."""
        remove = rpc_pb2.MemberRemoveRequest(ID=status(member).header.member_id)
        self.destroy(member)
        self.call(self.leader(), REMOVE, remove.SerializeToString())

    def call(self, member: Server, path: bytes, request: bytes = b"") -> bytes:
        """Make an RPC that can take long, on its own connection."""
        with closing(Client(member.port, self.settings.timeout_seconds)) as client:
            return client.call(path, request)

    def wait(self, is_done: Callable[[], bool], what: str, poll_seconds: float = POLL_SECONDS) -> None:
        """Poll a condition; raise `BenchError` after the timeout, or if a member exits."""
        deadline = time.monotonic() + self.settings.timeout_seconds
        while not is_done():
            self.check_running()
            if time.monotonic() > deadline:
                raise BenchError(f"timed out waiting for {what}")
            time.sleep(poll_seconds)

    def run_tool(self, *command: object, host: str = "tools") -> str:
        """Run a program within the memory limit of ``host``, and return its output or raise `BenchError`."""
        log = self.directory / "tool.log"
        # Inherited ETCDCTL_* variables could conflict with the flags, or name another cluster.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
        environment["TMPDIR"] = str(self.directory)
        with log.open("wb") as file:
            process = self._children.spawn(
                [*self._limits.build_prefix(host), *map(str, command)], file, environment
            )
        process.wait(self.settings.timeout_seconds)
        self._children.end(process.pid)
        output = log.read_text(errors="replace").strip()
        if process.returncode:
            raise BenchError(f"{command[0]} ended with status {process.returncode}: {output[-500:]}")
        return output

    def count_writes(self, acknowledged: int, failed: int = 0) -> None:
        """Advance the expected revision."""
        self.revisions = range(
            self.revisions.start + acknowledged, self.revisions.stop + acknowledged + failed
        )

    @contextmanager
    def under_writes(self, puts_per_second: float) -> Iterator[Writes]:
        """Write to the leader during a block, but not while the disk budget is exceeded."""
        value, limit = self.settings.dataset.value(0), self.settings.disk_bytes_max
        with writing(self.leader().port, value, puts_per_second, lambda: self._used_bytes < limit) as writes:
            try:
                yield writes
            except KeyboardInterrupt:
                self._children.kill_all()  # otherwise a writer could keep waiting for a stalled member
                raise
        self.write_errors += writes.errors
        self.count_writes(len(writes.seconds) - len(writes.errors), len(writes.errors))

    def measure_disk_bytes(self) -> int:
        """Return the space used by all members and copies."""
        self._used_bytes = self.disk_bytes(self.directory)
        return self._used_bytes

    def disk_bytes(self, directory: Path) -> int:
        return disk_bytes(directory, self._children.pids)

    def snapshots_sent(self) -> int:
        """Return the number of database snapshots that the running members have begun to send to peers."""
        return sum(member.log.read_bytes().count(_SNAPSHOT_SENT) for member in self.members)

    def check_running(self) -> None:
        for member in self.members:
            member.check_running()

    def check_data(self, member: Server) -> None:
        """Raise `BenchError` unless a member has the expected revision and keys."""
        if (revision := member.revision()) not in self.revisions:
            raise BenchError(f"{member.config.name} has revision {revision} instead of {self.revisions[0]}")
        self.settings.dataset.check(member.client)

    def check_hashes(self, *members: Server) -> None:
        """Raise `BenchError` unless the members have the same ``HashKV``."""
        request = rpc_pb2.HashKVRequest(revision=self.revisions[0]).SerializeToString()
        with ThreadPoolExecutor(len(members)) as threads:
            responses = threads.map(partial(self.call, path=HASH_KV, request=request), members)
            hashes = [rpc_pb2.HashKVResponse.FromString(response).hash for response in responses]
        if len(set(hashes)) > 1:
            raise BenchError(f"the members' hashes differ at revision {self.revisions[0]}: {hashes}")


def status(member: Server) -> rpc_pb2.StatusResponse:
    return rpc_pb2.StatusResponse.FromString(member.client.call(messages.STATUS, b""))
