"""The configuration of one raft member."""

from collections.abc import Callable
from dataclasses import dataclass

from twistedetcd.raft.storage import Storage
from twistedetcd.raft.types import APPEND_THREAD, APPLY_THREAD, NO_MEMBER, Trace


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Raft settings, with etcd 3.6's defaults.  An invalid value raises `ValueError`."""

    id: int
    storage: Storage
    randrange: Callable[[int], int]
    """``randrange(n)`` picks one of 0 … n-1: raft's only randomness, for the election timeout."""
    election_ticks: int = 10
    """Ticks without a leader until an election; the real timeout is drawn up to twice as long."""
    campaign_delay_ticks: int = 0
    """How much longer this member waits before it campaigns. Its votes and transfers to it do not wait."""
    heartbeat_ticks: int = 1
    applied: int = 0
    """The last index that the application has applied; later committed entries are delivered again."""
    max_bytes_per_message: int = 1 << 20
    """Maximum encoded size of the entries in one append message."""
    max_committed_bytes_per_ready: int = 0
    """Maximum encoded size of the entries being applied; 0 means ``max_bytes_per_message``."""
    max_uncommitted_bytes: int = 0
    """Maximum payload of unapplied proposals, beyond which new ones are dropped; 0 means no limit."""
    max_inflight_messages: int = 512
    """Maximum number of unacknowledged append messages per follower."""
    max_inflight_bytes: int = 0
    """Maximum unacknowledged payload bytes per follower; 0 means no limit."""
    check_quorum: bool = True
    """Whether a leader steps down without a quorum, and followers of an active leader refuse votes."""
    pre_vote: bool = True
    """Ask whether an election could be won before raising the term."""
    lease_based_reads: bool = False
    """Serve reads without quorum confirmation; unsafe if clocks drift or a process pauses."""
    async_storage_writes: bool = False
    """The driver responds to storage messages instead of calling ``advance``."""
    step_down_on_removal: bool = False
    disable_conf_change_validation: bool = False
    disable_proposal_forwarding: bool = False
    skip_commit_responses: bool = False
    """Do not acknowledge an append that only raises the commit index, except the first after a heartbeat."""
    empty_repeated_probes: bool = False
    """After a heartbeat response, repeat an unanswered probe without its entries."""
    trace: Trace | None = None

    def __post_init__(self) -> None:
        rules = (
            (self.id not in (NO_MEMBER, APPEND_THREAD, APPLY_THREAD), "id must not be 0 nor a reserved one"),
            (0 < self.id < 2**64, "id must fit in 64 bits"),
            (self.heartbeat_ticks > 0, "heartbeat_ticks must be greater than 0"),
            (self.election_ticks > self.heartbeat_ticks, "election_ticks must exceed heartbeat_ticks"),
            (self.applied >= 0, "applied must not be negative"),
            (self.max_bytes_per_message >= 0, "max_bytes_per_message must not be negative"),
            (self.max_committed_bytes_per_ready >= 0, "max_committed_bytes_per_ready must not be negative"),
            (self.max_uncommitted_bytes >= 0, "max_uncommitted_bytes must not be negative"),
            (self.max_inflight_messages > 0, "max_inflight_messages must be greater than 0"),
            (
                not self.max_inflight_bytes or self.max_inflight_bytes >= self.max_bytes_per_message,
                "max_inflight_bytes must be 0 or at least max_bytes_per_message",
            ),
            (not self.lease_based_reads or self.check_quorum, "lease_based_reads require check_quorum"),
        )
        for is_valid, text in rules:
            if not is_valid:
                raise ValueError(text)
