"""Tells the log of elections, in the words of etcd's raft, and counts them."""

from __future__ import annotations

from twisted.logger import Logger

from twistedetcd.raft.types import NOBODY, Role, SoftState
from twistedetcd.util.log_events import log_event, seconds


class Leadership:
    """
    What one member knows of its leader.

    Args:
        ourselves: The member's id.

    Attributes:
        changes: How often it saw a new leader.
        late_heartbeats: How often it led and sent its heartbeats a whole interval too late.
    """

    _log = Logger()

    def __init__(self, ourselves: int) -> None:
        self._id = f"{ourselves:x}"
        self._lead, self._role = NOBODY, Role.FOLLOWER
        self.changes = self.late_heartbeats = 0

    def changed(self, state: SoftState, term: int) -> None:
        """Take note of the member's role and leader, of which at least one is new."""
        if state.role is not self._role:
            self._role = state.role
            role = state.role.name.lower().replace("_", "-")
            self._log.info("{id} became {role} at term {term}", id=self._id, role=role, term=term)
        before, self._lead = self._lead, state.lead
        if state.lead == before:
            return
        if state.lead == NOBODY:
            text = "raft.node: {id} lost leader {before} at term {term}"
        elif before == NOBODY:
            text = "raft.node: {id} elected leader {lead} at term {term}"
        else:
            text = "raft.node: {id} changed leader from {before} to {lead} at term {term}"
        self.changes += state.lead != NOBODY
        self._log.info(text, id=self._id, before=f"{before:x}", lead=f"{state.lead:x}", term=term)

    def late(self, interval: float, exceeded: float) -> None:
        """Take note that the leader was busy when its heartbeats were due."""
        self.late_heartbeats += 1
        log_event(
            self._log.warn,
            "leader failed to send out heartbeat on time; took too long, "
            "leader is overloaded likely from slow disk",
            heartbeat_interval=seconds(interval),
            expected_duration=seconds(2 * interval),
            exceeded_duration=seconds(exceeded),
        )
