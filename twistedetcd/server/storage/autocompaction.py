"""
Compacts by itself: all that is older than some time, or all but the last revisions.

Every member notes how the revision grows, so that a new leader knows it; only the leader compacts.  Intervals
and retention are etcd's, which clients' histories depend on.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from google.protobuf.message import Message
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code, CompactedError, EtcdError
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.server.wait import Waiter
from twistedetcd.util.log_events import log_event

REVISION_LOOK_SECONDS = 300.0
INTERVAL_SECONDS_MAX = 3600.0
"""The longest time between two compactions."""
LOOKS = 10
"""How often the revision is noted in that time."""


class Retention(NamedTuple):
    """What stays: the changes of so many seconds, or so many revisions.  One of the two is 0."""

    seconds: float = 0.0
    revisions: int = 0


class AutoCompaction:
    """
    One member's part in it.

    Args:
        clock: For looking at intervals.
        retention: What stays.
        revision: Returns the store's revision.
        propose: Proposes a request if this member leads; raises `EtcdError` if not.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        retention: Retention,
        revision: Callable[[], int],
        propose: Callable[[str, Message, Waiter | None], None],
    ) -> None:
        self._clock = clock
        self._retention = retention
        self._revision = revision
        self._propose = propose
        self._timer: IDelayedCall | None = None
        self._last = 0
        """The last revision that was compacted."""
        interval = min(retention.seconds, INTERVAL_SECONDS_MAX)
        self._look_seconds = interval / LOOKS if retention.seconds else REVISION_LOOK_SECONDS
        self._interval = interval
        self._due = 0.0
        kept = int(retention.seconds / self._look_seconds) + 1 if retention.seconds else 1
        self._noted: deque[int] = deque(maxlen=kept)

    def start(self) -> None:
        """Begin to look."""
        self._due = self._clock.seconds() + self._retention.seconds
        self._note()

    def stop(self) -> None:
        """Look no more."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _note(self) -> None:
        self._noted.append(self._revision())
        self._timer = self._clock.callLater(self._look_seconds, self._look)

    def _look(self) -> None:
        if self._retention.seconds:
            revision = self._noted[0] if self._clock.seconds() >= self._due else 0
        else:
            revision = self._revision() - self._retention.revisions
        if revision > 0 and revision != self._last:
            self._compact(revision)
        self._note()

    def _compact(self, revision: int) -> None:
        request = CompactionRequest(revision=revision)
        try:
            self._propose(kinds.COMPACTION, request, _Compacted(self, revision))
        except EtcdError:
            return  # another member leads, or this one has too much to do: at the next look
        log_event(self._log.info, "starting auto compaction", revision=revision)

    def done(self, revision: int) -> None:
        """Note that a revision is compacted."""
        self._last = revision
        self._due = self._clock.seconds() + self._interval
        log_event(self._log.info, "completed auto compaction", revision=revision)

    def failed(self, revision: int, reason: str) -> None:
        """Note that a revision is not compacted; the next look tries again."""
        log_event(self._log.warn, "failed auto compaction", revision=revision, error=reason)


class _Compacted:
    """Waits for a compaction."""

    def __init__(self, owner: AutoCompaction, revision: int) -> None:
        self._owner = owner
        self._revision = revision

    def reply(self, message: bytes) -> None:
        """See `Waiter`."""
        self._owner.done(self._revision)

    def fail(self, code: Code, message: str) -> None:
        """See `Waiter`."""
        if message == CompactedError.message:  # a client did it
            self._owner.done(self._revision)
        else:
            self._owner.failed(self._revision, message)
