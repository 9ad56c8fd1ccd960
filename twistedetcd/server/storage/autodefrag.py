"""Automatic defragmentation after compactions.  Each member decides for itself, and keeps serving."""

from __future__ import annotations

from math import inf

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import StoppedError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.member import StorageComponents
from twistedetcd.util.log_events import log_event
from twistedetcd.util.timer import Timer

COMPACTION_POLL_SECONDS = 1.0
DEFRAGMENT_DATABASE_BYTES_MIN = 32 * 1024 * 1024
COOLDOWN_SECONDS = 600.0
COOLDOWN_SECONDS_MAX = 6 * 3600.0


class AutoDefragmentation:
    """
    Defragments when a compaction leaves at least ``percent`` of the database file free.

    Runs are `COOLDOWN_SECONDS` apart.  The pause doubles each time a run fails or leaves that much free.
    """

    _log = Logger()

    def __init__(
        self, clock: IReactorTime, percent: int, pending: WriteBuffer, storage: StorageComponents
    ) -> None:
        self._clock = clock
        self._free_percent_threshold = percent
        self._write_buffer = pending
        self._storage_components = storage
        self._poll_timer = Timer(clock)
        self._defragmentation: Deferred[None] = succeed(None)
        self._last_handled_compaction_at: float | None = None
        """The end time of the last compaction that needs no further attention."""
        self._cooldown_seconds = COOLDOWN_SECONDS
        self._cooldown_ends_at = -inf

    def start(self) -> None:
        """Start watching for finished compactions."""
        self._poll_timer.repeat(COMPACTION_POLL_SECONDS, self._poll_for_compaction)

    def stop(self) -> None:
        """Stop checking whether the database needs defragmentation."""
        self._poll_timer.stop()

    def _poll_for_compaction(self) -> None:
        if (
            not self._defragmentation.called
            or self._storage_components.compactions.last_finished_at == self._last_handled_compaction_at
            or self._clock.seconds() < self._cooldown_ends_at
        ):
            return
        self._defragmentation = Deferred.fromCoroutine(self._defragment_if_needed()).addErrback(
            self._on_defragmentation_failed
        )

    async def _defragment_if_needed(self) -> None:
        storage = self._storage_components
        finished_at = storage.compactions.last_finished_at
        await storage.committer.flush()  # pages are free only once the deletions are committed
        if self._is_backend_fragmented():
            await storage.defragmentation.run()
            self._start_cooldown(back_off=self._is_backend_fragmented())
        self._last_handled_compaction_at = finished_at

    def _is_backend_fragmented(self) -> bool:
        size = self._write_buffer.size_bytes()
        free = size - self._write_buffer.size_in_use_bytes()
        return size >= DEFRAGMENT_DATABASE_BYTES_MIN and 100 * free >= self._free_percent_threshold * size

    def _start_cooldown(self, back_off: bool) -> None:
        self._cooldown_seconds = (
            min(2 * self._cooldown_seconds, COOLDOWN_SECONDS_MAX) if back_off else COOLDOWN_SECONDS
        )
        self._cooldown_ends_at = self._clock.seconds() + self._cooldown_seconds

    def _on_defragmentation_failed(self, failure: Failure) -> None:
        self._start_cooldown(back_off=True)
        if not failure.check(StoppedError):
            log_event(self._log.warn, "failed auto defragmentation", error=failure.getErrorMessage())
