"""
Automatic compaction, in periodic or revision mode.

Only the leader compacts, but every member samples the revision in case it is elected. Intervals and retention
match etcd's, because clients depend on the available history.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from google.protobuf.message import Message
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code, CompactedError, EtcdError
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event
from twistedetcd.util.timer import Timer

REVISION_POLL_SECONDS = 300.0
COMPACTION_INTERVAL_SECONDS_MAX = 3600.0
"""The longest time between two compactions."""
REVISION_SAMPLES_PER_INTERVAL = 10
"""Number of revision samples per compaction interval."""


class CompactionRetention(NamedTuple):
    """How much revision history auto-compaction keeps, in seconds or revisions; the other field is 0."""

    seconds: float = 0.0
    revisions: int = 0


class AutoCompaction:
    """Periodically proposes a compaction of the revisions older than ``--auto-compaction-retention``."""

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        retention: CompactionRetention,
        revision: Callable[[], int],
        propose: Callable[[str, Message, Waiter | None], None],
    ) -> None:
        self._clock = clock
        self._retention = retention
        self._get_current_revision = revision
        self._propose_request = propose
        self._revision_poll_timer = Timer(clock)
        self._last_compacted_revision = 0
        """The last revision that was compacted."""
        interval = min(retention.seconds, COMPACTION_INTERVAL_SECONDS_MAX)
        self._revision_poll_seconds = (
            interval / REVISION_SAMPLES_PER_INTERVAL if retention.seconds else REVISION_POLL_SECONDS
        )
        self._compaction_interval_seconds = interval
        self._next_compaction_at = 0.0
        kept = int(retention.seconds / self._revision_poll_seconds) + 1 if retention.seconds else 1
        self._sampled_revisions: deque[int] = deque(maxlen=kept)

    def start(self) -> None:
        """Start sampling the revision and compacting."""
        self._next_compaction_at = self._clock.seconds() + self._retention.seconds
        self._sample_revision()

    def stop(self) -> None:
        """Cancel the auto-compaction timer."""
        self._revision_poll_timer.stop()

    def _sample_revision(self) -> None:
        self._sampled_revisions.append(self._get_current_revision())
        self._revision_poll_timer.start(self._revision_poll_seconds, self._compact_if_due)

    def _compact_if_due(self) -> None:
        if self._retention.seconds:
            revision = self._sampled_revisions[0] if self._clock.seconds() >= self._next_compaction_at else 0
        else:
            revision = self._get_current_revision() - self._retention.revisions
        if revision > 0 and revision != self._last_compacted_revision:
            self._propose_compaction(revision)
        self._sample_revision()

    def _propose_compaction(self, revision: int) -> None:
        request = CompactionRequest(revision=revision)
        try:
            self._propose_request(kinds.COMPACTION, request, _CompactionWaiter(self, revision))
        except EtcdError:
            return  # not the leader, or overloaded: retry at the next poll
        log_event(self._log.info, "starting auto compaction", revision=revision)

    def record_compaction_success(self, revision: int) -> None:
        """Record and log a successful compaction."""
        self._last_compacted_revision = revision
        self._next_compaction_at = self._clock.seconds() + self._compaction_interval_seconds
        log_event(self._log.info, "completed auto compaction", revision=revision)

    def log_compaction_failure(self, revision: int, reason: str) -> None:
        """Log a failed compaction, which the next poll retries."""
        log_event(self._log.warn, "failed auto compaction", revision=revision, error=reason)


class _CompactionWaiter:
    """A `Waiter` that reports a compaction's outcome to `AutoCompaction`."""

    def __init__(self, owner: AutoCompaction, revision: int) -> None:
        self._auto_compaction = owner
        self._revision = revision

    def reply(self, message: bytes) -> None:
        self._auto_compaction.record_compaction_success(self._revision)

    def fail(self, code: Code, message: str) -> None:
        if message == CompactedError.message:  # a client has already compacted this revision
            self._auto_compaction.record_compaction_success(self._revision)
        else:
            self._auto_compaction.log_compaction_failure(self._revision, message)
