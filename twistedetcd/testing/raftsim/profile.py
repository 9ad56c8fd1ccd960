"""Per-seed simulation parameters: Raft settings, network fault rates and action weights."""

from collections.abc import Mapping
from dataclasses import dataclass
from random import Random
from typing import Any

_DEFAULT_ACTION_WEIGHTS: Mapping[str, float] = {
    "deliver": 40.0,
    "work": 12.0,
    "tick": 18.0,
    "force_election_timeout": 1.5,
    "propose": 6.0,
    "read": 3.0,
    "change": 2.0,
    "transfer": 0.8,
    "forget_leader": 0.5,
    "campaign": 0.8,
    "compact": 1.5,
    "crash": 1.0,
    "restart": 3.0,
    "stall": 0.8,
    "partition": 0.8,
    "heal": 1.2,
    "unreachable": 0.5,
    "run_without_faults": 1.2,
    "depose_leader": 0.2,
    "provoke_log_aba": 0.3,
}
"""The default relative frequency of each action."""

_ACTION_WEIGHTS_BY_SCENARIO: Mapping[str, Mapping[str, float]] = {
    "mixed": {},
    "elections": {"campaign": 6.0, "force_election_timeout": 6.0, "transfer": 2.0, "crash": 2.0},
    "crashes": {"crash": 5.0, "restart": 8.0, "work": 25.0, "run_without_faults": 2.0},
    "changes": {"change": 8.0, "run_without_faults": 2.5, "partition": 1.5, "transfer": 1.5},
    "partitions": {
        "depose_leader": 1.5,
        "partition": 3.0,
        "heal": 2.5,
        "read": 8.0,
        "force_election_timeout": 3.0,
    },
    "snapshots": {
        "compact": 8.0,
        "propose": 10.0,
        "partition": 1.5,
        "run_without_faults": 2.0,
        "change": 3.0,
    },
    "slow disks": {
        "stall": 6.0,
        "provoke_log_aba": 6.0,
        "work": 6.0,
        "crash": 2.0,
        "propose": 9.0,
        "campaign": 2.0,
        "transfer": 2.0,
        "change": 0.5,
    },
}
"""Each scenario's overrides of the default action weights."""


@dataclass(frozen=True)
class SimulationProfile:
    """
    The parameters of one simulation run.

    Attributes:
        scenario: The scenario name.
        weights: The relative frequency of each action.
        initial_members: Number of initial members.
        bootstrap: Whether to bootstrap from configuration change entries instead of a snapshot.
        async_storage: Whether storage writes are asynchronous.
        raft: Settings of `twistedetcd.raft.config.Config` that all members share.
        drop_probability: Probability that a message is lost.
        duplicate_probability: Probability that a message arrives twice.
        reorder_probability: Probability that a message overtakes others.
        finish_work_probability: Probability that a member completes all pending work immediately.
        snapshot_failure_probability: Probability that storage reports a snapshot as temporarily unavailable.
    """

    scenario: str
    weights: Mapping[str, float]
    initial_members: int
    bootstrap: bool
    async_storage: bool
    raft: Mapping[str, Any]
    drop_probability: float
    duplicate_probability: float
    reorder_probability: float
    finish_work_probability: float
    snapshot_failure_probability: float

    @property
    def requires_linearizable_reads(self) -> bool:
        """Whether reads must be linearizable; lease-based reads rely on clocks and are exempt."""
        return not self.raft["lease_based_reads"]


def random_profile(random: Random) -> SimulationProfile:
    """Return a randomly generated simulation profile."""
    scenario = random.choice(list(_ACTION_WEIGHTS_BY_SCENARIO))
    check_quorum = random.random() < 0.6
    bytes_max = random.choice((0, 30, 100, 1 << 20, 1 << 20))
    slow = scenario == "slow disks"
    return SimulationProfile(
        scenario=scenario,
        weights={**_DEFAULT_ACTION_WEIGHTS, **_ACTION_WEIGHTS_BY_SCENARIO[scenario]},
        initial_members=random.choice((3, 5, 5, 5) if slow else (1, 2, 3, 3, 3, 3, 4, 5, 5)),
        bootstrap=random.random() < 0.3,
        async_storage=random.random() < (0.7 if slow else 0.4),
        raft={
            "election_ticks": random.choice((3, 4, 6, 10)),
            "heartbeat_ticks": random.choice((1, 1, 2)),
            "pre_vote": random.random() < 0.5,
            "check_quorum": check_quorum,
            "lease_based_reads": check_quorum and random.random() < 0.1,
            "step_down_on_removal": random.random() < 0.4,
            "disable_proposal_forwarding": random.random() < 0.1,
            "skip_commit_responses": True,  # as in the server
            "empty_repeated_probes": True,  # as in the server
            "max_bytes_per_message": bytes_max,
            "max_committed_bytes_per_ready": random.choice((0, 0, 25, 100)),
            "max_uncommitted_bytes": random.choice((0, 0, 40, 200)),
            "max_inflight_messages": random.choice((1, 2, 4, 256)),
            "max_inflight_bytes": random.choice((0, 0, max(bytes_max, 40))),
        },
        drop_probability=random.choice((0.0, 0.02, 0.05, 0.15)),
        duplicate_probability=random.choice((0.0, 0.03, 0.1)),
        reorder_probability=random.choice((0.0, 0.1, 0.3, 0.7)),
        finish_work_probability=random.choice((0.2, 0.4)) if slow else random.choice((0.5, 0.8, 0.95)),
        snapshot_failure_probability=random.choice((0.0, 0.0, 0.2)),
    )
