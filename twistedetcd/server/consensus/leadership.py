"""Logging and metrics for leader elections, with the same log messages as etcd's raft."""

from twistedetcd.raft.types import NO_MEMBER, Role, SoftState
from twistedetcd.server.host_kind import HostKind
from twistedetcd.util.log_events import log_event, routine, seconds
from twistedetcd.util.logger import Logger

_SHARED_PROCESS_ADVICE = (
    "the application that embeds this member probably blocked its reactor or held the GIL; "
    "move blocking I/O to a thread, and long computations to another process"
)


class LeaderChangeRecorder:
    """
    Logs and counts the leader changes that this member sees.

    Attributes:
        leader_change_count: Number of new leaders seen.
        late_heartbeat_count: Number of times this member sent heartbeats a whole interval late.
    """

    _log = Logger()

    def __init__(self, local_id: int, host_kind: HostKind = HostKind.STANDALONE) -> None:
        self._host_kind = host_kind
        self._local_id_hex = f"{local_id:x}"
        self._last_leader_id, self._last_raft_role = NO_MEMBER, Role.FOLLOWER
        self.leader_change_count = self.late_heartbeat_count = 0

    def record_soft_state(self, state: SoftState, term: int) -> None:
        """Record a change of this member's role or leader."""
        if state.role is not self._last_raft_role:
            self._last_raft_role = state.role
            role = state.role.name.lower().replace("_", "-")
            self._log.info("{id} became {role} at term {term}", id=self._local_id_hex, role=role, term=term)
        before, self._last_leader_id = self._last_leader_id, state.lead
        if state.lead == before:
            return
        if state.lead == NO_MEMBER:
            text = "raft.node: {id} lost leader {before} at term {term}"
        elif before == NO_MEMBER:
            text = "raft.node: {id} elected leader {lead} at term {term}"
        else:
            text = "raft.node: {id} changed leader from {before} to {lead} at term {term}"
        self.leader_change_count += state.lead != NO_MEMBER
        self._log.info(text, id=self._local_id_hex, before=f"{before:x}", lead=f"{state.lead:x}", term=term)

    def record_late_heartbeat(self, interval: float, exceeded: float) -> None:
        """Count and log a heartbeat that the leader sent late."""
        self.late_heartbeat_count += 1
        advice = {"advice": _SHARED_PROCESS_ADVICE} if self._host_kind is HostKind.EMBEDDED else {}
        log_event(
            routine(self._log.warn),
            "leader failed to send out heartbeat on time; took too long, "
            "leader is overloaded likely from slow disk",
            heartbeat_interval=seconds(interval),
            expected_duration=seconds(2 * interval),
            exceeded_duration=seconds(exceeded),
            **advice,
        )
