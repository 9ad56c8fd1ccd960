"""
Moves leadership away from a member whose disk is much slower than another voter's.

Every write waits for the leader's fsync, while a quorum can do without one slow follower.  Each member
samples its WAL's fsync latency, and a leader that has been slow for several samples asks for the others'.

A transfer restarts every lease's TTL, so the cluster waits `COOLDOWN_SECONDS` before the next one:

1. The leader announces a transfer to all members, and makes it only if the new leader has acknowledged that.
2. Every report carries the remaining time, and a leader adopts the longest before it transfers.
3. A restarted member asks for reports once, so that the time also survives a rolling restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil, inf
from struct import Struct
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.logger import Logger

from twistedetcd.errors import EtcdError
from twistedetcd.interfaces import ILogObservatory
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.clustering import Clustering
from twistedetcd.server.messaging.rpc import RPC_TIMEOUT_SECONDS
from twistedetcd.server.stalls import StallMonitor

SAMPLE_SECONDS = 1.0
"""Each sample is the mean fsync latency of such an interval. An interval without an fsync gives none."""
SAMPLE_COUNT = 5
"""The consecutive samples that a judgment of a disk needs."""
SAMPLE_AGE_SECONDS_MAX = 120.0
SLOW_FSYNC_SECONDS = 0.05
"""The latency that a leader must exceed in every sample."""
SPEEDUP_MIN = 5
"""How many times the leader's fastest sample must exceed the new leader's slowest."""
COOLDOWN_SECONDS = 600.0

TRANSFER_ACTION = "transfer_leadership"
DISK_REPORT_RPC = "disk-report"
"""The peer RPC that returns a `DiskReport`. etcd and earlier releases reject it."""
TRANSFER_NOTICE_RPC = "slow-disk-transfer"
"""The peer RPC that announces a transfer, and so starts the cooldown."""

_REPORT_FORMAT = Struct(">ddQ")


class DiskReport(NamedTuple):
    """What a member reports to a leader that looks for a faster disk."""

    fsync_seconds: float
    """Its slowest recent sample or write in progress; infinite if unknown or if its storage is stalled."""
    cooldown_seconds: float
    applied_index: int


class SlowDiskMonitor:
    """
    Samples this member's fsync latency, reports it, and transfers leadership because of it.

    Args:
        now: A monotonic clock.
        is_enabled: Whether to transfer leadership. A member reports its latency either way.
    """

    _log = Logger()

    def __init__(
        self,
        now: Callable[[], float],
        node: RaftNode,
        clustering: Clustering,
        stalls: StallMonitor,
        actions: AutomaticActions,
        is_enabled: bool,
    ) -> None:
        self._now, self._node, self._clustering = now, node, clustering
        self._stall_monitor, self._actions, self._is_enabled = stalls, actions, is_enabled
        self._samples: deque[tuple[float, float]] = deque(maxlen=SAMPLE_COUNT)
        """The time and the latency of each sample."""
        self._sampled_at = now()
        self._fsync_count, self._fsync_total_seconds = 0, 0.0
        self._commit_index_at_sample = 0
        self._cooldown_ends_at = -inf
        self._has_asked_for_cooldown = self._is_transferring = False
        node.on_tick.append(self._on_tick)
        clustering.peers.rpc.handlers[DISK_REPORT_RPC] = self._handle_report_rpc
        clustering.peers.rpc.handlers[TRANSFER_NOTICE_RPC] = self._handle_notice_rpc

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
        caught_up_index, self._commit_index_at_sample = self._commit_index_at_sample, raft.committed
        if raft.lead and not self._has_asked_for_cooldown:
            self._has_asked_for_cooldown = True
            Deferred.fromCoroutine(self._collect_reports())
        latency = min(self._recent_latencies(), default=0.0)
        is_slow_leader = latency > SLOW_FSYNC_SECONDS and self._node.is_leader and not raft.is_sole_voter
        if self._is_transferring:
            return
        self._actions.clear_pending(TRANSFER_ACTION)
        if not (is_slow_leader and self._is_enabled):
            return
        if self._cooldown_seconds:
            self._actions.set_pending(
                TRANSFER_ACTION,
                f"The leader's fsync takes {latency * 1000:.0f} ms, and leadership can move to a faster "
                f"disk again in {ceil(self._cooldown_seconds / 60)} min.",
            )
        elif is_new_sample:
            self._is_transferring = True
            Deferred.fromCoroutine(self._leave_slow_disk(latency, caught_up_index))

    async def _leave_slow_disk(self, latency: float, caught_up_index: int) -> None:
        try:
            reports = await self._collect_reports()
            voters = self._clustering.role.configuration.voters
            candidates = [
                (report.fsync_seconds, member)
                for member, report in reports.items()
                if member in voters
                and report.applied_index >= caught_up_index
                and report.fsync_seconds * SPEEDUP_MIN <= latency
            ]
            if candidates and self._node.is_leader and not self._cooldown_seconds:
                await self._transfer(latency, *min(candidates))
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
                notice = peers.rpc.ask(member, TRANSFER_NOTICE_RPC, b"", RPC_TIMEOUT_SECONDS)
                notice.addErrback(lambda failure: failure.trap(EtcdError))  # It can learn from a report.
        try:
            await peers.rpc.ask(to, TRANSFER_NOTICE_RPC, b"", RPC_TIMEOUT_SECONDS)
            await self._clustering.move_leader(to)
        except EtcdError as error:
            self._actions.clear_pending(TRANSFER_ACTION)
            self._log.warn(
                "failed to transfer leadership to {reason}: {error}", reason=reason, error=error.message
            )
        else:
            self._actions.record(TRANSFER_ACTION, f"transferred leadership to {reason}")

    async def _collect_reports(self) -> dict[int, DiskReport]:
        """Return the reports of the connected members that give one, and adopt the longest cooldown."""
        peers = self._clustering.peers
        members = sorted(peers.connected() - {peers.member_id})
        requests = [peers.rpc.ask(member, DISK_REPORT_RPC, b"", RPC_TIMEOUT_SECONDS) for member in members]
        results: list[tuple[bool, Any]] = await DeferredList(requests, consumeErrors=True)
        reports = {}
        for member, (responded, result) in zip(members, results, strict=True):
            if not responded:
                result.trap(EtcdError)
            elif len(result) >= _REPORT_FORMAT.size:
                reports[member] = report = DiskReport(*_REPORT_FORMAT.unpack_from(result))
                if report.cooldown_seconds > self._cooldown_seconds:
                    self._cooldown_ends_at = self._now() + min(report.cooldown_seconds, COOLDOWN_SECONDS)
        return reports

    def _handle_report_rpc(self, body: bytes) -> Deferred[bytes]:
        stalls = self._stall_monitor
        sampled = inf if stalls.stalled_resources else max(self._recent_latencies(), default=inf)
        latency = max(sampled, stalls.wal_delay_seconds)  # An fsync is sampled only once it has ended.
        return succeed(_REPORT_FORMAT.pack(latency, self._cooldown_seconds, self._node.applied_index))

    def _handle_notice_rpc(self, body: bytes) -> Deferred[bytes]:
        self._cooldown_ends_at = self._now() + COOLDOWN_SECONDS
        return succeed(b"")
