"""
Creation, reception and installation of database snapshots.

A snapshot is sent from a read transaction, which blocks nothing. Installation has three steps:

1. Replace the backend's content in batches, while readers keep an older read transaction.
2. Load the new state in slices.
3. Switch to the new state within one reactor turn.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.errors import DataDamagedError, StoppedError, TooManyRequestsError
from twistedetcd.interfaces import (
    IBackend,
    IImage,
    IImageSink,
    IReadTransaction,
    ISnapshotter,
    RunInThread,
    Work,
)
from twistedetcd.raft.types import Message, Snapshot
from twistedetcd.server.scheduler import Scheduler
from twistedetcd.server.storage.committer import BackendWriters
from twistedetcd.server.storage.snapshot_stats import SnapshotStats
from twistedetcd.util.log_events import log_event
from twistedetcd.util.statistics import Histogram

INCOMING_SNAPSHOTS_MAX = 4  # concurrent incoming snapshots, from the current and former leaders
SNAPSHOT_BYTES_MAX = 100 * 1024**3  # size of an incoming snapshot


class IncomingSnapshot(Protocol):
    """A database snapshot being written to disk; see `twistedetcd.snap.images.IncomingSnapshot`."""

    def write(self, chunk: bytes) -> None:
        """Append a chunk to the snapshot file."""

    def finish(self) -> None:
        """Verify the snapshot and make it durable. Blocks."""

    def abort(self) -> None:
        """Discard the partial snapshot."""


class DBSnapshotStore(Protocol):
    """Storage for database snapshots; see `twistedetcd.snap.stores.DBSnapshotStore`."""

    def prepare_snapshot(self, view: IReadTransaction) -> Work[IImage]:
        """Create a database snapshot from a read transaction, which the snapshot then owns."""

    def receive(self, index: int, bytes_max: int) -> IncomingSnapshot:
        """Start receiving the database snapshot for a raft index."""

    def install(self, backend: IBackend, index: int) -> Work[None]:
        """Replace a backend's content with a received snapshot, one blocking batch per slice."""

    def remove_obsolete_snapshots(self, backend: IBackend, index: int) -> None:
        """Remove the files that an installed snapshot has made obsolete. Blocks."""

    def remove_applied_snapshots(self, index: int) -> None:
        """Remove the received snapshots up to a raft index. Blocks."""


class ReplicatedStateHooks(NamedTuple):
    """
    The replicated state that database snapshots are taken of and installed into.

    Attributes:
        build_raft_snapshot: Returns the raft snapshot that matches a read transaction.
        reload: Loads the backend's state; its result activates that state, and returns its index and term.
        get_applied_index: Returns the last applied index.
    """

    build_raft_snapshot: Callable[[IReadTransaction], Snapshot]
    reload: Callable[[], Work[Callable[[], tuple[int, int]]]]
    get_applied_index: Callable[[], int]


class SnapshotTransfer:
    """
    Creates, receives and installs a member's database snapshots.

    Args:
        require_space: Given the bytes still to be written and the snapshot's size, raises ``MemberError``
            unless they fit in the store's directory.

    Attributes:
        on_snapshot_loaded: Called with the result of `ReplicatedStateHooks.reload`.
        on_damage_found: Called when a snapshot finds the store damaged; the member must stop.
        snapshot_receive_stats: Statistics of incoming snapshots, by sender id.
        download_duration_histogram: Duration of snapshot downloads by clients.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        backend: IBackend,
        writers: BackendWriters,
        images: DBSnapshotStore,
        snapshotter: ISnapshotter,
        replica: ReplicatedStateHooks,
        require_space: Callable[[int, int], None] = lambda size, total: None,
    ) -> None:
        self._backend = backend
        self._committer, self._run_in_backend_writer, self._run_in_worker_thread = writers
        self._db_snapshot_store = images
        self._snapshotter = ISnapshotter(snapshotter)
        self._scheduler = Scheduler(clock)
        self._replicated_state_hooks = replica
        self._clock = clock
        self.on_snapshot_loaded: list[Callable[[Callable[[], tuple[int, int]]], None]] = []
        self.on_damage_found: list[Callable[[Failure], None]] = []
        self._require_disk_space = require_space
        self.snapshot_receive_stats: dict[int, SnapshotStats] = {}
        self.is_installing_snapshot = False
        self.download_duration_histogram = Histogram(0.01, 2, 17)
        self._snapshot_lock = DeferredLock()
        self._incoming_snapshot_count = 0

    def stop(self) -> Deferred[None]:
        """Abort snapshot work in progress; fires once its disk I/O has finished."""
        self._scheduler.stop()
        return self._snapshot_lock.run(lambda: None)

    def run_under_snapshot_lock(self, work: Callable[[], Any]) -> Deferred[Any]:
        """Run ``work`` while no database snapshot is being opened or installed."""
        return self._snapshot_lock.run(work)

    # Sending.

    def create_db_snapshot(self) -> Deferred[tuple[Snapshot, IImage]]:
        """
        Return a cancellable Deferred of raft metadata and a database snapshot, which the caller closes.

        Raises:
            StoppedError: The member is stopping.
            BackendError: The backend failed.
            StoreDamagedError: The store is damaged, which also stops the member.  The snapshot's ``chunks``
                may raise this too.
        """
        return Deferred.fromCoroutine(self._create_db_snapshot())

    async def _create_db_snapshot(self) -> tuple[Snapshot, IImage]:
        view: IReadTransaction = await self._snapshot_lock.run(
            self._flush_and_open_reader
        )  # not during an installation
        try:
            # First, so that a damaged member list is reported as damage.
            image: IImage = await self._scheduler.run(
                self._db_snapshot_store.prepare_snapshot(view), is_bulk=True
            )
            snapshot = self._replicated_state_hooks.build_raft_snapshot(view)
        except BaseException as error:
            view.close()
            if isinstance(error, DataDamagedError):
                self._report_damage(error)
            raise
        return snapshot, _DamageReportingSnapshot(image, self._report_damage)

    def _report_damage(self, error: DataDamagedError) -> None:
        # In a later turn, because stopping the member closes the transfer that is reading the snapshot.
        for listener in self.on_damage_found:
            self._clock.callLater(0, listener, Failure(error))

    def _flush_and_open_reader(self) -> Deferred[IReadTransaction]:
        return self._committer.flush(stamp_index=True).addCallback(lambda _: self._backend.read())

    # Receiving.

    def sink(self, message: Message, arrived: Callable[[Message], None]) -> IImageSink:
        """
        Return a sink for the snapshot that ``message`` announces; call ``arrived`` once it is durable.

        Raises:
            TooManyRequestsError: `INCOMING_SNAPSHOTS_MAX` snapshots are already being received.
            OSError: The snapshot file cannot be created.
        """
        assert message.snapshot is not None, "the message has no snapshot"
        if self._incoming_snapshot_count >= INCOMING_SNAPSHOTS_MAX:
            raise TooManyRequestsError
        reusable_bytes = self._backend.size_bytes() - self._backend.size_in_use_bytes()
        check_space = partial(self._check_disk_space, reusable_bytes)
        receiving = self._db_snapshot_store.receive(message.snapshot.index, SNAPSHOT_BYTES_MAX)
        self._incoming_snapshot_count += 1
        stats = self.snapshot_receive_stats.setdefault(message.sender, SnapshotStats())
        stats.begin()
        began = self._clock.seconds()

        def transfer_ended(succeeded: bool) -> None:
            self._incoming_snapshot_count -= 1
            stats.end(self._clock.seconds() - began, succeeded)

        return SnapshotSink(
            receiving, self._run_in_worker_thread, lambda: arrived(message), transfer_ended, check_space
        )

    def _check_disk_space(self, reusable_bytes: int, chunk_bytes: int, snapshot_bytes: int) -> None:
        """
        Require space for the next chunk of a snapshot, and for installing all of it that has arrived.

        The sender does not announce the size.  An installation cannot be abandoned once raft has accepted the
        snapshot, and it cannot reuse the pages of the old content, which readers still see.
        """
        installed_bytes = snapshot_bytes * 5 // 4  # with an estimate of the page overhead
        growth = installed_bytes - reusable_bytes if self._backend.durable else 0
        self._require_disk_space(chunk_bytes + max(0, growth), snapshot_bytes)

    def save_raft_snapshot(self, snapshot: Snapshot) -> Deferred[None]:
        """Save a received raft snapshot. A restart uses it only once the WAL records it."""
        return self._run_in_worker_thread(lambda: self._snapshotter.save(snapshot))

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """
        Replace the store with a received snapshot; fires once the new store is durable and in use.

        Raises:
            MemberError: The snapshot is unusable or the backend failed; the member must stop.
            StoppedError: The member is stopping; the next start resumes the installation.
        """
        self.is_installing_snapshot = True
        return self._snapshot_lock.run(
            lambda: Deferred.fromCoroutine(self._install_received_snapshot(snapshot))
        )

    async def _install_received_snapshot(self, snapshot: Snapshot) -> None:
        index = snapshot.index
        log_event(
            self._log.info,
            "applying snapshot",
            current_applied_index=self._replicated_state_hooks.get_applied_index(),
            incoming_leader_snapshot_index=index,
        )
        await self._committer.flush_and_pause()
        batches = self._db_snapshot_store.install(self._backend, snapshot.index)
        try:
            while await self._run_in_backend_writer(lambda: next(batches, self) is not self):
                if self._scheduler.stopped:
                    raise StoppedError
        finally:
            batches.close()
        activate = await self._scheduler.run(self._replicated_state_hooks.reload())
        for loaded in self.on_snapshot_loaded:
            loaded(activate)
        self._committer.resume()
        self.is_installing_snapshot = False
        await self._run_in_worker_thread(
            lambda: self._db_snapshot_store.remove_obsolete_snapshots(self._backend, snapshot.index)
        )
        log_event(self._log.info, "applied snapshot", incoming_leader_snapshot_index=index)

    def purge(self) -> Deferred[None]:
        """Remove received snapshots that raft ignored as stale; may fail with `OSError`."""
        return self._snapshot_lock.run(self._purge_stale_snapshots)

    def _purge_stale_snapshots(self) -> Deferred[None]:
        if not self._backend.durable:
            return succeed(None)  # a restart rebuilds this backend from a received snapshot
        return self._run_in_worker_thread(
            lambda: self._db_snapshot_store.remove_applied_snapshots(
                self._replicated_state_hooks.get_applied_index()
            )
        )


@implementer(IImage)
class _DamageReportingSnapshot:
    """A database snapshot that also reports damage to the member, since its readers only end the transfer."""

    def __init__(self, image: IImage, report: Callable[[DataDamagedError], None]) -> None:
        self._image, self._report_damage = image, report
        self.size_bytes = image.size_bytes

    def chunks(self) -> Iterator[bytes]:
        try:
            yield from self._image.chunks()
        except DataDamagedError as error:
            self._report_damage(error)
            raise

    def close(self) -> None:
        self._image.close()


@implementer(IImageSink)
class SnapshotSink:
    """
    Writes one incoming database snapshot to disk.

    Args:
        arrived: Called once the snapshot is durable.
        on_end: Called once at the end of the transfer, with whether it succeeded.
        check_space: Called before each write with the chunk's size and the total; raises to end the transfer.
    """

    def __init__(
        self,
        receiving: IncomingSnapshot,
        run_in_worker: RunInThread,
        arrived: Callable[[], None],
        on_end: Callable[[bool], None],
        check_space: Callable[[int, int], None],
    ) -> None:
        self._check_disk_space = check_space
        self._received_bytes = 0
        self._incoming_snapshot = receiving
        self._run_in_worker_thread = run_in_worker
        self._on_snapshot_durable = arrived
        self._on_transfer_ended: Callable[[bool], None] | None = on_end

    def write(self, chunk: bytes) -> None:
        """Write the next chunk of the incoming database snapshot."""
        self._received_bytes += len(chunk)
        try:
            self._check_disk_space(len(chunk), self._received_bytes)
            self._incoming_snapshot.write(chunk)
        except BaseException:
            self.abort()
            raise

    def finish(self) -> Deferred[None]:
        """Finalize the received database snapshot in the worker, then report its arrival."""
        finished = self._run_in_worker_thread(self._incoming_snapshot.finish).addBoth(
            self._on_snapshot_written
        )
        return finished.addCallback(lambda _: self._on_snapshot_durable())

    def _on_snapshot_written(self, result: Any) -> Any:
        self._report_transfer_ended(not isinstance(result, Failure))
        return result

    def abort(self) -> None:
        """Cancel the transfer and discard the partial database snapshot."""
        self._report_transfer_ended(False)
        self._incoming_snapshot.abort()

    def _report_transfer_ended(self, succeeded: bool) -> None:
        on_end, self._on_transfer_ended = self._on_transfer_ended, None
        if on_end is not None:
            on_end(succeeded)
