"""
``--quota-auto-compact``: discards the oldest history when a member would otherwise run out of quota.

Every member decides for itself and proposes ordinary compactions, so it works under any leader, and a change
of leader loses nothing but one proposal. The leader starts a little earlier, so it is usually the only one to
act.

A write that does not fit waits in the intake for as long as this module expects space. Applying an entry
never
waits: the store exceeds its quota by the writes in flight, as it does before an alarm takes effect.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.alarms import NOSPACE
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.server.alarms import AlarmController
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.member import ConsensusComponents, MemberState, StorageComponents
from twistedetcd.server.storage.space_reports import SpaceReports
from twistedetcd.server.storage.usage import Measurement, UsageEstimator
from twistedetcd.server.wait import DeferredWaiter
from twistedetcd.util.timer import Timer

# Shares of the quota.
START_SHARE, FOLLOWER_START_SHARE, TARGET_SHARE = 0.9, 0.93, 0.7
HISTORY_SHARE_MIN = 0.1
"""Less history than this is discarded only for a write that would otherwise be refused."""
GAIN_SHARE_MIN, URGENT_GAIN_SHARE_MIN = 0.05, 0.01
"""What one compaction must free, and the same while writes are blocked."""
RECHECK_SHARE = 0.01
"""The growth after which the peers are polled and the decision is made again."""
PEER_WAIT_SHARE = 0.97
"""Writes wait before a peer is full, because release 0.3.0 raises its alarm at once."""

TICK_SECONDS = 0.25
RECHECK_SECONDS = 1.0
PEER_POLL_SECONDS = 5.0
NO_PROGRESS_SECONDS_MAX = 30.0
"""Writes stop waiting, and raise the alarm, if the expected space has not appeared in this time."""


class CompactionPlan(NamedTuple):
    """
    What to do about a nearly full store.

    Attributes:
        revision: The revision to compact now, or 0.
        expects_space: Whether compaction can soon make enough space for writes.
    """

    revision: int
    expects_space: bool


class SpaceDemand(NamedTuple):
    """
    How full the fullest store is, in bytes of the local one.

    Attributes:
        waiting_bytes: The size of the first write that waits for space.
        has_alarm: Whether NOSPACE is active.
    """

    quota_bytes: int
    used_bytes: int
    waiting_bytes: int
    has_alarm: bool

    @property
    def share(self) -> float:
        """The share of the quota that is in use, with the waiting write."""
        return (self.used_bytes + self.waiting_bytes) / self.quota_bytes

    @property
    def is_blocked(self) -> bool:
        """Whether writes cannot proceed."""
        return self.has_alarm or self.waiting_bytes > 0 or self.used_bytes >= self.quota_bytes


def plan_compaction(
    demand: SpaceDemand, sizes: Measurement, old_revisions: tuple[int, int]
) -> CompactionPlan:
    """Choose a compaction, given the newest revisions that may be compacted now and soon."""
    quota, used, waiting, has_alarm = demand
    live = sizes.used_bytes - sizes.history_bytes
    if (
        live >= min(START_SHARE * quota, quota - waiting)
        or sizes.history_bytes < URGENT_GAIN_SHARE_MIN * quota
    ):
        return CompactionPlan(0, expects_space=False)  # live data is the cause
    old, soon_old = old_revisions
    # A large write may need more space than the target leaves.
    excess = max(used - TARGET_SHARE * quota, used + waiting - (1 - GAIN_SHARE_MIN) * quota)
    revision = min(old, sizes.records.revision_that_frees(excess / sizes.overhead))
    gain, later_gain = (sizes.records.bytes_freed_at(one) * sizes.overhead for one in (revision, soon_old))
    missing = used - START_SHARE * quota if has_alarm else used + waiting - quota
    expects_space = later_gain >= max(missing, URGENT_GAIN_SHARE_MIN * quota)
    if demand.is_blocked:
        is_worthwhile = gain >= URGENT_GAIN_SHARE_MIN * quota
    else:
        is_worthwhile = gain >= GAIN_SHARE_MIN * quota and sizes.history_bytes >= HISTORY_SHARE_MIN * quota
    return CompactionPlan(revision if is_worthwhile else 0, expects_space)


class QuotaCompactionHelpers(NamedTuple):
    """
    The other housekeeping components that `QuotaCompaction` uses.

    Attributes:
        repack: Starts a defragmentation if the records use their pages poorly; returns whether one is due.
    """

    usage: UsageEstimator
    reports: SpaceReports
    alarm_controller: AlarmController
    actions: AutomaticActions
    repack: Callable[[Measurement], bool]


class QuotaCompaction:
    """Compacts when the fullest member nears its quota, and decides whether writes wait or are refused."""

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        state: MemberState,
        storage: StorageComponents,
        consensus: ConsensusComponents,
        helpers: QuotaCompactionHelpers,
    ) -> None:
        self._clock, self._state, self._storage = clock, state, storage
        self._quota, self._intake = storage.quota, consensus.intake
        self._node, self._clustering = consensus.node, consensus.clustering
        self._usage, self._reports, self._alarm_controller, self._actions, self._repack = helpers
        self._timer = Timer(clock)
        self._puts_when_ready: int | None = None
        """The store's count of puts after the WAL was replayed, which does not count as writing."""
        self._expects_space = True
        self._last_used_bytes = 0
        self._blocked_since = inf
        """When writes began to wait for space that has not appeared."""
        self._polling: Deferred[None] = succeed(None)
        self._round: Deferred[None] = succeed(None)
        self._last_poll = self._last_round = (-inf, 0)
        """The time of each, and the bytes that had been written to the store."""
        self._fast_polls_end_at = -inf
        self._was_blocked_in_last_round = False
        self._quota.on_space_needed.append(self._check_soon)
        storage.committer.on_committed.append(self._check_soon)
        state.alarms.on_changed.append(self._check_soon)

    @property
    def is_active(self) -> bool:
        """Whether there is a quota, and no member that may run Go etcd."""
        return self._quota.bytes_max is not None and not self._clustering.go_etcd_guard.may_have_go_etcd

    @property
    def has_seen_write(self) -> bool:
        """Whether the store has been used for more than reading since the member started."""
        return self._quota.has_seen_write or self._puts_when_ready not in (None, self._state.store.puts)

    def start(self) -> None:
        """Start watching the sizes of the stores."""
        self._check()

    def stop(self) -> None:
        """Stop watching. A round in progress ends when the member fails its requests."""
        self._timer.stop()

    def _check_soon(self) -> None:
        if self._timer.is_pending:
            self._timer.start(0, self._check)  # not now, because an entry may be half applied

    def _demand(self) -> SpaceDemand:
        quotas = self._quota.bytes_max, self._reports.fullest_peer_quota_bytes()
        return SpaceDemand(
            max(1, min(quota for quota in quotas if quota is not None)),
            self._state.pending.size_in_use_bytes(),
            self._intake.first_waiting_write_bytes,
            self._state.alarms.is_active(NOSPACE),
        )

    def _check(self) -> None:
        self._timer.start(TICK_SECONDS, self._check)
        if not self.is_active:
            self._quota.set_wait_limit(None)
            return
        demand, now = self._demand(), self._clock.seconds()
        is_ready = not self._clustering.not_ready_reason()
        if is_ready and self._puts_when_ready is None:
            self._puts_when_ready = self._state.store.puts
        may_act = is_ready and self.has_seen_write
        starts_early = self._node.is_leader or demand.is_blocked
        needs_space = demand.share >= (START_SHARE if starts_early else FOLLOWER_START_SHARE)
        self._expects_space = self._expects_space or not needs_space
        has_progress = demand.used_bytes < self._last_used_bytes or not (needs_space or demand.is_blocked)
        self._last_used_bytes = demand.used_bytes
        if has_progress or not (may_act and self._expects_space and self._node.raft.lead):
            self._blocked_since = inf
        elif demand.is_blocked:
            self._blocked_since = min(self._blocked_since, now)
        if is_ready:
            self._poll_if_due(demand)
        if may_act and (needs_space or demand.waiting_bytes):
            self._start_round_if_due(demand)
        self._update_wait_limit()

    def _update_wait_limit(self) -> None:
        is_stuck = self._clock.seconds() - self._blocked_since >= NO_PROGRESS_SECONDS_MAX
        alarmed_ids = [alarm.memberID for alarm in self._state.alarms.active(NOSPACE)]
        if not self._expects_space or is_stuck or not all(map(self._will_disarm, alarmed_ids)):
            self._quota.set_wait_limit(None)
        elif alarmed_ids:
            self._quota.set_wait_limit(0)
        elif (peer_quota_bytes := self._reports.fullest_peer_quota_bytes()) is not None:
            self._quota.set_wait_limit(int(PEER_WAIT_SHARE * peer_quota_bytes))
        else:
            self._quota.set_wait_limit(self._quota.bytes_max)

    def _will_disarm(self, member_id: int) -> bool:
        return self._alarm_controller.is_auto_disarm_enabled() and member_id != NO_MEMBER

    def _is_due(self, last: tuple[float, int], seconds: float, demand: SpaceDemand) -> bool:
        return self._clock.seconds() >= last[0] + seconds or self._has_grown_since(last, demand)

    def _has_grown_since(self, last: tuple[float, int], demand: SpaceDemand) -> bool:
        return abs(self._state.pending.written_bytes - last[1]) >= RECHECK_SHARE * demand.quota_bytes

    def _poll_if_due(self, demand: SpaceDemand) -> None:
        now = self._clock.seconds()
        if self._has_grown_since(self._last_poll, demand) or (demand.is_blocked and self._expects_space):
            self._fast_polls_end_at = now + RECHECK_SECONDS  # a peer commits the same writes a little later
        seconds = TICK_SECONDS if now < self._fast_polls_end_at else PEER_POLL_SECONDS
        if self._polling.called and self._is_due(self._last_poll, seconds, demand):
            self._last_poll = now, self._state.pending.written_bytes
            self._polling = Deferred.fromCoroutine(self._poll_and_disarm()).addErrback(self._on_failure)

    async def _poll_and_disarm(self) -> None:
        """Poll the peers, and clear the alarms of members that cannot do that themselves."""
        await self._reports.poll()
        for alarm in self._state.alarms.active(NOSPACE):
            report = self._reports.latest.get(alarm.memberID)
            if report is not None and report.is_from_overview:
                has_space = report.quota_share <= START_SHARE
            elif alarm.memberID not in self._clustering.peers.connected():
                # It is down or was removed. If it returns and is still full, it raises its alarm again.
                demand = self._demand()
                has_space = self._quota.has_headroom and demand.used_bytes <= START_SHARE * demand.quota_bytes
            else:
                continue
            if has_space and self._will_disarm(alarm.memberID):
                self._alarm_controller.auto_disarm_nospace_of(alarm.memberID)

    def _start_round_if_due(self, demand: SpaceDemand) -> None:
        has_waiting_writes = demand.is_blocked and self._expects_space
        seconds = RECHECK_SECONDS
        if has_waiting_writes:
            seconds = TICK_SECONDS if self._was_blocked_in_last_round else 0
        if self._round.called and self._is_due(self._last_round, seconds, demand):
            is_urgent = has_waiting_writes or self._has_grown_since(self._last_round, demand)
            self._last_round = self._clock.seconds(), self._state.pending.written_bytes
            self._was_blocked_in_last_round = demand.is_blocked
            self._round = Deferred.fromCoroutine(self._make_space(is_urgent)).addErrback(self._on_failure)

    async def _make_space(self, is_urgent: bool) -> None:
        store = self._state.store
        # A lagging member must not decide on sizes that a committed compaction is about to change.
        await self._intake.wait_for_read_index(for_learners=True)
        compact_revision = store.compact_revision
        await self._storage.compactions.when_idle()
        await self._storage.committer.flush()  # sizes change only with a commit
        if not self.is_active or self._demand().share < START_SHARE:
            return
        sizes = await self._usage.measure(is_urgent)
        if (sizes.compact_revision, sizes.compacted_count) != (store.compact_revision, store.compacted):
            sizes = await self._usage.measure(is_urgent=True)
        await self._reports.poll()
        if not (self._timer.is_pending and self.is_active) or store.compact_revision != compact_revision:
            return
        demand = self._demand()
        if demand.share < START_SHARE:
            return
        plan = plan_compaction(demand, sizes, self._reports.old_revisions())
        is_repacking = self._repack(sizes)
        self._expects_space = plan.expects_space or is_repacking
        self._update_wait_limit()
        is_peer_repacking = any(report.wants_to_defragment for report in self._reports.latest.values())
        if (is_repacking or is_peer_repacking) and not demand.is_blocked:
            return  # that makes space without costing history
        if plan.revision > max(0, compact_revision):
            await self._compact(min(plan.revision, store.revision), demand)

    async def _compact(self, revision: int, demand: SpaceDemand) -> None:
        waiter = DeferredWaiter()
        self._intake.propose_internal(kinds.COMPACTION, CompactionRequest(revision=revision), waiter)
        await waiter.done
        self._actions.record(
            "compact_history",
            f"compacted the history before revision {revision}, because the fullest member uses "
            f"{demand.used_bytes / demand.quota_bytes:.0%} of its quota (--quota-auto-compact)",
        )

    def _on_failure(self, failure: Failure) -> None:
        # The next round handles a lost proposal, another member's compaction, or the lack of a leader.
        if self._timer.is_pending and not failure.check(EtcdError):
            self._log.failure("failed to make space under the quota", failure)
