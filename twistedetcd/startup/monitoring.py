"""The part of `twistedetcd.startup.assembly` that connects a member's components to its list of warnings."""

from __future__ import annotations

from functools import partial

from twistedetcd.server.coordination.clocks import ClockDriftMonitor
from twistedetcd.server.member import ConsensusComponents, MemberState, PeriodicTask, StorageComponents
from twistedetcd.server.stalls import StallMonitor
from twistedetcd.server.warnings import conditions
from twistedetcd.server.warnings.quorum import FaultToleranceCheck
from twistedetcd.server.warnings.sampling import Sampler
from twistedetcd.server.warnings.space import BACKEND_DISK, WAL_DISK, disk_warnings, measure_free_space
from twistedetcd.server.warnings.warning_list import WarningList
from twistedetcd.startup.disk import MemberDisk
from twistedetcd.startup.host import HostEnvironment


class Monitoring:
    """
    The list of warnings, with the sources that every member has.

    Attributes:
        warnings: The list.  Optional features add their own sources.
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
        clock, clustering = host.clock, consensus.clustering
        clock_drift = ClockDriftMonitor(clock, host.wall_clock, clustering.peers, clustering.peer_ids)
        directories = {BACKEND_DISK: disk.backend_directory, WAL_DISK: disk.directory.wal}
        self.free_space = free_space = Sampler(
            clock, host.run_in_worker, partial(measure_free_space, host.files, directories)
        )
        self.warnings = WarningList(clock)
        self.warnings.sources += [
            partial(conditions.leader_warnings, consensus.node.raft),
            partial(conditions.alarm_warnings, state.alarms),
            partial(conditions.stall_warnings, stalls),
            partial(conditions.pending_action_warnings, host.automatic_actions),
            FaultToleranceCheck(clock.seconds, state.cluster, clustering.peers),
            lambda: disk_warnings(free_space.latest, disk.backend, storage.quota),
            clock_drift.warnings,
        ]
        self.periodic_tasks: list[PeriodicTask] = [clock_drift, self.free_space, self.warnings]
