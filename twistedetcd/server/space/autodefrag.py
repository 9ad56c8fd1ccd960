"""
Automatic defragmentation, on one member at a time: to shrink the file, or when ``space_manager`` asks.

A member announces its intent before it asks the others for theirs, so two members that can reach each other
never both proceed. If both withdraw, they try again after a random delay.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import StoppedError
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.member import MemberState
from twistedetcd.server.space import space_policy
from twistedetcd.server.space.space_reports import SpaceReports
from twistedetcd.server.storage.defragmentation import Defragmentation
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer
from twistedetcd.util.tracebacks import drop_traceback

POLL_SECONDS = 1.0


class DefragmentationContext(NamedTuple):
    """What `AutoDefragmentation` knows about its cluster. ``jitter`` returns a random number below 1."""

    reports: SpaceReports
    jitter: Callable[[], float]
    actions: AutomaticActions


class AutoDefragmentation:
    """
    Shrinks the file once a compaction leaves ``threshold_percent`` free or, if that is 0, half stays free.

    Attributes:
        failed_at: When a run last failed.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        threshold_percent: int,
        member: MemberState,
        defragmentation: Defragmentation,
        context: DefragmentationContext,
    ) -> None:
        self._clock, self._threshold_percent = clock, threshold_percent
        self._store = member.store
        self._write_buffer = member.write_buffer
        self._defragmentation = defragmentation
        self._reports = context.reports
        self._jitter = context.jitter
        self._actions = context.actions
        self._poll_timer = Timer(clock)
        self._attempt: Deferred[None] = succeed(None)
        self._compacted_at_last_run = 0
        self._may_have_older_gaps = self._store.compact_revision > 0
        self._well_used_at = clock.seconds()
        self._next_turn_at = self._finished_at = self.failed_at = -inf

    def start(self) -> None:
        """Start watching the share of the file that is free."""
        self._poll_timer.repeat(POLL_SECONDS, self._shrink_if_due)

    def stop(self) -> None:
        """Start no further defragmentation."""
        self._poll_timer.stop()

    @property
    def deleted_bytes(self) -> float:
        """An upper bound on what compactions have deleted since the last run."""
        count = self._store.compacted - self._compacted_at_last_run
        return inf if self._may_have_older_gaps else count * self._write_buffer.record_size_upper_bound

    def _shrink_if_due(self) -> None:
        now, write_buffer, percent = self._clock.seconds(), self._write_buffer, self._threshold_percent
        size_bytes = write_buffer.size_bytes()
        if not space_policy.has_much_free_space(size_bytes, write_buffer.size_in_use_bytes(), percent):
            self._well_used_at = now
            return
        if percent:
            is_due = self._store.compacted > self._compacted_at_last_run
        else:
            is_due = now - self._well_used_at >= space_policy.SHRINK_SECONDS
        if is_due and now - max(self._finished_at, self.failed_at) >= space_policy.SHRINK_SECONDS:
            self.try_to_run()

    def try_to_run(self, skips_turn: bool = False) -> None:
        """Start a run, unless one is in progress here or on a peer. The caller repeats its request."""
        if self._attempt.called and self._clock.seconds() >= self._next_turn_at:
            self._attempt = Deferred.fromCoroutine(self._run(skips_turn)).addErrback(self._on_failure)

    async def _run(self, skips_turn: bool) -> None:
        # Announced before the poll, so that of two members that begin together at least one sees the other.
        self._reports.announce_defragmentation()
        try:
            reports = {} if skips_turn else await self._reports.poll()
            # An operator's run may have passed the records that were deleted since it began.
            is_busy = self._defragmentation.running or not self._poll_timer.is_pending
            if is_busy or any(report.wants_to_defragment for report in reports.values()):
                self._next_turn_at = self._clock.seconds() + self._jitter() * POLL_SECONDS
                return
            compacted, size_bytes = self._store.compacted, self._write_buffer.size_bytes()
            await self._defragmentation.run()
        finally:
            self._reports.withdraw_defragmentation()
        self._compacted_at_last_run, self._may_have_older_gaps = compacted, False
        self._finished_at = self._clock.seconds()
        self._actions.record(
            "defragment", f"shrank the database from {size_bytes} to {self._write_buffer.size_bytes()} bytes"
        )

    def _on_failure(self, failure: Failure) -> None:
        self.failed_at = self._clock.seconds()
        if not failure.check(StoppedError):
            log_event(self._log.warn, "failed auto defragmentation", error=failure.getErrorMessage())
        drop_traceback(failure)
