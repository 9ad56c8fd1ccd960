"""A member on a simulated disk, and seeded crash scenarios that check that acknowledged writes survive."""

import contextlib
import dataclasses
import errno
import os
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from tests.server.harness import Client, MemberHarness, Writer
from twistedetcd.apply import request as kinds
from twistedetcd.config import Config, parse
from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data.store.replacement import ReplacementStore
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.wal.opening import LogOptions

CONFIG: Config = parse(["--data-dir=/var/lib/one", "--fsync-in=reactor"], {}, lambda path: b"")
SEGMENT_BYTES = 4096
RUNS_PER_SCENARIO = 5
WAL_DIRS = (None, "/mnt/log/wal")  # inside the data directory, or on a separate disk
NEVER = 1 << 30  # more operations than any scenario performs


class DiskMember(MemberHarness):
    """
    A member that opens its simulated disk as the service does.

    Args:
        files: The simulated disk.
        snapshot_count: Entries between two snapshots.
        files_kept: The number of WAL segments and snapshots to retain.
        in_thread: Whether the WAL is synced in a thread.
        life: The number of earlier starts.
        config: The member's configuration.  On `LocalFiles`, it also chooses a real backend.

    Attributes:
        syncs: The fake thread that syncs the WAL if ``in_thread`` is set.
        disk: The opened WAL, snapshots and backend.
    """

    def __init__(
        self,
        files: SimulatedFiles | LocalFiles,
        snapshot_count: int = 10,
        files_kept: int = 5,
        in_thread: bool = False,
        life: int = 0,
        config: Config = CONFIG,
        segment_bytes: int = SEGMENT_BYTES,
        backups=None,
    ) -> None:
        self.files = files
        self.syncs = Writer()
        self._segments = Writer()
        options = LogOptions(
            run_in_worker=self._segments,
            run_sync=self.syncs if in_thread else None,
            segment_bytes=segment_bytes,
            applied_bytes=segment_bytes // 4,
            unsafe_no_sync=config.unsafe_no_fsync,
        )
        config = dataclasses.replace(
            config, snapshot_count=snapshot_count, max_wals=files_kept, max_snapshots=files_kept
        )
        open_store, stores = partial(JournalBackend, files), {}
        if isinstance(files, LocalFiles):
            open_store = partial(open_backend, config.backend)
            stores = {
                "create_replacement_store": partial(ReplacementStore, config.backend, is_online=True),
                "find_received_store": partial(ReplacementStore.find_snapshot, config.backend),
            }
        try:
            self._assemble(config, files, open_store, options, life, backups, **stores)
        except BaseException:
            if stores:  # Real locks do not end with a simulated kill.
                self._close_files()
            raise
        self.backend = self.disk.backend
        self._not_ready: list[Failure] = []

    def start(self) -> DiskMember:
        """See `MemberHarness.start`."""
        super().start()
        self.ready.addErrback(self._not_ready.append)
        return self

    @property
    def is_serving(self) -> bool:
        """Whether clients can be served."""
        return self.ready.called and not self.stop_failures

    @property
    def stop_failures(self) -> list[Failure]:
        """The failures that stopped the member, if any."""
        return [*self._not_ready, *self.failures]

    @property
    def threads(self) -> list[Writer]:
        """All fake threads. While one is holding, its jobs wait for the test to release them."""
        return [self.syncs, self._segments, self.writer, self.worker]

    def hold(self) -> None:
        """Queue the jobs of all threads until `work` runs them."""
        for thread in self.threads:
            thread.holding = True

    def work(self, random: Random | None = None) -> bool:
        """Run one queued job of one thread. Return false if there is none."""
        busy = [thread for thread in self.threads if thread.held]
        if busy:
            (random.choice(busy) if random else busy[0]).release()
        return bool(busy)

    def settle(self, until: Callable[[], bool] = lambda: False) -> None:
        """Run jobs and timers until the condition holds, for at most 1,000 steps."""
        for _ in range(1000):
            if until():
                break
            if not self.work():
                self.clock.advance(0.01)

    def close(self, cut: PowerCut | None = None) -> None:
        """Stop the member cleanly and close its files. After a power cut the last writes may fail."""
        try:
            self.stop_and_close()
        except OSError, MemberError:
            if cut is None or not cut.has_happened:
                raise

    def stop_and_close(self) -> None:
        """Stop the member, and close all of its files even if that raises an error."""
        try:
            self.wait_for(self.member.stop())
        finally:
            self._close_files()

    def wait_for(self, deferred: Deferred[Any], step: Callable[[], object] = lambda: None) -> Any:
        """Run jobs and timers, calling ``step`` before each, and return or raise the Deferred's result."""
        results: list[Any] = []
        deferred.addBoth(results.append)

        def is_done() -> bool:
            if not results:
                step()
            return bool(results)

        self.settle(is_done)
        assert results, "the member hangs"
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return results[0]

    def _close_files(self) -> None:
        with contextlib.ExitStack() as stack:
            while self.closers:
                stack.callback(self.closers.pop(0))

    def revisions(self) -> dict[bytes, int]:
        """Return the mod revision of every key in the store."""
        records = map(KeyValue.FromString, self.store.range(b"\0", b"")[0])
        return {record.key: record.mod_revision for record in records}


class RecordingClient(Client):
    """A client that records the revision at which its put is acknowledged."""

    def __init__(self, key: bytes, acknowledged: dict[bytes, int]) -> None:
        super().__init__()
        self._key, self._acknowledged = key, acknowledged

    def reply(self, message: bytes) -> None:
        super().reply(message)
        self._acknowledged[self._key] = PutResponse.FromString(message).header.revision


class PowerCut:
    """
    Fails every disk change after a given number of changes or syncs.

    Attributes:
        has_happened: Whether an operation has failed yet.
    """

    def __init__(self, files: SimulatedFiles, operations_left: int, only_syncs: bool) -> None:
        self.has_happened = False
        self._operations_left = operations_left
        self._only_syncs = only_syncs
        files.before_operation_hooks.append(self._refuse)

    def _refuse(self, operation: str, path: str) -> None:
        if operation in ("read", "open"):
            return
        if not self._only_syncs or operation.startswith("sync"):
            self.has_happened = self.has_happened or self._operations_left == 0
            self._operations_left -= 1
        if self.has_happened:
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)


class FailedCall(PowerCut):
    """Fails a single operation after a given number of others.  Reads and ``exists`` count too."""

    def __init__(self, files: SimulatedFiles, operations_left: int) -> None:
        super().__init__(files, operations_left, only_syncs=False)
        exists = files.exists

        def exists_or_fail(path: str) -> bool:
            if self._refuse in files.before_operation_hooks:
                self._refuse("stat", path)
            return exists(path)

        files.exists = exists_or_fail  # type: ignore[method-assign]

    def _refuse(self, operation: str, path: str) -> None:
        self._operations_left -= 1
        if self._operations_left == -1:
            self.has_happened = True
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)


class CrashScenario:
    """
    A seeded series of runs of one member, each of which starts from what the previous crash left.

    Args:
        seed: Determines the workload and the faults.
        wal_dir: A separate WAL directory, if any.

    Attributes:
        acknowledged: The revision of each acknowledged put, by key.
        snapshots: The number of runs that started from a snapshot.
    """

    def __init__(self, seed: int, wal_dir: str | None = None) -> None:
        self.random = Random(seed)
        self.files = SimulatedFiles(Random(seed + 1))
        self.acknowledged: dict[bytes, int] = {}
        self.snapshots = 0
        self._puts = self._starts = 0
        self._identity = ""
        # Half of the pairs of seeds commit at every interval, and the others let small batches wait.
        explicit_flags = CONFIG.explicit_flags | ({"backend-batch-interval"} if seed // 2 % 2 else set())
        self._config = dataclasses.replace(CONFIG, wal_dir=wal_dir, explicit_flags=explicit_flags)

    def run(self) -> None:
        """
        Run and crash the member repeatedly, and check its data after each start.

        Raises:
            AssertionError: An acknowledged put was lost, or a put was applied twice.
            MemberError: The member refused to start.
        """
        random = self.random
        for _ in range(RUNS_PER_SCENARIO):
            only_syncs = random.random() < 0.6
            left = int(random.expovariate(1 / 15 if only_syncs else 1 / 40))
            self.run_until_power_cut(
                PowerCut(self.files, NEVER if random.random() < 0.2 else left, only_syncs)
            )
            self.interrupt(crashes=random.random() < 0.7)
        self.restart_and_check()

    def interrupt(self, crashes: bool, keep_probability: float | None = None) -> None:
        """Crash the machine, keeping unsynced data with the given probability, or only kill the process."""
        self.files.before_operation_hooks.clear()
        if crashes:
            self.files = self.files.crashed(keep_probability)
        else:
            self.files.release_all_locks()

    def restart_and_check(self) -> None:
        """Start the member and check that it has every acknowledged put."""
        member = self._open_member()
        member.start()
        self._check(member)

    def _open_member(self) -> DiskMember:
        random = self.random
        self._starts += 1
        member = DiskMember(
            self.files,
            config=self._config,
            snapshot_count=random.choice((3, 10, 30)),
            files_kept=random.choice((1, 1, 2)),
            in_thread=random.random() < 0.5,
            life=self._starts,
        )
        identity = member.member.clustering.receiver.directory_identities(0).sender
        assert self._identity in ("", identity), "the directory's identity changed after its first use"
        self._identity = identity
        return member

    def run_briefly(self) -> None:
        """Start the member and make three small puts."""
        member = self._open_member()
        member.start()
        self._check(member)
        for _ in range(3):
            self._propose_put(member, sizes=(1,))
        member.end_turn()
        while member.work():
            pass

    def run_until_power_cut(self, cut: PowerCut, steps_max: int = 80) -> None:
        """Start the member and run a random workload. Only the power cut may make it fail."""
        random = self.random
        try:
            member = self._open_member()
        except OSError:
            assert cut.has_happened
            return
        self.snapshots += member.disk.snapshot.index > 0
        if random.random() < 0.7:
            member.hold()
        member.start()
        member.settle(lambda: bool(member.stop_failures or member.is_serving))
        if not member.stop_failures:
            self._check(member)
            self._run_workload(member, random.randrange(steps_max))
        if not member.stop_failures and random.random() < 0.3:
            member.close(cut)
        for failure in member.stop_failures:
            assert cut.has_happened and failure.check(OSError), failure

    def _check(self, member: DiskMember) -> None:
        """Check that each acknowledged put has its revision, and that each revision belongs to one put."""
        member.settle(lambda: bool(member.stop_failures or member.is_serving))
        assert member.is_serving, member.stop_failures
        found = member.revisions()
        lost = {key: revision for key, revision in self.acknowledged.items() if found.get(key) != revision}
        assert not lost, f"lost: {lost}"
        assert sorted(found.values()) == list(range(2, member.store.revision + 1)), sorted(found.values())

    def _run_workload(self, member: DiskMember, steps: int) -> None:
        random = self.random
        for _ in range(steps):
            choice = random.random()
            if choice < 0.5:
                for _ in range(random.choice((1, 1, 3, 8))):
                    self._propose_put(member)
                member.end_turn()
            elif choice < 0.8:
                member.work(random)
            elif choice < 0.97:
                member.clock.advance(0.1)
            else:
                member.clock.advance(30.0)
            if member.stop_failures:
                break

    def _propose_put(self, member: DiskMember, sizes: Sequence[int] = (0, 20, 200, 700)) -> None:
        """Propose a put. Some name a missing lease, so that they fail when applied."""
        random = self.random
        key = b"%d" % self._puts
        self._puts += 1
        lease = 5 if random.random() < 0.2 else 0
        request = PutRequest(key=key, value=b"%d" % self._puts * random.choice(sizes), lease=lease)
        client = Client() if lease else RecordingClient(key, self.acknowledged)
        with contextlib.suppress(EtcdError):  # the member is stopping or overloaded
            member.propose(kinds.PUT, request, client)
