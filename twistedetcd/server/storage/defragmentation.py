"""
Copies a store into a new engine, without the room that old content has left, while the member goes on.

1. All that the engine has is copied from a view, slice by slice; what is written meanwhile is noted.
2. That is written to the copy, too, until little is left.
3. For a moment nothing goes into the engine: the copy gets the rest, and takes its place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import DefragmentationError, StoppedError, StoreInDoubtError
from twistedetcd.interfaces import Batch, IBackend, IReadTransaction, RunInThread
from twistedetcd.mvcc.pending import Pending
from twistedetcd.server.storage.committer import Committer
from twistedetcd.util.log_events import log_event, seconds

SLICE_KEYS = 1000
SLICE_BYTES = 512 * 1024
BEHIND_BYTES_MAX = 256 * 1024 * 1024
"""How much may be written while a copy is made: it is kept in memory."""
BEHIND_BYTES_FEW = 1024 * 1024
"""With so much left, the rest is written while the engine rests."""


class Replaceable(Protocol):
    """See `twistedetcd.backends.replaceable.ReplaceableBackend`."""

    engine: IBackend

    def read(self) -> IReadTransaction: ...

    def note(self) -> None: ...

    def noted(self) -> list[Batch]: ...

    def forget(self) -> None: ...

    def replace(self, engine: IBackend, unused: Callable[[], None]) -> None: ...


class Replacement(Protocol):
    """A new, empty engine; see `twistedetcd.startup.backend_selection.Replacement`.  All of this blocks."""

    def open(self) -> IBackend:
        """Open it."""

    def put_in_place(self) -> None:
        """
        Have the next start find it.

        Raises:
            OSError: The disk refused; the next start finds the old one.
            StoreInDoubtError: It may find either.
        """

    def remove_old(self) -> None:
        """Remove the files of the one before."""

    def discard(self) -> None:
        """Remove its own."""


class Defragmentation:
    """
    One member's.

    Args:
        backend: The engine.
        pending: The overlay over it.
        committer: Moves writes into it.
        compacted: Fires once no compaction is running.
        replacement: Makes a new engine.
        alone: Runs what must not happen while a whole store comes or goes.
        run_in_writer: The engine's thread.
        run_in_worker: Another one.
        now: The clock.
        failed: Called when neither of the two engines may be used any more; the member must stop.

    Attributes:
        running: Whether a copy is made.
    """

    _log = Logger()

    def __init__(
        self,
        backend: Replaceable,
        pending: Pending,
        committer: Committer,
        compacted: Callable[[], Deferred[None]],
        replacement: Callable[[], Replacement],
        alone: Callable[[Callable[[], Any]], Deferred[Any]],
        run_in_writer: RunInThread,
        run_in_worker: RunInThread,
        now: Callable[[], float],
        failed: Callable[[Failure], None],
    ) -> None:
        self._backend = backend
        self._pending = pending
        self._committer = committer
        self._compacted = compacted
        self._replacement = replacement
        self._alone = alone
        self._run_in_writer = run_in_writer
        self._run_in_worker = run_in_worker
        self._now = now
        self._failed = failed
        self._waiting: list[Deferred[None]] = []
        self._stopped = False
        self.running = False

    def run(self) -> Deferred[None]:
        """
        Defragment the store; while that is done already, wait for its end.

        Raises:
            DefragmentationError: More was written meanwhile than can be kept.
            StoppedError: The member stops.
            BackendError: One of the engines refused.
        """
        done: Deferred[None] = Deferred()
        self._waiting.append(done)
        if not self.running:
            self.running = True
            Deferred.fromCoroutine(self._run()).addBoth(self._ended)
        return done

    def stop(self) -> Deferred[None]:
        """Give it up, before the next slice; fires once nothing of it runs any more."""
        self._stopped = True
        if not self.running:
            return succeed(None)
        ended: Deferred[None] = Deferred()
        self._waiting.append(ended)
        return ended.addErrback(lambda _: None)  # `run` has told

    def _ended(self, result: Any) -> None:
        self.running = False
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done.callback(result)

    async def _run(self) -> None:
        # Otherwise the copy would get the records that are about to be removed, and then their free pages.
        await self._compacted()
        began, before = self._now(), self._pending.size_bytes()
        log_event(self._log.info, "defragmenting", current_db_size_bytes=before)
        replacement = self._replacement()
        view = await self._alone(self._begin)
        engine = None
        try:
            engine = await self._run_in_worker(replacement.open)
            await self._copy(view, engine)
            await self._alone(lambda: Deferred.fromCoroutine(self._swap(engine, replacement)))
        except BaseException:
            self._backend.forget()
            await self._run_in_worker(lambda: _give_up(engine, replacement))
            raise
        finally:
            view.close()
        log_event(
            self._log.info,
            "finished defragmenting",
            current_db_size_bytes=before,
            new_db_size_bytes=self._pending.size_bytes(),
            took=seconds(self._now() - began),
        )

    def _begin(self) -> Deferred[IReadTransaction]:
        return self._committer.hold().addCallback(self._look)

    def _look(self, _: None) -> IReadTransaction:
        """A view of all that the engine has, which rests; what comes after is noted."""
        view = self._backend.read()
        self._backend.note()
        self._noted_to = self._pending.written_bytes
        self._committer.resume()
        return view

    async def _copy(self, view: IReadTransaction, engine: IBackend) -> None:
        for batch in slices_of(view):
            self._check()
            await self._run_in_worker(partial(engine.write, batch))
        while self._pending.written_bytes - self._noted_to > BEHIND_BYTES_FEW:
            self._check()
            await self._catch_up(engine)

    def _check(self) -> None:
        if self._stopped:
            raise StoppedError
        if self._pending.written_bytes - self._noted_to > BEHIND_BYTES_MAX:
            raise DefragmentationError

    async def _catch_up(self, engine: IBackend) -> None:
        """Write to the copy what was written to the engine since the last time."""
        self._noted_to = self._pending.written_bytes - self._pending.bytes
        for batch in await self._run_in_writer(self._backend.noted):
            await self._run_in_worker(partial(engine.write, batch))

    async def _swap(self, engine: IBackend, replacement: Replacement) -> None:
        await self._committer.hold()
        try:
            await self._catch_up(engine)
            await self._run_in_worker(replacement.put_in_place)
            self._backend.forget()
            old = self._backend.engine
            self._backend.replace(engine, lambda: self._remove(old, replacement))
            self._pending.renew()
        except StoreInDoubtError:
            self._failed(Failure())  # before anything is written to one of them alone
            raise
        finally:
            self._committer.resume()

    def _remove(self, old: IBackend, replacement: Replacement) -> None:
        def remove() -> None:
            old.close()
            replacement.remove_old()

        self._run_in_worker(remove).addErrback(
            lambda failure: self._log.warn(
                "The files of the old store are left: {reason}", reason=failure.getErrorMessage()
            )
        )


def slices_of(view: IReadTransaction) -> Iterator[Batch]:
    """All that a view has, in batches that take a moment each."""
    for bucket in view.buckets():
        batch: dict[bytes, bytes | None] = {}
        size = 0
        for key, value in view.range(bucket, b"", None):
            batch[key] = value
            size += len(key) + len(value)
            if len(batch) == SLICE_KEYS or size >= SLICE_BYTES:
                yield {bucket: batch}
                batch, size = {}, 0
        yield {bucket: batch}  # also if it is empty: the copy has the same buckets


def _give_up(engine: IBackend | None, replacement: Replacement) -> None:
    if engine is not None:
        engine.close()
    replacement.discard()
