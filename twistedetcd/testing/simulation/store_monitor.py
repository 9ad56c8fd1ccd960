"""
Checks who uses a member's store, by watching its writer thread instead of trusting the committer.

A simulated write takes effect in one instant, so a switch of stores in the middle of it would lose nothing
here. On a real disk it loses the batch. That is why the overlap itself is the violation.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import Batch, IBackend, IImage
from twistedetcd.raft.types import Snapshot

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.process import MemberProcess


def intercept(owner: object, name: str, interceptor: Callable[..., Any]) -> None:
    """Replace a method of one object with ``interceptor``, whose first argument is the original method."""
    setattr(owner, name, partial(interceptor, getattr(owner, name)))


class StoreMonitor:
    """
    Observes one member process that is about to start, and reports violations as problems of its world.

    - A commit has one store, from when its batch is sealed until the reactor learns of its end.
      The member never needs its own last check to ensure that.
    - A flush ends, and succeeds only once the earlier writes are committed.
    - A defragmented store equals the old one, and no store is closed under a reader.
    - A database snapshot has every entry that was applied before it was requested.
    - No two calls of the snapshotter overlap, as `ISnapshotter` promises.
    - When a stop has ended, no commit or defragmentation is in progress, and none begins.
    """

    def __init__(self, process: MemberProcess) -> None:
        assert process.assembly is not None and process.backend_thread is not None, "the member must run"
        self._process = process
        self._member = member = process.assembly.member
        self._backend = process.assembly.disk.backend
        self._sealed_count = 0
        self._ended_commit_count = 0
        self._installation_count = 0
        self._waiting_flush_count = 0
        self._has_stopped = False
        self._snapshotter_busy_until = 0.0
        self._previous_store = self._backend.target
        intercept(member.write_buffer, "seal", self._seal)
        intercept(member.committer, "flush", self._flush)
        intercept(member.committer, "require_paused", self._require_paused)
        intercept(self._backend, "replace", self._replace)
        intercept(member.snapshot_transfer, "create_db_snapshot", self._create_db_snapshot)
        intercept(process.assembly.disk.snapshots, "save", self._call_snapshotter)
        intercept(process.assembly.disk.snapshots, "purge", self._call_snapshotter)
        intercept(member, "stop", self._stop)
        member.defragmentation.on_switched.append(self._compare_stores)
        member.snapshot_transfer.on_snapshot_loaded.insert(0, self._count_installation)

    @property
    def is_committing(self) -> bool:
        """Whether the writer thread has a batch, or its result is on the way to the reactor."""
        return self._sealed_count > self._ended_commit_count

    def _seal(self, seal: Callable[[], Batch | None]) -> Batch | None:
        if self._has_stopped:
            self._report("began a commit after its stop")
        self._sealed_count += 1
        assert self._process.backend_thread is not None, "the member must run"
        self._process.backend_thread.on_next_task_ended = self._count_ended_commit
        return seal()

    def _count_ended_commit(self) -> None:
        self._ended_commit_count += 1

    def _count_installation(self, activate: object) -> None:
        self._installation_count += 1

    def _flush(self, flush: Callable[[bool], Deferred[None]], stamp_index: bool = False) -> Deferred[None]:
        flushed = flush(stamp_index)
        needed_count = self._sealed_count + bool(self._member.write_buffer.operations)
        self._waiting_flush_count += 1
        return flushed.addBoth(self._on_flush_ended, needed_count, self._installation_count)

    def _on_flush_ended(self, result: Any, needed_count: int, installation_count: int) -> Any:
        self._waiting_flush_count -= 1
        # An installation discards the open batch, because its snapshot has those writes.
        is_required = not isinstance(result, Failure) and installation_count == self._installation_count
        if is_required and self._ended_commit_count < needed_count:
            self._report("ended a flush before its writes were durable")
        return result

    def _require_paused(self, require_paused: Callable[[], None]) -> None:
        try:
            require_paused()
        except MemberError:
            self._report("had to refuse a switch of stores, because commits were not paused")
            raise

    def _replace(self, replace: Callable[..., None], new: IBackend, on_unused: Callable[[], None]) -> None:
        if self.is_committing:
            self._report("switched stores during a commit")
        self._previous_store = old = self._backend.target

        def check_and_remove() -> None:
            if isinstance(old, MemoryBackend) and old.open_views:
                self._report("closed a store that still had a reader")
            on_unused()

        replace(new, check_and_remove)

    def _compare_stores(self) -> None:
        is_same = _read_content(self._previous_store) == _read_content(self._backend.target)
        # A bit that is flipped behind the cursor of the copy is only in the old store.
        if not (is_same or self._process.machine.has_injected_damage):
            self._report("switched to a defragmented store that differs from the old one")

    def _create_db_snapshot(
        self, create: Callable[..., Deferred[tuple[Snapshot, IImage]]], *arguments: Any, **options: Any
    ) -> Deferred[tuple[Snapshot, IImage]]:
        applied_index = self._member.applied_index

        def check(created: tuple[Snapshot, IImage]) -> tuple[Snapshot, IImage]:
            snapshot, _ = created
            if snapshot.index < applied_index:
                self._report(f"made a snapshot at index {snapshot.index}, before entry {applied_index}")
            return created

        return create(*arguments, **options).addCallback(check)

    def _call_snapshotter(self, call: Callable[..., Any], *arguments: Any) -> Any:
        now, files = self._process.clock.seconds(), self._process.machine.files
        if now < self._snapshotter_busy_until:
            self._report("called its snapshotter during another call")
        latency_before = files.total_latency_seconds
        result = call(*arguments)
        self._snapshotter_busy_until = now + files.total_latency_seconds - latency_before
        return result

    def _stop(self, stop: Callable[[], Deferred[None]]) -> Deferred[None]:
        return stop().addBoth(self._on_stopped)

    def _on_stopped(self, result: Any) -> Any:
        self._has_stopped = True
        if self.is_committing or self._member.defragmentation.running:
            self._report("ended its stop while a thread still used its store")
        return result

    def check_no_flush_waits(self) -> None:
        """Check that every flush has ended. Call it while no commit is in flight or paused."""
        if self._waiting_flush_count:
            self._report("never ended a flush")

    def _report(self, text: str) -> None:
        if not self._process.has_exited:
            self._process.machine.world.problem(self._process.machine.name, text)


def _read_content(store: IBackend) -> dict[bytes, list[tuple[bytes, bytes]]]:
    with closing(store.read()) as view:
        return {bucket: list(view.range(bucket, b"", None)) for bucket in view.buckets()}
