"""Whether a member's store shows the cluster's present, or a past that it is still replaying."""

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import Role


def is_follower_behind(raft: RawNode, applied_index: int, has_compaction_backlog: bool) -> bool:
    """Return whether a follower has fallen behind the committed entries, or the compactions among them."""
    return (applied_index < raft.catch_up_index or has_compaction_backlog) and raft.role is not Role.LEADER


def is_catching_up(raft: RawNode, applied_index: int, applied_term: int) -> bool:
    """Return whether a member may lack committed entries, such as a compaction."""
    return not raft.lead or applied_term != raft.term or applied_index < raft.catch_up_index
