"""Apply latency metrics and logging of slow requests."""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain
from math import inf
from typing import Any

from google.protobuf.message import Message

from twistedetcd.apply.txn import ClientRequest, messages
from twistedetcd.conventions.request_summary import short_request_summary
from twistedetcd.pb.membership_pb2 import ClusterMemberAttrSetRequest
from twistedetcd.server.requests.request_durations import RequestDurations
from twistedetcd.util.log_events import client_address, log_event, routine, seconds
from twistedetcd.util.logger import Logger
from twistedetcd.util.statistics import Histogram, memory_latency_histogram

SLOW_APPLY_SECONDS = 0.1
"""The default of ``--warning-apply-duration``."""
SLOW_REQUEST_SECONDS = 0.3
"""The default of ``--warning-unary-request-duration``."""
LOGGED_CLIENT_ADDRESSES_MAX = 10
"""Client addresses logged for a batch of slow requests, those with the most requests first."""
TIMEOUT_LOG_INTERVAL_SECONDS = 60.0
"""Minimum interval between lines about timeouts. In an outage, some request times out at every tick."""


class ApplyLatency:
    """
    Records apply latency. Consecutive entries of one kind are averaged, to save clock reads.

    Attributes:
        histograms: Histograms in seconds, by request kind and success.
        slow_request_count: Number of entries and reads logged for exceeding ``slow_threshold_seconds``.
    """

    _log = Logger()

    def __init__(self, now: Callable[[], float], slow_threshold_seconds: float = SLOW_APPLY_SECONDS) -> None:
        self.now = now
        self.histograms: dict[tuple[str, bool], Histogram] = {}
        self.slow_request_count = 0
        self.slow_threshold_seconds = slow_threshold_seconds

    def add(
        self, kind: str, since: float, succeeded: int, refused: int = 0, request: ClientRequest | None = None
    ) -> float:
        """
        Record the latency of a run of entries that began at ``since``, and return the current time.

        ``request`` is the request of a single entry, to be logged if it was slow.
        """
        now = self.now()
        share = (now - since) / (succeeded + refused)
        try:
            if succeeded:
                self._histogram_for_request_kind(kind, True).add(share, succeeded)
            if refused:
                self._histogram_for_request_kind(kind, False).add(share, refused)
            if share > self.slow_threshold_seconds:
                self.slow_request_count += succeeded + refused
                self._log_slow_request(kind, share, () if request is None else messages(request))
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to record apply latency")
        return now

    def record_read(self, since: float, requests: Iterable[Message], call: object = None) -> None:
        """Count and log a multi-turn read that began at ``since``, if it was slow."""
        took = self.now() - since
        try:
            if took > self.slow_threshold_seconds:
                self.slow_request_count += 1
                self._log_slow_request("read-only", took, requests, call)
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to log a slow read")

    def _log_slow_request(
        self, kind: str, took: float, requests: Iterable[Message], call: object = None
    ) -> None:
        log_event(
            routine(self._log.warn),
            "apply request took too long",
            took=seconds(took),
            expected_duration=seconds(self.slow_threshold_seconds),
            prefix=kind,
            request=short_request_summary(requests),
            **{"remote": remote} if (remote := client_address(call)) else {},
        )

    def _histogram_for_request_kind(self, kind: str, succeeded: bool) -> Histogram:
        found = self.histograms.get((kind, succeeded))
        if found is None:
            found = self.histograms[kind, succeeded] = memory_latency_histogram()
        return found

    def count(self, kind: str) -> int:
        """Return the number of successfully applied entries of a kind."""
        return self.histograms[kind, True].count if (kind, True) in self.histograms else 0


def _is_from_client(request: object) -> bool:
    """A member publishes its own attributes until that succeeds, and logs those failures itself."""
    return isinstance(request, ClientRequest) and not isinstance(request, ClusterMemberAttrSetRequest)


class SlowRequestLog:
    """
    Logs requests that took longer than ``threshold_seconds``, one line per batch.

    A request arrived ``request_timeout_seconds`` before its deadline, so a fast one costs only a comparison.

    Attributes:
        durations: The latency of all requests, slow or not, which is derived from the same deadlines.
    """

    _log = Logger()

    def __init__(
        self, request_timeout_seconds: float, threshold_seconds: float = SLOW_REQUEST_SECONDS
    ) -> None:
        self._request_timeout_seconds = request_timeout_seconds
        self.threshold_seconds = threshold_seconds
        self.durations = RequestDurations(request_timeout_seconds)
        self._last_timeout_log_time_by_kind: dict[str, float] = {}

    def slow_deadline_cutoff(self, now: float) -> float:
        """Return the threshold for slow requests: one that completes now with an earlier deadline is slow."""
        return now + self._request_timeout_seconds - self.threshold_seconds

    def report_timeouts(self, now: float, kind: str, requests: Iterable[tuple[float, Any, object]]) -> None:
        """Like `report`, for requests that have timed out, unless their ``kind`` was logged recently."""
        is_due = now - self._last_timeout_log_time_by_kind.get(kind, -inf) >= TIMEOUT_LOG_INTERVAL_SECONDS
        if is_due and self.report(now, requests):
            self._last_timeout_log_time_by_kind[kind] = now

    def report(self, now: float, requests: Iterable[tuple[float, Any, object]]) -> bool:
        """
        Log the slow client requests among ``(deadline, request, call)`` that complete at ``now``.

        Returns:
            Whether there were any.
        """
        since = self.slow_deadline_cutoff(now)
        slow_requests = [
            (deadline, request, call)
            for deadline, request, call in requests
            if deadline < since and _is_from_client(request)
        ]
        try:
            if slow_requests:
                remotes = Counter(filter(None, (client_address(call) for _, _, call in slow_requests)))
                log_event(
                    routine(self._log.warn),
                    "request stats",
                    time_spent=seconds(
                        now
                        + self._request_timeout_seconds
                        - min(deadline for deadline, _, _ in slow_requests)
                    ),
                    expected_duration=seconds(self.threshold_seconds),
                    remote=",".join(remote for remote, _ in remotes.most_common(LOGGED_CLIENT_ADDRESSES_MAX)),
                    request_count=len(slow_requests),
                    request_content=short_request_summary(
                        chain.from_iterable(messages(request) for _, request, _ in slow_requests)
                    ),
                )
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to log slow requests")
        return bool(slow_requests)
