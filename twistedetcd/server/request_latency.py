"""How long requests took: to be carried out, by kind and outcome, and from their coming to their answer."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

from google.protobuf.message import Message
from twisted.logger import Logger

from twistedetcd.apply.txn import Asked, messages
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.request_summary import in_short
from twistedetcd.util.statistics import Histogram, quick_times

SLOW_SECONDS = 0.1
"""An entry or a read that takes longer is told in the log, unless ``--warning-apply-duration`` says more."""
LATE_SECONDS = 0.3
"""So is a request answered later than that after it came; see ``--warning-unary-request-duration``."""


class ApplyTimes:
    """
    Histograms of seconds.

    Entries of one kind that are carried out one after the other share their time: the clock is read once for
    all of them.

    Args:
        now: The clock.

    Attributes:
        of: By the kind of request, and whether it succeeded.
        slow: How many entries and reads took longer than `slow_seconds`.
        slow_seconds: Those that take longer are told in the log.
    """

    _log = Logger()

    def __init__(self, now: Callable[[], float], slow_seconds: float = SLOW_SECONDS) -> None:
        self.now = now
        self.of: dict[tuple[str, bool], Histogram] = {}
        self.slow = 0
        self.slow_seconds = slow_seconds

    def add(
        self, kind: str, since: float, succeeded: int, refused: int = 0, request: Asked | None = None
    ) -> float:
        """
        Note how long entries took.

        Args:
            kind: Their kind.
            since: When the first of them was begun.
            succeeded: How many changed something, or could have.
            refused: How many were refused.
            request: What was asked for, if there is one entry.

        Returns:
            The time now.
        """
        now = self.now()
        share = (now - since) / (succeeded + refused)
        try:
            if succeeded:
                self._histogram(kind, True).add(share, succeeded)
            if refused:
                self._histogram(kind, False).add(share, refused)
            if share > self.slow_seconds:
                self.slow += succeeded + refused
                self._tell(kind, share, () if request is None else messages(request))
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to record apply latency")
        return now

    def read(self, since: float, requests: Iterable[Message]) -> None:
        """
        Note that a read is done that took more than one turn.

        Args:
            since: When it was begun.
            requests: What was asked for.
        """
        took = self.now() - since
        try:
            if took > self.slow_seconds:
                self.slow += 1
                self._tell("read-only", took, requests)
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to log a slow read")

    def _tell(self, kind: str, took: float, requests: Iterable[Message]) -> None:
        log_event(
            self._log.warn,
            "apply request took too long",
            took=seconds(took),
            expected_duration=seconds(self.slow_seconds),
            prefix=kind,
            request=in_short(requests),
        )

    def _histogram(self, kind: str, succeeded: bool) -> Histogram:
        found = self.of.get((kind, succeeded))
        if found is None:
            found = self.of[kind, succeeded] = quick_times()
        return found

    def count(self, kind: str) -> int:
        """How many entries of a kind succeeded."""
        return self.of[kind, True].count if (kind, True) in self.of else 0


class SlowRequestLog:
    """
    Tells in the log of requests that were answered late: all of a turn in one line.

    When a request came is known from its deadline, so that one that is in time costs a comparison.

    Args:
        timeout_seconds: How long after its coming a request's deadline is.

    Attributes:
        late_seconds: Those answered later are told.
    """

    _log = Logger()

    def __init__(self, timeout_seconds: float, late_seconds: float = LATE_SECONDS) -> None:
        self._timeout_seconds = timeout_seconds
        self.late_seconds = late_seconds

    def since(self, now: float) -> float:
        """A request is late if it is answered now, and its deadline is before this."""
        return now + self._timeout_seconds - self.late_seconds

    def tell(self, now: float, requests: Iterable[tuple[float, Any]]) -> None:
        """
        Tell of the late ones among some requests.

        Args:
            now: When they are answered.
            requests: The deadline of each, and what was asked for; what is no message is the member's own.
        """
        since = self.since(now)
        late = [one for one in requests if one[0] < since and isinstance(one[1], Asked)]
        try:
            if late:
                log_event(
                    self._log.warn,
                    "request stats",
                    time_spent=seconds(now + self._timeout_seconds - min(until for until, _ in late)),
                    expected_duration=seconds(self.late_seconds),
                    request_count=len(late),
                    request_content=in_short(chain.from_iterable(messages(request) for _, request in late)),
                )
        except Exception:  # metrics and logging must not stop the apply loop
            self._log.failure("failed to log slow requests")
