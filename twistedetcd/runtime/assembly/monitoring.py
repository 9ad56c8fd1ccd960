"""The part of the assembly that connects a member's components to its list of warnings."""

from functools import partial

from twistedetcd.config import Config
from twistedetcd.member_data.deletion import DeletionCheck
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.plugin_features import proxied_peer_ids_of
from twistedetcd.runtime.assembly.forked_copies import ForkedCopies, ReplacedStore
from twistedetcd.runtime.assembly.host import HostEnvironment
from twistedetcd.runtime.assembly.housekeeping import Housekeeping
from twistedetcd.server.failure_signal import FailureSignal
from twistedetcd.server.integrity.comparison import ComparedStore, KeyComparison
from twistedetcd.server.integrity.damage import DamageContext, DamageHandler
from twistedetcd.server.integrity.verification import ChecksumVerifier, VerifiedStore, seconds_until_slot
from twistedetcd.server.leader_change.stalls import StallMonitor
from twistedetcd.server.member import ConsensusComponents, MemberState, PeriodicTask, StorageComponents
from twistedetcd.server.space.quota_warning import quota_warnings
from twistedetcd.server.storage.long_reads import LongReadMonitor, MonitoredStore
from twistedetcd.server.storage.quota import DEFAULT_QUOTA_BYTES
from twistedetcd.server.warning_list import WarningList
from twistedetcd.server.warnings import conditions
from twistedetcd.server.warnings.clocks import ClockDriftMonitor
from twistedetcd.server.warnings.quorum import FaultToleranceCheck, stuck_write_warnings
from twistedetcd.server.warnings.sampling import Sampler
from twistedetcd.server.warnings.space import (
    BACKEND_DISK,
    WAL_DISK,
    FreeSpace,
    disk_warnings,
    measure_free_space,
    wal_disk_warnings,
)


class Monitoring:
    """
    The list of warnings, with the sources that every member has.

    Attributes:
        warnings: The list.  Optional features add their own sources.
        clock_drift: Compares the wall clock with the peers'.
        free_space: Measures the disks.
        periodic_tasks: Those of the components that run on a timer.
    """

    def __init__(
        self,
        host: HostEnvironment,
        disk: MemberDisk,
        state: MemberState,
        storage: StorageComponents,
        consensus: ConsensusComponents,
        stalls: StallMonitor,
    ) -> None:
        self._host, self._disk, self._state = host, disk, state
        self._storage, self._consensus = storage, consensus
        clock, clustering = host.clock, consensus.clustering
        self.clock_drift = ClockDriftMonitor(
            clock, host.wall_clock, clustering.peers, clustering.peer_ids, state.cluster.name_of
        )
        clustering.capabilities.on_capabilities_received.append(self.clock_drift.on_peer_reached)
        directories = {BACKEND_DISK: disk.backend_directory, WAL_DISK: disk.directory.wal}
        self.free_space = Sampler(
            clock,
            host.run_in_worker,
            partial(measure_free_space, host.files, directories),
            overdue_result=FreeSpace(directories, {}, "the file system does not respond"),
        )
        comparison = self._build_key_comparison()
        transfer = storage.snapshot_transfer
        transfer.on_snapshot_loaded.append(lambda _: comparison.on_store_replaced())
        replaced_store = ReplacedStore(disk.store, transfer, comparison.differs_from_leader)
        forked_copies = ForkedCopies(host.run_in_worker, disk.directory, replaced_store)
        self.warnings = WarningList(clock, lambda: state.auth.enabled)
        self.warnings.sources += [
            partial(conditions.leader_warnings, consensus.node.raft),
            partial(conditions.alarm_warnings, state.alarms, state.cluster),
            partial(conditions.stall_warnings, stalls),
            partial(conditions.pending_action_warnings, host.automatic_actions),
            partial(stuck_write_warnings, state.cluster, consensus.node.raft),
            FaultToleranceCheck(clock.seconds, state.cluster, clustering.peers, consensus.node.raft),
            partial(
                conditions.peer_proxy_warnings,
                state.cluster,
                partial(proxied_peer_ids_of, host.transport),
            ),
            self.clock_drift.warnings,
            comparison.warnings,
            forked_copies.warnings,
            clustering.applier_activation.warnings,
        ]
        self.periodic_tasks: list[PeriodicTask] = [
            self.clock_drift,
            comparison,
            forked_copies,
            self.free_space,
            self.warnings,
        ]
        self.periodic_tasks.append(self._build_long_read_monitor())

    def _build_key_comparison(self) -> KeyComparison:
        storage, consensus = self._storage, self._consensus
        store = ComparedStore(
            keys=self._disk.store,
            backend=self._disk.backend,
            committer=storage.committer,
            apply_loop=consensus.apply_loop,
            scheduler=storage.slow_read_scheduler,
        )
        return KeyComparison(
            self._host.clock, store, self._state.cluster, consensus.clustering.peers, consensus.node.raft
        )

    def _build_long_read_monitor(self) -> LongReadMonitor:
        host, disk, storage = self._host, self._disk, self._storage
        directories = {BACKEND_DISK: disk.backend_directory} if disk.backend.durable else {}
        store = MonitoredStore(
            long_reads=disk.backend.long_reads,
            committer=storage.committer,
            measure_free_bytes=lambda: measure_free_space(host.files, directories).free_bytes.get(
                BACKEND_DISK
            ),
            quota_bytes=storage.quota.bytes_max or DEFAULT_QUOTA_BYTES,
            get_used_bytes=disk.write_buffer.size_in_use_bytes,
        )
        return LongReadMonitor(host.clock, store, host.automatic_actions)

    def watch_space(self, config: Config, housekeeping: Housekeeping) -> None:
        """Warn before the quota or a full disk stops writes, and if the store cannot be measured."""
        # A store that is never synced is temporary, like a test's, and is not expected to reach its quota.
        quota = None if config.unsafe_no_fsync else self._storage.quota
        self.warnings.sources += [
            lambda: disk_warnings(self.free_space.latest, self._disk.backend, quota),
            lambda: wal_disk_warnings(self.free_space.latest),
            housekeeping.usage.warnings,
        ]
        compacts_for_quota = bool(config.quota_auto_compact_seconds)
        self.warnings.sources.append(
            lambda: quota_warnings(
                housekeeping.usage.estimate(),
                housekeeping.will_compact_history(),
                compacts_for_quota,
                housekeeping.will_compact_at_first_write(),
            )
        )

    def watch_for_deletion(self, config: Config, check: DeletionCheck) -> None:
        """Warn if the member's files are deleted while it runs."""
        deleted_path = Sampler(self._host.clock, self._host.run_in_worker, check.find_deleted_path)
        client_urls = config.advertise_client_urls
        self.warnings.sources.append(lambda: conditions.deletion_warnings(deleted_path.latest, client_urls))
        self.periodic_tasks.append(deleted_path)

    def handle_damage(self, config: Config, failure_signal: FailureSignal) -> None:
        """
        Verify the store periodically if that is enabled, and leave any damage to a `DamageHandler`.

        With verification disabled, nothing would check the store again.  Any damage then stops the member.
        """
        host, disk, transfer = self._host, self._disk, self._storage.snapshot_transfer
        if not config.checksum_verify_interval_seconds:
            transfer.on_damage_found.append(failure_signal)
            return
        context = DamageContext(
            self._state.cluster, self._consensus.node, self._consensus.clustering, transfer, failure_signal
        )
        is_self_managing = config.initial_cluster_state == "auto"
        handler = DamageHandler(host.clock, context, host.jitter, is_self_managing, config.max_learners)
        store = VerifiedStore(
            disk.backend, self._storage.committer, lambda: disk.store.revision, lambda: disk.backend.path
        )
        schedule = partial(self._seconds_until_verification, config.checksum_verify_interval_seconds)
        verifier = ChecksumVerifier(host.clock, store, schedule, handler.set_damage)
        transfer.on_damage_found.append(lambda failure: handler.set_damage(failure.value))
        transfer.on_snapshot_loaded += [
            lambda _: verifier.on_store_replaced(),
            lambda _: handler.set_damage(None),
        ]
        self.warnings.sources += [handler.warnings, verifier.warnings]
        self.periodic_tasks += [handler, verifier]

    def _seconds_until_verification(self, interval_seconds: float) -> float:
        local_id = self._state.identity.id
        ids = sorted({local_id, *self._consensus.clustering.peer_ids()})
        return seconds_until_slot(interval_seconds, self._host.wall_clock(), ids.index(local_id), len(ids))
