"""A member's raft state, for metrics, the cluster's status and tests."""

from collections.abc import Mapping
from typing import NamedTuple

from twistedetcd.raft.progress import Progress
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import ConfState, HardState, Role, SoftState


class Status(NamedTuple):
    """The raft state of one member at one moment."""

    id: int
    hard_state: HardState
    soft_state: SoftState
    applied: int
    last_index: int
    configuration: ConfState
    lead_transferee: int
    progress: Mapping[int, Progress]
    """A copy of each member's replication progress, by ascending ID; empty except on the leader."""


def status_of(raft: Raft) -> Status:
    is_leader = raft.role is Role.LEADER
    return Status(
        raft.id,
        raft.hard_state(),
        raft.soft_state(),
        raft.log.applied,
        raft.log.last_index(),
        raft.tracker.configuration,
        raft.lead_transferee,
        {member: progress.copy() for member, progress in raft.tracker.members.items()} if is_leader else {},
    )
