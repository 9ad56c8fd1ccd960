"""The part of `twistedetcd.runtime.assembly.member` that keeps the store within its quota."""

from functools import cached_property

from twistedetcd.cluster.alarms import NOSPACE
from twistedetcd.config import Config
from twistedetcd.config.retention import parse_compaction_retention
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.small import read_checked_json, replace_checked_json
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.plugin_features import MappedBackend, has_feature
from twistedetcd.runtime.assembly.host import HostEnvironment
from twistedetcd.server.integrity.alarms import AlarmController, NoSpaceConditions
from twistedetcd.server.member import ConsensusComponents, MemberState, PeriodicTask, StorageComponents
from twistedetcd.server.revisions.autocompaction import AutoCompaction, CompactionRetention
from twistedetcd.server.revisions.revision_ages import RevisionAges, SavedAges
from twistedetcd.server.revisions.revision_times import RevisionSampler
from twistedetcd.server.space.autodefrag import AutoDefragmentation, DefragmentationContext
from twistedetcd.server.space.space_manager import SpaceManager, SpaceTools
from twistedetcd.server.space.space_reports import SpaceReports
from twistedetcd.server.space.usage import UsageEstimator
from twistedetcd.server.storage.quota import DEFAULT_QUOTA_BYTES, Quota
from twistedetcd.util.logger import Logger
from twistedetcd.util.work import run_to_completion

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
        self._config, self._host, self._clustering = config, host, consensus.clustering
        clock, intake = host.clock, consensus.intake
        storage.defragmentation.on_switched.append(storage.quota.refresh_free_bytes)
        self.usage = UsageEstimator(clock.seconds, state, storage)
        self.periodic_tasks: list[PeriodicTask] = []
        self._retention = retention = CompactionRetention(
            *parse_compaction_retention(config.auto_compaction_mode, config.auto_compaction_retention)
        )
        self._revision_times = sampler.revision_times
        if any(retention):
            revision_of_age = self._ages.revision_of_age if retention.seconds else lambda seconds: 0
            self.periodic_tasks.append(
                AutoCompaction(clock, retention, state.store, revision_of_age, intake.propose_as_leader)
            )
        keep_seconds = config.quota_auto_compact_seconds
        revision_of_age = self._ages.revision_of_age if keep_seconds else lambda seconds: 0
        reports = SpaceReports(
            state.write_buffer, storage.quota, self._clustering.peers, revision_of_age, keep_seconds
        )
        conditions = NoSpaceConditions(
            will_shrink=lambda: consensus.space.is_catching_up() or state.store.is_freeing_space,
            auto_disarm=lambda: (
                config.quota_auto_disarm or (config.disarms_nospace and not self._is_beside_etcd())
            ),
            is_voter=lambda: any(voter.id == state.identity.id for voter in state.cluster.voters),
            has_cluster_policy=reports.has_cluster_policy,
        )
        self.alarm_controller = AlarmController(
            clock.seconds,
            state.identity.id,
            state.alarms,
            consensus.clustering,
            intake.propose_internal,
            storage.quota,
            conditions,
        )
        defragmentation = self._space_manager = None
        if config.auto_defrag_threshold or config.defragments_unused_space:
            context = DefragmentationContext(reports, host.jitter, host.automatic_actions)
            defragmentation = AutoDefragmentation(
                clock, config.auto_defrag_threshold, state, storage.defragmentation, context
            )
            self.periodic_tasks.append(defragmentation)
        if keep_seconds:
            tools = SpaceTools(
                self.usage,
                reports,
                self.alarm_controller,
                host.automatic_actions,
                defragmentation,
                self._is_beside_etcd,
            )
            self._space_manager = SpaceManager(clock, state, storage, consensus, tools)
            storage.quota.on_space_changed.append(consensus.node.writes.admit_waiting)
            self.periodic_tasks.append(self._space_manager)

    def _is_beside_etcd(self) -> bool:
        """Return whether a peer may run Go etcd.  Compactions and alarms are then left to the operator."""
        guard = self._clustering.go_etcd_guard
        if self._config.initial_cluster_state == "auto":
            # Count only known etcd peers: one that is down can stay unknown for weeks, and no operator would
            # make space meanwhile.  If that peer does run etcd, it can apply compactions and alarm changes.
            return bool(guard.etcd_peer_ids)
        return guard.may_have_go_etcd

    def will_compact_history(self) -> bool:
        """Return whether this member compacts without a client's request."""
        return any(self._retention) or (self._space_manager is not None and self._space_manager.is_active)

    def will_compact_at_first_write(self) -> bool:
        """Return whether ``--quota-auto-compact`` is idle only because nothing has been written yet."""
        manager = self._space_manager
        return manager is not None and manager.is_active and manager.awaits_write

    @cached_property
    def _ages(self) -> RevisionAges:
        """The ages of the revisions, which are sampled only if a flag needs them."""
        host, clustering = self._host, self._clustering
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


def _would_default_quota_stop_writes(config: Config, disk: MemberDisk) -> bool:
    """Return whether the store accepts writes now, and would refuse them for good under the default quota."""
    if disk.write_buffer.size_in_use_bytes() < DEFAULT_QUOTA_BYTES or disk.state.alarms.is_active(NOSPACE):
        return False
    if not config.quota_auto_compact_seconds:
        return True
    # With the space policy, history and tombstones exceed the quota for a while in normal operation.
    return run_to_completion(disk.store.measure_records()).live_bytes >= DEFAULT_QUOTA_BYTES


def build_backend_quota(config: Config, disk: MemberDisk) -> Quota:
    """
    Build the backend quota.

    The default quota is not enforced on a store that has outgrown it, because the first release had none.
    It still applies during a ``NOSPACE`` alarm, and with ``--quota-auto-compact`` if the live keys fit.
    """
    write_buffer = disk.write_buffer
    reported_bytes = config.quota_backend_bytes or DEFAULT_QUOTA_BYTES
    bytes_max: int | None = reported_bytes if reported_bytes > 0 else None
    size = write_buffer.size_in_use_bytes()
    if not config.quota_backend_bytes and _would_default_quota_stop_writes(config, disk):
        _log.warn(
            "The store has {size} bytes, more than the default quota of {quota}, which is not applied: "
            "set --quota-backend-bytes",
            size=size,
            quota=reported_bytes,
        )
        bytes_max = None
    backend = disk.backend.target
    capacity = backend.reduced_map_bytes if has_feature(backend, MappedBackend) else None
    if capacity is not None and (bytes_max or capacity) > capacity * 3 // 4:
        # A full memory map stops the member, and even deleting and compacting need free pages.
        reported_bytes = bytes_max = capacity * 3 // 4
        _log.warn("address space is limited; lowering the quota to {quota} bytes", quota=reported_bytes)
    return Quota(
        bytes_max,
        config.max_request_bytes,
        write_buffer.size_in_use_bytes,
        reported_bytes,
        lambda: write_buffer.bytes,
    )
