"""Where incoming database snapshots go: bbolt's format to a file, a record stream to a new store."""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.errors import StoppedError
from twistedetcd.interfaces import IBackend, IImageSink, RunInThread
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.server.storage.staged_store import StagedStore
from twistedetcd.util.tracebacks import drop_traceback

STREAM_PART_BYTES = 4 * 1024 * 1024
"""How much of a record stream the worker gets at once. The sender waits while twice as much is buffered."""


class IncomingSnapshot(Protocol):
    """A database snapshot being written to disk; see `twistedetcd.snap.images.IncomingSnapshot`."""

    size_bytes: int
    expected_bytes: int

    def write(self, chunk: bytes) -> None:
        """Append a chunk to the snapshot file."""

    def finish(self) -> None:
        """Verify the snapshot and make it durable. Blocks."""

    def abort(self) -> None:
        """Discard the partial snapshot."""


class RecordStreamLoader(Protocol):
    """Fills a store; see `twistedetcd.snap.record_stream.RecordStreamLoader`."""

    def feed(self, chunks: list[bytes]) -> None:
        """Write the next part of the stream. Blocks."""

    def finish(self) -> RecordChecksum:
        """Verify and complete the store. Blocks."""


@implementer(IImageSink)
class SnapshotFileSink:
    """
    Writes a database snapshot in bbolt's format to a file.

    Args:
        incoming_snapshot: The file.
        build_store: Copies the complete file into a new store.
        on_end: Called once at the end of the transfer, with whether that store is durable.
        check_disk_space: Called after each write with the bytes still expected and the total;
            raises to end the transfer.
    """

    def __init__(
        self,
        incoming_snapshot: IncomingSnapshot,
        build_store: Callable[[], Deferred[None]],
        on_end: Callable[[bool], None],
        check_disk_space: Callable[[int, int], None],
    ) -> None:
        self._check_disk_space = check_disk_space
        self._incoming_snapshot = incoming_snapshot
        self._build_store = build_store
        self._on_end = on_end
        self._has_ended = False

    def write(self, chunk: bytes) -> None:
        """Write the next chunk of the incoming database snapshot."""
        file = self._incoming_snapshot
        try:
            file.write(chunk)
            self._check_disk_space(file.expected_bytes - file.size_bytes, file.expected_bytes)
        except BaseException:
            self.abort()
            raise

    def finish(self) -> Deferred[None]:
        """Copy the file into a new store, then report its arrival."""
        return self._build_store().addBoth(self._on_snapshot_written)

    def _on_snapshot_written(self, result: Any) -> Any:
        self._report_transfer_ended(not isinstance(result, Failure))
        return result

    def abort(self) -> None:
        """Cancel the transfer and discard the partial database snapshot."""
        self._report_transfer_ended(False)
        self._incoming_snapshot.abort()

    def _report_transfer_ended(self, succeeded: bool) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._on_end(succeeded)


@implementer(IImageSink)
class RecordStreamSink:
    """
    Writes a record stream to a new store in a worker thread, and slows the sender down to its speed.

    Args:
        store: The new store, not opened yet. It is discarded unless the transfer succeeds.
        index: The snapshot's raft index.
        create_loader: Returns the loader for the store's backend.
        run_in_worker: Runs all I/O.
        on_end: Called once no thread uses the store, with whether it holds the snapshot durably.
    """

    def __init__(
        self,
        store: StagedStore,
        index: int,
        create_loader: Callable[[IBackend], RecordStreamLoader],
        run_in_worker: RunInThread,
        on_end: Callable[[bool], None],
    ) -> None:
        self._store = store
        self._index = index
        self._create_loader = create_loader
        self._run_in_worker = run_in_worker
        self._on_end = on_end
        self._chunks: list[bytes] = []
        self._buffered_bytes = 0
        self._is_complete = self._is_aborted = False
        self._error: Exception | None = None
        self._input_waiter: Deferred[None] | None = None
        self._capacity_waiter: Deferred[None] | None = None
        self._loading: Deferred[None] | None = None

    def start(self) -> Deferred[None]:
        """Start loading; the result fires after ``on_end`` was called."""
        ended: Deferred[None] = Deferred()
        self._loading = Deferred.fromCoroutine(self._load()).addBoth(self._on_loading_ended, ended)
        return ended

    def write(self, chunk: bytes) -> Deferred[None] | None:
        """Take the next chunk; return a Deferred if the transport should wait before it reads more."""
        if self._error is not None:
            raise self._error
        self._chunks.append(chunk)
        self._buffered_bytes += len(chunk)
        if self._buffered_bytes >= STREAM_PART_BYTES:
            self._wake_loader()
        if self._buffered_bytes < 2 * STREAM_PART_BYTES or self._capacity_waiter is not None:
            return None
        self._capacity_waiter = Deferred()
        return self._capacity_waiter

    def finish(self) -> Deferred[None]:
        """Complete the store, then report its arrival."""
        assert self._loading is not None, "the sink was not started"
        self._is_complete = True
        self._wake_loader()
        return self._loading.addCallback(self._raise_if_failed)

    def abort(self) -> None:
        """Cancel the transfer and discard the store."""
        self._is_aborted = True
        self._wake_loader()

    def _raise_if_failed(self, _: None) -> None:
        if self._error is not None:
            raise self._error

    async def _load(self) -> None:
        run = self._run_in_worker
        try:
            loader = self._create_loader(await run(self._store.open))
            while chunks := await self._take_chunks():
                await run(partial(loader.feed, chunks))
            await run(partial(self._complete_store, loader))
        except Exception as error:
            # The transport learns of it from its next call. The traceback would keep the buffers alive.
            self._error = error
            drop_traceback(error)
            self._empty_buffer()
            await run(self._store.discard)

    def _on_loading_ended(self, result: Any, ended: Deferred[None]) -> Any:
        try:
            self._on_end(self._error is None)
        finally:
            ended.callback(None)
        return result

    def _complete_store(self, loader: RecordStreamLoader) -> None:
        self._store.on_filled(loader.finish())
        self._store.files.keep_for_snapshot(self._index)

    async def _take_chunks(self) -> list[bytes]:
        """Wait for the next part of the stream, and return it; nothing at the end."""
        if self._buffered_bytes < STREAM_PART_BYTES and not (self._is_complete or self._is_aborted):
            self._input_waiter = Deferred()
            await self._input_waiter
        if self._is_aborted:
            raise StoppedError
        return self._empty_buffer()

    def _empty_buffer(self) -> list[bytes]:
        chunks, self._chunks, self._buffered_bytes = self._chunks, [], 0
        waiter, self._capacity_waiter = self._capacity_waiter, None
        if waiter is not None:
            waiter.callback(None)
        return chunks

    def _wake_loader(self) -> None:
        waiter, self._input_waiter = self._input_waiter, None
        if waiter is not None:
            waiter.callback(None)
