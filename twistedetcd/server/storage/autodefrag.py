"""Automatic defragmentation.  Each member decides for itself, and keeps serving."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import StoppedError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.member import StorageComponents
from twistedetcd.server.storage.defragmentation import Defragmentation
from twistedetcd.server.storage.space_reports import SpaceReports
from twistedetcd.server.storage.usage import Measurement
from twistedetcd.util.log_events import log_event
from twistedetcd.util.timer import Timer

COMPACTION_POLL_SECONDS = 1.0
DEFRAGMENT_DATABASE_BYTES_MIN = 32 * 1024 * 1024
COOLDOWN_SECONDS = 600.0
COOLDOWN_SECONDS_MAX = 6 * 3600.0
UNUSED_SPACE_POLL_SECONDS = 10.0
UNUSED_SPACE_SECONDS = 600.0
UNUSED_SPACE_PERCENT = 50
TURN_RETRY_SECONDS_MAX = 2.0
PACKED_OVERHEAD = 1.2
"""The stored bytes per byte of a record that a defragmentation is assumed to leave, until one has run."""
REPACK_GAIN_MIN = 1.15

_log = Logger()


class _Cooldown:
    """The pause between two runs, which doubles each time a run fails or gains too little."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._seconds = COOLDOWN_SECONDS
        self._ends_at = -inf

    @property
    def is_over(self) -> bool:
        return self._clock.seconds() >= self._ends_at

    def start(self, back_off: bool) -> None:
        self._seconds = min(2 * self._seconds, COOLDOWN_SECONDS_MAX) if back_off else COOLDOWN_SECONDS
        self._ends_at = self._clock.seconds() + self._seconds

    def start_after_failure(self, failure: Failure) -> None:
        self.start(back_off=True)
        if not failure.check(StoppedError):
            log_event(_log.warn, "failed auto defragmentation", error=failure.getErrorMessage())


def _is_fragmented(pending: WriteBuffer, free_percent: int) -> bool:
    size = pending.size_bytes()
    free = size - pending.size_in_use_bytes()
    return size >= DEFRAGMENT_DATABASE_BYTES_MIN and 100 * free >= free_percent * size


class AutoDefragmentation:
    """
    Defragments when a compaction leaves at least ``percent`` of the database file free.

    Runs are `COOLDOWN_SECONDS` apart.  The pause doubles each time a run fails or leaves that much free.
    """

    def __init__(
        self, clock: IReactorTime, percent: int, pending: WriteBuffer, storage: StorageComponents
    ) -> None:
        self._free_percent_threshold = percent
        self._write_buffer = pending
        self._storage_components = storage
        self._poll_timer = Timer(clock)
        self._defragmentation: Deferred[None] = succeed(None)
        self._last_handled_compaction_at: float | None = None
        """The end time of the last compaction that needs no further attention."""
        self._cooldown = _Cooldown(clock)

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
            or not self._cooldown.is_over
        ):
            return
        self._defragmentation = Deferred.fromCoroutine(self._defragment_if_needed()).addErrback(
            self._cooldown.start_after_failure
        )

    async def _defragment_if_needed(self) -> None:
        storage = self._storage_components
        finished_at = storage.compactions.last_finished_at
        await storage.committer.flush()  # pages are free only once the deletions are committed
        if _is_fragmented(self._write_buffer, self._free_percent_threshold):
            await storage.defragmentation.run()
            self._cooldown.start(back_off=_is_fragmented(self._write_buffer, self._free_percent_threshold))
        self._last_handled_compaction_at = finished_at


class DefragmentationContext(NamedTuple):
    """
    What `UnusedSpaceDefragmentation` knows about its cluster.

    Attributes:
        is_allowed: Returns false while a member may run Go etcd.
        jitter: Returns a random number below 1.
    """

    reports: SpaceReports
    is_allowed: Callable[[], bool]
    jitter: Callable[[], float]
    actions: AutomaticActions


class UnusedSpaceDefragmentation:
    """
    The defragmentation that comes with ``--quota-auto-compact``, on one member at a time.

    It runs when half of the file has stayed free, or when compactions have left so many pages partly empty
    that the store fills its quota.

    A member announces its intent before it asks the others for theirs, so two members that can reach each
    other never both proceed. If both withdraw, they try again after a random delay.
    """

    def __init__(
        self,
        clock: IReactorTime,
        pending: WriteBuffer,
        defragmentation: Defragmentation,
        context: DefragmentationContext,
    ) -> None:
        self._clock, self._write_buffer, self._defragmentation = clock, pending, defragmentation
        self._reports, self._is_allowed, self._jitter, self._actions = context
        self._poll_timer = Timer(clock)
        self._attempt: Deferred[None] = succeed(None)
        self._cooldown = _Cooldown(clock)
        self._last_well_used_at = clock.seconds()
        self._packed_overhead = PACKED_OVERHEAD
        self._compact_revision_at_last_repack = 0
        self._repack_request: Measurement | None = None

    def start(self) -> None:
        """Start watching the share of the file that is free."""
        self._poll_timer.start(UNUSED_SPACE_POLL_SECONDS, self._poll)

    def stop(self) -> None:
        """Start no further defragmentation."""
        self._poll_timer.stop()

    def repack(self, sizes: Measurement) -> bool:
        """Request a defragmentation if it would lower the size in use; return whether one is pending."""
        if (
            self._repack_request is None
            and self._cooldown.is_over
            and sizes.compact_revision > self._compact_revision_at_last_repack
            and sizes.overhead >= REPACK_GAIN_MIN * self._packed_overhead
        ):
            self._repack_request = sizes
            self._poll_timer.start(0, self._poll)
        return self._repack_request is not None

    def _poll(self) -> None:
        self._poll_timer.start(UNUSED_SPACE_POLL_SECONDS, self._poll)
        now = self._clock.seconds()
        if not _is_fragmented(self._write_buffer, UNUSED_SPACE_PERCENT):
            self._last_well_used_at = now
        is_due = self._repack_request is not None or now - self._last_well_used_at >= UNUSED_SPACE_SECONDS
        if is_due and self._attempt.called and self._cooldown.is_over and self._is_allowed():
            self._attempt = Deferred.fromCoroutine(self._defragment_in_turn()).addErrback(self._on_failure)

    async def _defragment_in_turn(self) -> None:
        self._reports.wants_to_defragment = True
        try:
            reports = await self._reports.poll()
            if not self._poll_timer.is_pending:
                return
            if any(report.wants_to_defragment for report in reports):
                self._poll_timer.start(self._jitter() * TURN_RETRY_SECONDS_MAX, self._poll)
                return
            request, size_bytes = self._repack_request, self._write_buffer.size_bytes()
            await self._defragmentation.run()
        finally:
            self._reports.wants_to_defragment = False
        self._actions.record(
            "defragment", f"shrank the database from {size_bytes} to {self._write_buffer.size_bytes()} bytes"
        )
        self._last_well_used_at = self._clock.seconds()
        if request is not None:
            # Some values waste space in any layout, and another run would gain nothing.
            self._packed_overhead = self._write_buffer.size_in_use_bytes() / max(1, request.record_bytes)
            self._compact_revision_at_last_repack, self._repack_request = request.compact_revision, None

    def _on_failure(self, failure: Failure) -> None:
        self._repack_request = None
        self._cooldown.start_after_failure(failure)
