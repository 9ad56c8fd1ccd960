"""The part of `twistedetcd.startup.assembly` that keeps the store within its quota."""

from __future__ import annotations

from functools import cached_property

from twisted.logger import Logger

from twistedetcd.config import Config
from twistedetcd.config.retention import parse_compaction_retention
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.small import read_checked_json, replace_checked_json
from twistedetcd.server.alarms import AlarmController
from twistedetcd.server.member import ConsensusComponents, MemberState, PeriodicTask, StorageComponents
from twistedetcd.server.revision_times import RevisionSampler
from twistedetcd.server.storage.autocompaction import AutoCompaction, CompactionRetention
from twistedetcd.server.storage.autodefrag import (
    AutoDefragmentation,
    DefragmentationContext,
    UnusedSpaceDefragmentation,
)
from twistedetcd.server.storage.quota import DEFAULT_QUOTA_BYTES, Quota
from twistedetcd.server.storage.quota_compaction import QuotaCompaction, QuotaCompactionHelpers
from twistedetcd.server.storage.revision_ages import RevisionAges, SavedAges
from twistedetcd.server.storage.space_reports import SpaceReports
from twistedetcd.server.storage.usage import UsageEstimator
from twistedetcd.startup.disk import MemberDisk
from twistedetcd.startup.host import HostEnvironment

_log = Logger()


class Housekeeping:
    """
    The components that compact, defragment, and raise and clear alarms.

    Attributes:
        alarm_controller: Raises and clears this member's alarms.
        periodic_tasks: Those of the components that run on a timer.
        usage: Estimates how much of the quota is live data, and how much is history.
    """

    def __init__(
        self,
        config: Config,
        host: HostEnvironment,
        state: MemberState,
        storage: StorageComponents,
        consensus: ConsensusComponents,
        sampler: RevisionSampler,
    ) -> None:
        self._config, self._host = config, host
        self._state, self._storage, self._consensus = state, storage, consensus
        clock, intake, guard = host.clock, consensus.intake, consensus.clustering.go_etcd_guard
        self.alarm_controller = AlarmController(
            clock.seconds,
            state.identity.id,
            state.alarms,
            consensus.clustering,
            intake.propose_internal,
            storage.quota,
            state.pending,
            lambda: config.quota_auto_disarm or (config.disarms_nospace and not guard.may_have_go_etcd),
        )
        storage.defragmentation.on_switched.append(storage.quota.refresh_free_bytes)
        self.usage = UsageEstimator(clock.seconds, state, storage)
        self.periodic_tasks: list[PeriodicTask] = []
        self._retention = retention = CompactionRetention(
            *parse_compaction_retention(config.auto_compaction_mode, config.auto_compaction_retention)
        )
        self._revision_times = sampler.revision_times
        self._quota_compaction = self._build_quota_compaction() if config.quota_auto_compact_seconds else None
        if any(retention):
            revision_of_age = self._ages.revision_of_age if retention.seconds else lambda seconds: 0
            self.periodic_tasks.append(
                AutoCompaction(clock, retention, state.store, revision_of_age, intake.propose_as_leader)
            )
        if config.auto_defrag_threshold:
            self.periodic_tasks.append(
                AutoDefragmentation(clock, config.auto_defrag_threshold, state.pending, storage)
            )

    def will_compact_history(self) -> bool:
        """Return whether this member compacts without a client's request."""
        return any(self._retention) or (
            self._quota_compaction is not None and self._quota_compaction.is_active
        )

    def will_compact_at_first_write(self) -> bool:
        """Return whether ``--quota-auto-compact`` is idle only because nothing has been written yet."""
        compaction = self._quota_compaction
        return compaction is not None and compaction.is_active and not compaction.has_seen_write

    @cached_property
    def _ages(self) -> RevisionAges:
        """The ages of the revisions, which are sampled only if a flag needs them."""
        host, clustering = self._host, self._consensus.clustering
        path = DataDirectory(self._config.data_dir).revision_times_path + ".ages"
        saved = SavedAges(
            lambda: read_checked_json(host.files, path),
            lambda fields: host.run_in_backend_writer(lambda: replace_checked_json(host.files, path, fields)),
        )
        ages = RevisionAges(
            host.clock,
            host.wall_clock,
            self._revision_times,
            saved,
            lambda: not clustering.not_ready_reason(),
        )
        self.periodic_tasks.append(ages)
        return ages

    def _build_quota_compaction(self) -> QuotaCompaction:
        config, host, state, storage = self._config, self._host, self._state, self._storage
        clustering = self._consensus.clustering
        reports = SpaceReports(
            host.clock.seconds,
            state,
            storage.quota,
            clustering.peers,
            self._ages,
            config.quota_auto_compact_seconds,
        )
        context = DefragmentationContext(
            reports,
            lambda: not clustering.go_etcd_guard.may_have_go_etcd,
            host.jitter,
            host.automatic_actions,
        )
        defragmentation = UnusedSpaceDefragmentation(
            host.clock, state.pending, storage.defragmentation, context
        )
        if config.defragments_unused_space:
            self.periodic_tasks.append(defragmentation)
        helpers = QuotaCompactionHelpers(
            self.usage,
            reports,
            self.alarm_controller,
            host.automatic_actions,
            lambda sizes: config.defragments_unused_space and defragmentation.repack(sizes),
        )
        compaction = QuotaCompaction(host.clock, state, storage, self._consensus, helpers)
        storage.quota.on_space_changed.append(self._consensus.intake.admit_waiting_writes)
        self.periodic_tasks.append(compaction)
        return compaction


def build_backend_quota(config: Config, disk: MemberDisk) -> Quota:
    """
    Build the backend quota.

    The default quota is not enforced on a store that already exceeds it, because the first release had no
    quota.
    """
    pending = disk.pending
    reported_bytes = config.quota_backend_bytes or DEFAULT_QUOTA_BYTES
    bytes_max: int | None = reported_bytes if reported_bytes > 0 else None
    size = pending.size_in_use_bytes()
    if not config.quota_backend_bytes and size >= reported_bytes:
        _log.warn(
            "The store has {size} bytes, more than the default quota of {quota}, which is not applied: "
            "set --quota-backend-bytes",
            size=size,
            quota=reported_bytes,
        )
        bytes_max = None
    capacity = getattr(disk.backend.target, "reduced_map_bytes", None)
    if capacity is not None and (bytes_max or capacity) > capacity * 3 // 4:
        # A full memory map stops the member, and even deleting and compacting need free pages.
        reported_bytes = bytes_max = capacity * 3 // 4
        _log.warn("address space is limited; lowering the quota to {quota} bytes", quota=reported_bytes)
    return Quota(
        bytes_max, config.max_request_bytes, pending.size_in_use_bytes, reported_bytes, lambda: pending.bytes
    )
