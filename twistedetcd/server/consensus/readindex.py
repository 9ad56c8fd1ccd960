"""
Linearizable reads: each waits until all entries committed before its arrival are applied locally.

Reads share one ReadIndex request at a time. Those that arrive while it is in flight wait for the next one,
because its index could be stale for them.

A request is repeated, with a new context, if it is overdue or the leader changes. The answer to any of the
repetitions confirms the same reads, all of which arrived before the first. So a completed read does not show
that the leader has stayed the same: a caller that must lead has to check that afterwards.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from typing import Any

from twisted.logger import Logger

from twistedetcd.apply.txn import Transaction
from twistedetcd.errors import Code, EtcdError, MemberError
from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.raft.types import ReadState
from twistedetcd.server.request_durations import ReadOutcome, read_kind
from twistedetcd.server.request_latency import SlowRequestLog
from twistedetcd.util.statistics import memory_latency_histogram

READ_INDEX_RETRY_SECONDS = 0.5  # delay before a ReadIndex request is repeated

ReadHandler = Callable[[Any, Any], "ReadOutcome | None"]
"""Executes a read, given the call and its request.  Only a client's range or transaction has an outcome."""


def run_after_read_index(call: Any, callback: Callable[[], None]) -> None:
    """
    Run ``callback``. A read with this handler waits only for a quorum to confirm leadership.

    Other reads also wait until the committed entries are applied.
    """
    callback()


Read = tuple[ReadHandler, Any, Any, float]
"""A pending read: its function, call, request and deadline."""


class ReadIndex:
    """
    The queue of pending linearizable reads.

    Args:
        next_context: The first request id; must be unused, so that stale responses never match.
        read_index: Sends a ReadIndex request to raft.

    Attributes:
        latency_histogram: Execution time of confirmed reads, averaged per batch.
        failed_count: Number of reads that timed out.
        retry_count: Number of ReadIndex retries.
    """

    _log = Logger()

    def __init__(
        self,
        next_context: int,
        read_index: Callable[[bytes], None],
        seconds: Callable[[], float],
        slow_log: SlowRequestLog,
    ) -> None:
        self._slow_request_log = slow_log
        self._request_durations = slow_log.durations
        # In each list, reads are in the order of their deadlines.
        self.queued_reads: list[Read] = []
        self._reads_in_flight: list[Read] = []
        self._contexts_in_flight: set[bytes] = set()
        self._next_request_context = next_context
        self._request_read_index = read_index
        self._index_requested_at = 0.0
        self._now = seconds
        self.latency_histogram = memory_latency_histogram()
        self.failed_count = self.retry_count = 0
        # Confirmed reads that wait for their index to be applied, in ascending order.
        self._confirmed_reads: deque[tuple[int, list[Read]]] = deque()

    def request_index_for_queued(self, now: float) -> None:
        """Send a ReadIndex request for the new reads, unless one is in flight."""
        if self.queued_reads and not self._reads_in_flight:
            self._reads_in_flight, self.queued_reads = self.queued_reads, []
            self._send_read_index_request(now)

    def confirm_reads_locally(self, index: int, applied: int) -> None:
        """Confirm the new reads at ``index``, which raft provided without a quorum round trip."""
        arrived, self.queued_reads = self.queued_reads, []
        self._queue_confirmed_reads(index, arrived, applied)
        self.applied_to(applied)

    def expire_reads_and_retry(self, now: float, error: EtcdError) -> None:
        """Fail the reads whose deadline has passed, and repeat an overdue ReadIndex request."""
        expired: list[Read] = []
        for reads in (
            self._reads_in_flight,
            *(reads for _, reads in self._confirmed_reads),
            self.queued_reads,
        ):
            count = 0
            while count < len(reads) and reads[count][3] <= now:
                count += 1
            expired += reads[:count]
            del reads[:count]
        if not self._reads_in_flight:
            self._contexts_in_flight.clear()
        elif now - self._index_requested_at >= READ_INDEX_RETRY_SECONDS:
            self.retry_count += 1
            self._send_read_index_request(now)
        self.failed_count += len(expired)
        if expired:
            self._slow_request_log.report(
                now, [(deadline, request, call) for _, call, request, deadline in expired]
            )
        self._fail_reads(expired, error)

    def _send_read_index_request(self, now: float) -> None:
        self._index_requested_at = now
        context = self._next_request_context.to_bytes(8, "big")
        self._next_request_context += 1
        self._contexts_in_flight.add(context)
        self._request_read_index(context)

    def handle_read_states(self, states: Sequence[ReadState], applied: int) -> None:
        """Handle ReadIndex responses, executing the reads whose index is already applied."""
        for state in states:
            if state.context in self._contexts_in_flight:
                in_flight, self._reads_in_flight = self._reads_in_flight, []
                self._contexts_in_flight.clear()
                self._queue_confirmed_reads(state.index, in_flight, applied)
        self.applied_to(applied)

    def _queue_confirmed_reads(self, index: int, reads: list[Read], applied: int) -> None:
        """Queue reads for execution once ``index`` is applied."""
        if index > applied:
            early = [read for read in reads if read[0] is run_after_read_index]
            if early:
                reads = [read for read in reads if read[0] is not run_after_read_index]
                self._confirmed_reads.appendleft((0, early))
        self._confirmed_reads.append((index, reads))

    def applied_to(self, applied: int) -> None:
        """Execute the confirmed reads whose index is at most ``applied``."""
        confirmed = self._confirmed_reads
        while confirmed and confirmed[0][0] <= applied:
            reads = confirmed.popleft()[1]
            began = self._now()
            if reads and reads[0][3] < self._slow_request_log.slow_deadline_cutoff(began):
                self._slow_request_log.report(
                    began, [(deadline, request, call) for _, call, request, deadline in reads]
                )
            deadlines_by_outcome: dict[tuple[ReadOutcome, type], list[float]] = defaultdict(list)
            for done, (execute, call, request, deadline) in enumerate(reads):
                try:
                    if (outcome := execute(call, request)) is not None:
                        deadlines_by_outcome[outcome, type(request)].append(deadline)
                except MemberError:
                    self._reads_in_flight += reads[done:]  # the stopping member fails them
                    raise
                except Exception:
                    # A failed read (out of memory, for example) must not affect the others.
                    self._log.failure("failed to execute a linearizable read")
                    call.fail(Code.INTERNAL, "internal error")
            for (outcome, request_type), deadlines in deadlines_by_outcome.items():
                self._request_durations.record_reads(read_kind(request_type), outcome, deadlines, self._now)
            if reads:
                self.latency_histogram.add((self._now() - began) / len(reads), len(reads))

    def leader_changed(self) -> None:
        """Repeat the ReadIndex request in flight, which the previous leader may never answer."""
        if self._reads_in_flight:
            self._send_read_index_request(self._now())

    def fail_all(self, error: EtcdError) -> None:
        """Fail all pending linearizable reads, because the member is stopping."""
        waiting = (
            [read for _, reads in self._confirmed_reads for read in reads]
            + self._reads_in_flight
            + self.queued_reads
        )
        self._confirmed_reads.clear()
        self._reads_in_flight, self.queued_reads = [], []
        self._contexts_in_flight.clear()
        self._fail_reads(waiting, error)

    def _fail_reads(self, reads: Sequence[Read], error: EtcdError) -> None:
        for _, call, request, deadline in reads:
            # A get's request is its key.  The member's own reads have none of these requests.
            if isinstance(request, RangeRequest | Transaction) or (isinstance(request, bytes) and request):
                self._request_durations.record(read_kind(type(request)), False, [deadline], self._now())
            call.fail(error.code, error.message)
