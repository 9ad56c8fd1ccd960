"""
Automatic compaction, in periodic or revision mode.

Only the leader compacts. Intervals and retention match etcd's, because clients depend on the available
history. Unlike in etcd, the age of a revision survives a restart.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from google.protobuf.message import Message
from twisted.internet.interfaces import IReactorTime

from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code, CompactedError, EtcdError
from twistedetcd.mvcc.store import Store
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.server.wait import OutcomeWaiter, Waiter
from twistedetcd.util.log_events import log_event
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

REVISION_POLL_SECONDS = 300.0
COMPACTION_INTERVAL_SECONDS_MAX = 3600.0
"""The longest time between two compactions."""
POLLS_PER_INTERVAL = 10
FIRST_POLL_SECONDS = 0.02
"""The periodic mode polls this early and then ever less often, so that a short-lived program compacts too."""


class CompactionRetention(NamedTuple):
    """How much revision history auto-compaction keeps, in seconds or revisions; the other field is 0."""

    seconds: float = 0.0
    revisions: int = 0


class AutoCompaction:
    """
    Periodically proposes a compaction of the revisions older than ``--auto-compaction-retention``.

    Args:
        get_revision_of_age: Returns the newest revision that is at least so many seconds old, or 0.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        retention: CompactionRetention,
        store: Store,
        get_revision_of_age: Callable[[float], int],
        propose: Callable[[str, Message, Waiter | None], None],
    ) -> None:
        self._clock = clock
        self._retention = retention
        self._store = store
        self._get_revision_of_age = get_revision_of_age
        self._propose = propose
        self._poll_timer = Timer(clock)
        self._compaction_interval_seconds = min(retention.seconds, COMPACTION_INTERVAL_SECONDS_MAX)
        self._poll_seconds = self._compaction_interval_seconds / POLLS_PER_INTERVAL or REVISION_POLL_SECONDS
        self._next_compaction_at = -inf
        self._log_limiter = LogLimiter(clock)

    def start(self) -> None:
        self._schedule_poll(FIRST_POLL_SECONDS if self._retention.seconds else self._poll_seconds)

    def stop(self) -> None:
        self._poll_timer.stop()

    def _schedule_poll(self, seconds: float) -> None:
        self._poll_timer.start(seconds, self._compact_if_due, seconds)

    def _compact_if_due(self, waited_seconds: float) -> None:
        self._schedule_poll(min(2 * waited_seconds, self._poll_seconds))
        if self._clock.seconds() < self._next_compaction_at:
            return
        if self._retention.seconds:
            revision = self._get_revision_of_age(self._retention.seconds)
        else:
            revision = self._store.revision - self._retention.revisions
        if revision > max(0, self._store.compact_revision):
            self._propose_compaction(revision)

    def _propose_compaction(self, revision: int) -> None:
        request = CompactionRequest(revision=revision)
        waiter = OutcomeWaiter(partial(self._on_compacted, revision), partial(self._on_failed, revision))
        try:
            self._propose(kinds.COMPACTION, request, waiter)
        except EtcdError:
            return  # not the leader, or overloaded: retry at the next poll
        if self._log_limiter.should_log("compaction", "starting"):
            log_event(self._log.info, "starting auto compaction", revision=revision)

    def _on_compacted(self, revision: int) -> None:
        self._next_compaction_at = self._clock.seconds() + self._compaction_interval_seconds
        self._log_limiter.forget("compaction")
        log_event(self._log.info, "completed auto compaction", revision=revision)

    def _on_failed(self, revision: int, code: Code, message: str) -> None:
        if message == CompactedError.message:  # a client has already compacted this revision
            self._on_compacted(revision)
        elif self._log_limiter.should_log("compaction", message):  # The next poll retries.
            log_event(self._log.warn, "failed auto compaction", revision=revision, error=message)
