"""
Moves leadership away from a member whose disk is much slower than another voter's.

Every write waits for the leader's fsync, while a quorum can do without one slow follower.  Each member
samples its WAL's fsync latency, and a leader that has been slow for several samples asks for the others'.

A transfer restarts every lease's TTL, so the cluster waits `COOLDOWN_SECONDS` before the next one:

1. The leader announces a transfer to all members, and makes it only if the new leader has acknowledged that.
2. Every report carries the remaining time, and a leader adopts the longest before it transfers.
3. A member asks each peer that connects for a report, so that the time also survives a rolling restart.
"""

from collections import deque
from collections.abc import Callable
from math import ceil, inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from twistedetcd.errors import EtcdError
from twistedetcd.interfaces import ILogObservatory
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.clustering import Clustering
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.leader_change.stalls import StallMonitor
from twistedetcd.server.leader_change.successor import Departure, Reason, choose_successor
from twistedetcd.server.messaging.peer_rpcs import DISK_REPORT_RPC, TRANSFER_NOTICE_RPC
from twistedetcd.server.messaging.storage_reports import DiskReport
from twistedetcd.util.logger import Logger

SAMPLE_SECONDS = 1.0
"""Each sample is the mean fsync latency of such an interval. An interval without an fsync gives none."""
SAMPLE_COUNT = 5
"""The consecutive samples that a judgment of a disk needs."""
SAMPLE_AGE_SECONDS_MAX = 120.0
IDLE_SECONDS = SAMPLE_AGE_SECONDS_MAX / (SAMPLE_COUNT - 1)
"""
After this long without an fsync, a disk is no longer reported as slow.

Steady writes that are rarer than this give too few samples to make it give leadership up again.
"""
SLOW_FSYNC_SECONDS = 0.05
"""The latency that a leader must exceed in every sample."""
COOLDOWN_SECONDS = 600.0

TRANSFER_ACTION = "transfer_leadership"


class LeadershipOptions(NamedTuple):
    """The flags that say when a member should not lead."""

    leaves_slow_disk: bool
    """Whether to transfer leadership because of the disk. A member reports its latency either way."""
    avoids_leadership: bool


class SlowDiskMonitor:
    """
    Samples this member's fsync latency, reports it, and transfers leadership because of it.

    Args:
        now: A monotonic clock.
    """

    _log = Logger()

    def __init__(
        self,
        now: Callable[[], float],
        node: RaftNode,
        clustering: Clustering,
        stall_monitor: StallMonitor,
        actions: AutomaticActions,
        options: LeadershipOptions,
    ) -> None:
        self._now, self._node, self._clustering = now, node, clustering
        self._stall_monitor, self._actions, self._options = stall_monitor, actions, options
        self._samples: deque[tuple[float, float]] = deque(maxlen=SAMPLE_COUNT)
        """The time and the latency of each sample."""
        self._sampled_at = now()
        self._fsync_count, self._fsync_total_seconds = 0, 0.0
        self._cooldown_ends_at = -inf
        self._is_transferring = False
        clustering.survey.on_report.append(self._adopt_cooldown)
        node.on_tick.append(self._on_tick)
        clustering.peers.rpc.handlers[DISK_REPORT_RPC.name] = self._handle_report_rpc
        clustering.peers.rpc.handlers[TRANSFER_NOTICE_RPC.name] = self._handle_notice_rpc

    @property
    def _cooldown_seconds(self) -> float:
        return max(0.0, self._cooldown_ends_at - self._now())

    def _recent_latencies(self) -> list[float]:
        """Return the latencies of the last `SAMPLE_COUNT` samples, or none unless all are recent."""
        if len(self._samples) < SAMPLE_COUNT or self._now() - self._samples[0][0] > SAMPLE_AGE_SECONDS_MAX:
            return []
        return [latency for _, latency in self._samples]

    def _take_sample(self) -> bool:
        """Return whether there was an fsync to sample. The latency of a WAL without metrics stays unknown."""
        self._sampled_at, wal = self._now(), ILogObservatory(self._node.wal, None)
        if wal is None or (count := wal.sync_seconds.count) == self._fsync_count:
            return False
        total = wal.sync_seconds.total
        self._samples.append(
            (self._sampled_at, (total - self._fsync_total_seconds) / (count - self._fsync_count))
        )
        self._fsync_count, self._fsync_total_seconds = count, total
        return True

    def _on_tick(self) -> None:
        if self._now() - self._sampled_at < SAMPLE_SECONDS:
            return
        is_new_sample, raft = self._take_sample(), self._node.raft
        latency = min(self._recent_latencies(), default=0.0)
        is_slow_leader = latency > SLOW_FSYNC_SECONDS and self._node.is_leader and not raft.is_sole_voter
        if self._is_transferring:
            return
        self._actions.clear_pending(TRANSFER_ACTION)
        if not (is_slow_leader and self._options.leaves_slow_disk):
            return
        if self._cooldown_seconds:
            self._actions.set_pending(
                TRANSFER_ACTION,
                f"The leader's fsync takes {latency * 1000:.0f} ms, and leadership can move to a faster "
                f"disk again in {ceil(self._cooldown_seconds / 60)} min.",
            )
        elif is_new_sample:
            self._is_transferring = True
            Deferred.fromCoroutine(self._leave_slow_disk(latency))

    async def _leave_slow_disk(self, latency: float) -> None:
        try:
            voters = await self._clustering.survey.ask_voters()
            voter_count = len(self._clustering.role.configuration.voters)
            departure = Departure(Reason.SLOW_DISK, fsync_seconds=latency, voter_count=voter_count)
            successor = choose_successor(departure, voters)
            if successor is not None and self._node.is_leader and not self._cooldown_seconds:
                await self._transfer(latency, successor.fsync_seconds, successor.id)
        finally:
            self._is_transferring = False

    async def _transfer(self, latency: float, faster: float, to: int) -> None:
        reason = f"member {to:x}, whose fsync takes {faster * 1000:.1f} ms instead of {latency * 1000:.0f} ms"
        self._actions.set_pending(TRANSFER_ACTION, f"Leadership is moving to {reason}.")
        # A failed attempt counts too: it holds up writes, and the transfer may still happen.
        self._cooldown_ends_at = self._now() + COOLDOWN_SECONDS
        peers = self._clustering.peers
        for member in self._clustering.peer_ids():
            if member != to:
                notice = peers.rpc.ask(member, TRANSFER_NOTICE_RPC, b"")
                notice.addErrback(lambda failure: failure.trap(EtcdError))  # It can learn from a report.
        try:
            await peers.rpc.ask(to, TRANSFER_NOTICE_RPC, b"")
            await self._clustering.move_leader(to)
        except EtcdError as error:
            self._actions.clear_pending(TRANSFER_ACTION)
            self._log.warn(
                "failed to transfer leadership to {reason}: {error}", reason=reason, error=error.message
            )
        else:
            self._actions.record(TRANSFER_ACTION, f"transferred leadership to {reason}")

    def _adopt_cooldown(self, report: DiskReport) -> None:
        if report.cooldown_seconds > self._cooldown_seconds:
            self._cooldown_ends_at = self._now() + min(report.cooldown_seconds, COOLDOWN_SECONDS)

    def _is_slow(self) -> bool:
        """Return whether the write in progress is slow, or the last sample unless the disk is idle since."""
        sampled_at, latency = self._samples[-1] if self._samples else (-inf, 0.0)
        sampled = latency if self._now() - sampled_at <= IDLE_SECONDS else 0.0
        return max(sampled, self._stall_monitor.wal_delay_seconds) > SLOW_FSYNC_SECONDS

    def _handle_report_rpc(self, body: bytes) -> Deferred[bytes]:
        stalls = self._stall_monitor
        sampled = inf if stalls.stalled_resources else max(self._recent_latencies(), default=inf)
        latency = max(sampled, stalls.wal_delay_seconds)  # An fsync is sampled only once it has ended.
        report = DiskReport(
            fsync_seconds=latency,
            cooldown_seconds=self._cooldown_seconds,
            applied_index=self._node.applied_index,
            avoids_leadership=self._options.avoids_leadership,
            is_slow=self._is_slow(),
        )
        return succeed(report.encode())

    def _handle_notice_rpc(self, body: bytes) -> Deferred[bytes]:
        self._cooldown_ends_at = self._now() + COOLDOWN_SECONDS
        return succeed(b"")
