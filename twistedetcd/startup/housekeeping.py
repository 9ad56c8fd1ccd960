"""The part of `twistedetcd.startup.assembly` that keeps the store within its quota."""

from __future__ import annotations

from twisted.logger import Logger

from twistedetcd.config import Config
from twistedetcd.config.retention import parse_compaction_retention
from twistedetcd.server.alarms import AlarmController
from twistedetcd.server.member import ConsensusComponents, MemberState, PeriodicTask, StorageComponents
from twistedetcd.server.revision_times import RevisionSampler
from twistedetcd.server.storage.autocompaction import AutoCompaction, CompactionRetention
from twistedetcd.server.storage.autodefrag import AutoDefragmentation
from twistedetcd.server.storage.quota import DEFAULT_QUOTA_BYTES, Quota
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
        clock, intake = host.clock, consensus.intake
        self.alarm_controller = AlarmController(
            clock.seconds,
            state.identity.id,
            state.alarms,
            consensus.clustering,
            intake.propose_internal,
            storage.quota,
            state.pending,
            config.quota_auto_disarm,
        )
        self.periodic_tasks: list[PeriodicTask] = []
        retention = CompactionRetention(
            *parse_compaction_retention(config.auto_compaction_mode, config.auto_compaction_retention)
        )
        self.usage = UsageEstimator(clock.seconds, state, storage)
        self._has_retention = any(retention)
        if any(retention):
            self.periodic_tasks.append(
                AutoCompaction(clock, retention, lambda: state.store.revision, intake.propose_as_leader)
            )
        if config.auto_defrag_threshold:
            self.periodic_tasks.append(
                AutoDefragmentation(clock, config.auto_defrag_threshold, state.pending, storage)
            )

    def will_compact_history(self) -> bool:
        """Return whether this member compacts without a client's request."""
        return self._has_retention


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
    return Quota(bytes_max, config.max_request_bytes, pending.size_in_use_bytes, reported_bytes)
