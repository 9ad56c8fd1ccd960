"""Sends a fresh database snapshot for each of raft's snapshot messages, with a backoff after failures."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import (
    StoppedError,
)
from twistedetcd.interfaces import (
    IImage,
    IPeerTransport,
)
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import (
    Message,
    Snapshot,
)
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.storage.snapshot_stats import SnapshotStats
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.util.log_events import log_event, seconds

OUTGOING_SNAPSHOTS_MAX = 16  # concurrent outgoing snapshots
SNAPSHOT_BACKOFF_SECONDS = 0.5  # initial backoff after a failed snapshot transfer
SNAPSHOT_BACKOFF_SECONDS_MAX = 5.0  # the backoff doubles up to this limit
SNAPSHOT_CATCH_UP_SECONDS = 30.0  # how long the entries after a sent snapshot are retained


class SnapshotSender:
    """
    The outgoing database snapshots. Raft gets one report for each of its snapshot messages.

    Args:
        schedule_raft_flush: Schedules a raft flush for the end of this reactor turn.

    Attributes:
        stats: Statistics of outgoing snapshots, by member id.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        transport: IPeerTransport,
        peers: Peers,
        raft: RawNode,
        snapshot_transfer: SnapshotTransfer,
        schedule_raft_flush: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._transport = transport
        self._peers = peers
        self._raft = raft
        self._snapshot_transfer = snapshot_transfer
        self._schedule_raft_flush = schedule_raft_flush
        self._snapshots_in_flight = 0
        self.stats: dict[int, SnapshotStats] = {}
        self._snapshot_start_by_member: dict[int, float] = {}
        self._last_snapshot_ended_at = -inf
        self._snapshot_backoff_by_member: dict[int, tuple[float, float]] = {}
        """For members whose last snapshot transfer failed: the earliest retry time and the backoff."""

    @property
    def is_sending_snapshot(self) -> bool:
        """Whether a snapshot is being sent, or its receiver may still be catching up."""
        return (
            self._snapshots_in_flight > 0
            or self._clock.seconds() - self._last_snapshot_ended_at < SNAPSHOT_CATCH_UP_SECONDS
        )

    def send(self, message: Message) -> None:
        """Take a database snapshot and send it with ``message``, unless too many are in flight."""
        retry_at, _ = self._snapshot_backoff_by_member.get(message.to, (-inf, 0.0))
        if self._snapshots_in_flight >= OUTGOING_SNAPSHOTS_MAX or self._clock.seconds() < retry_at:
            self.refuse(message.to)
            return
        self._snapshots_in_flight += 1
        created = self._snapshot_transfer.create_db_snapshot()
        created.addCallback(self._send_created_snapshot, message)
        created.addErrback(self._on_snapshot_send_failed, message)

    def refuse(self, member: int) -> None:
        """Report a snapshot as failed, in a later turn, because raft's current Ready is being handled."""
        self._clock.callLater(0, self._report_snapshot_status, member, False)

    def _send_created_snapshot(self, created: tuple[Snapshot, IImage], message: Message) -> None:
        snapshot, db_snapshot = created
        if self._peers.is_stopped or message.to not in self._peers.urls:
            db_snapshot.close()
            self.finish(message.to, False)
            return
        log_event(
            self._log.info,
            "sending database snapshot",
            snapshot_index=snapshot.index,
            remote_peer_id=f"{message.to:x}",
            bytes=db_snapshot.size_bytes,
        )
        self.stats.setdefault(message.to, SnapshotStats()).begin()
        self._snapshot_start_by_member[message.to] = self._clock.seconds()
        self._transport.send_snapshot(message._replace(snapshot=snapshot), db_snapshot)

    def _on_snapshot_send_failed(self, failure: Failure, message: Message) -> None:
        if not failure.check(StoppedError):
            self._log.warn(
                "failed to send a snapshot to member {to}: {error}",
                to=f"{message.to:x}",
                error=failure.getErrorMessage(),
            )
        self.finish(message.to, False)

    def finish(self, member: int, delivered: bool) -> None:
        """Record whether a database snapshot reached a peer, and report the outcome to raft."""
        self._snapshots_in_flight -= 1
        self._last_snapshot_ended_at = now = self._clock.seconds()
        if member in self._snapshot_start_by_member:
            took = now - self._snapshot_start_by_member.pop(member)
            self.stats[member].end(took, delivered)
            if delivered:
                log_event(
                    self._log.info,
                    "sent database snapshot",
                    remote_peer_id=f"{member:x}",
                    took=seconds(took),
                )
        if delivered or member not in self._peers.urls:
            self._snapshot_backoff_by_member.pop(member, None)
        else:
            _, last = self._snapshot_backoff_by_member.get(member, (0.0, SNAPSHOT_BACKOFF_SECONDS / 2))
            pause = min(2 * last, SNAPSHOT_BACKOFF_SECONDS_MAX)
            self._snapshot_backoff_by_member[member] = now + pause, pause
        self._report_snapshot_status(member, delivered)

    def _report_snapshot_status(self, member: int, delivered: bool) -> None:
        if not self._peers.is_stopped:
            self._raft.report_snapshot(member, delivered=delivered)
            self._schedule_raft_flush()
