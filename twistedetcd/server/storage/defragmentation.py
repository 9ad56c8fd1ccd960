"""
Online defragmentation: copies the store into a new backend while the member keeps serving.

1. Copy a read transaction in slices, recording concurrent writes.
2. Replay those writes to the copy until few remain.
3. Suspend commits, replay the rest, and switch to the copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import DefragmentationError, StoppedError, StoreInDoubtError
from twistedetcd.interfaces import Batch, IBackend, IReadTransaction
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.storage.committer import BackendWriters
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.statistics import defragmentation_histogram

COPY_BATCH_KEYS_MAX = 1000
COPY_BATCH_BYTES_MAX = 512 * 1024
RECORDED_WRITE_BYTES_MAX = 256 * 1024 * 1024
"""Maximum size of the concurrent writes buffered in memory during the copy."""
RECORDED_BYTES_AT_SWAP_MAX = 1024 * 1024
"""Backlog size below which commits are suspended for the switch to the copy."""


class SwappableBackend(Protocol):
    """The part of `twistedetcd.backends.replaceable.ReplaceableBackend` that defragmentation uses."""

    target: IBackend

    def read(self) -> IReadTransaction: ...

    def start_recording_batches(self) -> None: ...

    def take_recorded_batches(self) -> list[Batch]: ...

    def stop_recording_batches(self) -> None: ...

    def replace(self, target: IBackend, on_unused: Callable[[], None]) -> None: ...


class ReplacementStore(Protocol):
    """The new backend into which defragmentation copies the data. All methods block."""

    def require_space(self, store_bytes: int, part_bytes: int | None = None) -> None:
        """Raise ``MemberError`` unless a store, or its next part, fits without endangering the WAL."""

    def open(self) -> IBackend:
        """Create and open the empty backend."""

    def make_active(self) -> None:
        """
        Make the new backend the one that a restart opens.

        Raises:
            OSError: The switch failed; a restart opens the old backend.
            StoreInDoubtError: A restart may open either backend.
        """

    def remove_old_store(self) -> None:
        """Remove the old backend's files."""

    def discard(self) -> None:
        """Remove the new backend's files."""


class Defragmentation:
    """
    Defragments a running member's backend.

    Args:
        compacted: Waits until no compaction is running.
        exclusive: Runs a function while no database snapshot is being opened or installed.
        failed: Called when neither backend is safe to use; the member must stop.
    """

    _log = Logger()

    def __init__(
        self,
        backend: SwappableBackend,
        pending: WriteBuffer,
        writers: BackendWriters,
        compacted: Callable[[], Deferred[None]],
        replacement: Callable[[], ReplacementStore],
        exclusive: Callable[[Callable[[], Any]], Deferred[Any]],
        now: Callable[[], float],
        failed: Callable[[Failure], None],
    ) -> None:
        self._backend = backend
        self._write_buffer = pending
        self._committer, self._run_in_backend_writer, self._run_in_worker_thread = writers
        self._wait_for_compactions = compacted
        self._create_replacement_store = replacement
        self._run_under_snapshot_lock = exclusive
        self._now = now
        self._on_fatal_error = failed
        self._completion_waiters: list[Deferred[None]] = []
        self._is_stopped = False
        self.running = False
        self.duration_histogram = defragmentation_histogram()

    def run(self) -> Deferred[None]:
        """
        Defragment the backend, or wait for the defragmentation in progress.

        Raises:
            DefragmentationError: Concurrent writes exceeded `RECORDED_WRITE_BYTES_MAX`.
            StoppedError: The member is stopping.
            MemberError: The disk has no space for the copy, or the old or the new backend failed.
        """
        done: Deferred[None] = Deferred()
        self._completion_waiters.append(done)
        if not self.running:
            self.running = True
            Deferred.fromCoroutine(self._defragment()).addBoth(self._on_defragmentation_ended)
        return done

    def stop(self) -> Deferred[None]:
        """Abort defragmentation before its next slice; fires once it has stopped."""
        self._is_stopped = True
        if not self.running:
            return succeed(None)
        ended: Deferred[None] = Deferred()
        self._completion_waiters.append(ended)
        return ended.addErrback(lambda _: None)  # `run` reports the failure

    def _on_defragmentation_ended(self, result: Any) -> None:
        self.running = False
        waiting, self._completion_waiters = self._completion_waiters, []
        for done in waiting:
            done.callback(result)

    async def _defragment(self) -> None:
        # Otherwise the copy would get the records that are about to be removed, and then their free pages.
        await self._wait_for_compactions()
        began, before = self._now(), self._write_buffer.size_bytes()
        log_event(self._log.info, "defragmenting", current_db_size_bytes=before)
        replacement = self._create_replacement_store()
        require_space = partial(replacement.require_space, self._write_buffer.size_in_use_bytes())
        await self._run_in_worker_thread(require_space)
        view = await self._run_under_snapshot_lock(self._begin_backend_copy)
        new_backend = None
        try:
            new_backend = await self._run_in_worker_thread(replacement.open)
            write = partial(_write_batch, new_backend, require_space)
            await self._copy_to_new_backend(view, write)
            await self._run_under_snapshot_lock(
                lambda: Deferred.fromCoroutine(self._swap_backends(new_backend, replacement, write))
            )
        except BaseException:
            self._backend.stop_recording_batches()
            await self._run_in_worker_thread(lambda: _discard_backend_copy(new_backend, replacement))
            raise
        finally:
            view.close()
        self.duration_histogram.add(self._now() - began)
        log_event(
            self._log.info,
            "finished defragmenting",
            current_db_size_bytes=before,
            new_db_size_bytes=self._write_buffer.size_bytes(),
            took=seconds(self._now() - began),
        )

    def _begin_backend_copy(self) -> Deferred[IReadTransaction]:
        return self._committer.flush_and_pause().addCallback(self._open_read_transaction)

    def _open_read_transaction(self, _: None) -> IReadTransaction:
        """Open a read transaction on the idle backend, and start recording later writes."""
        view = self._backend.read()
        self._backend.start_recording_batches()
        self._replayed_write_bytes = self._write_buffer.written_bytes
        self._committer.resume()
        return view

    async def _copy_to_new_backend(self, view: IReadTransaction, write: Callable[[Batch], None]) -> None:
        for batch in read_in_batches(view):
            self._check_copy_can_continue()
            await self._run_in_worker_thread(partial(write, batch))
        while self._write_buffer.written_bytes - self._replayed_write_bytes > RECORDED_BYTES_AT_SWAP_MAX:
            self._check_copy_can_continue()
            await self._replay_recorded_writes(write)

    def _check_copy_can_continue(self) -> None:
        if self._is_stopped:
            raise StoppedError
        if self._write_buffer.written_bytes - self._replayed_write_bytes > RECORDED_WRITE_BYTES_MAX:
            raise DefragmentationError

    async def _replay_recorded_writes(self, write: Callable[[Batch], None]) -> None:
        """Replay the writes made during defragmentation into the new backend."""
        self._replayed_write_bytes = self._write_buffer.written_bytes - self._write_buffer.bytes
        for batch in await self._run_in_backend_writer(self._backend.take_recorded_batches):
            await self._run_in_worker_thread(partial(write, batch))

    async def _swap_backends(
        self, new_backend: IBackend, replacement: ReplacementStore, write: Callable[[Batch], None]
    ) -> None:
        await self._committer.flush_and_pause()
        try:
            await self._replay_recorded_writes(write)
            await self._run_in_worker_thread(replacement.make_active)
            self._backend.stop_recording_batches()
            old = self._backend.target
            self._backend.replace(new_backend, lambda: self._remove_old_backend(old, replacement))
            self._write_buffer.renew()
        except StoreInDoubtError:
            self._on_fatal_error(Failure())  # before a write reaches only one of the backends
            raise
        finally:
            self._committer.resume()

    def _remove_old_backend(self, old: IBackend, replacement: ReplacementStore) -> None:
        def remove() -> None:
            old.close()
            replacement.remove_old_store()

        self._run_in_worker_thread(remove).addErrback(
            lambda failure: self._log.warn(
                "failed to remove the old backend's files: {reason}", reason=failure.getErrorMessage()
            )
        )


def read_in_batches(view: IReadTransaction) -> Iterator[Batch]:
    """Yield the whole content of a read transaction in small batches."""
    for bucket in view.buckets():
        batch: dict[bytes, bytes | None] = {}
        size = 0
        for key, value in view.range(bucket, b"", None):
            batch[key] = value
            size += len(key) + len(value)
            if len(batch) == COPY_BATCH_KEYS_MAX or size >= COPY_BATCH_BYTES_MAX:
                yield {bucket: batch}
                batch, size = {}, 0
        yield {bucket: batch}  # even if empty, so that the copy has every bucket


def _write_batch(backend: IBackend, require_space: Callable[[int], None], batch: Batch) -> None:
    # The first check used an estimate, and the WAL and the old backend have grown since.
    require_space(
        sum(len(key) + len(value or b"") for values in batch.values() for key, value in values.items())
    )
    backend.write(batch)


def _discard_backend_copy(backend: IBackend | None, replacement: ReplacementStore) -> None:
    if backend is not None:
        backend.close()
    replacement.discard()
