"""
The single-member fast path: append, commit and return proposals in one Ready.

On the general path the member acknowledges its own entry, counts that as a quorum, and returns the entry in
two Readys, one to persist and one to apply.  That adds latency to every sequential put.
"""

from collections.abc import Sequence

from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Entry, HardState, Ready, Role


def append_and_commit(raft: Raft, datas: Sequence[bytes], saved: HardState) -> Ready | None:
    """
    Append and commit proposals, and return one Ready that both persists and applies them.

    Args:
        raft: A member with no pending messages or read states.
        datas: The payloads; at least one.
        saved: The hard state most recently returned in a Ready.

    Returns:
        ``None``, with no effect, if there is another member, the hard state has changed, earlier entries are
        not yet persisted and applied, or the proposals are too large for one Ready.
    """
    log, unstable, members = raft.log, raft.log.unstable, raft.tracker.members
    term, vote, previous_commit = saved
    if (
        raft.role is not Role.LEADER
        or (raft.term, raft.vote, log.committed) != saved
        or len(members) != 1
        or raft.id not in members
        or raft.lead_transferee != NO_MEMBER
        or unstable.entries
        or unstable.snapshot is not None
        or unstable.offset != previous_commit + 1
        or log.applied != previous_commit
        or sum(map(len, datas)) > raft.config.max_bytes_per_message // 2
    ):
        return None
    new = tuple.__new__  # as in `propose_normal_entries`
    entries = [new(Entry, (term, index, data, 0)) for index, data in enumerate(datas, previous_commit + 1)]
    last = previous_commit + len(entries)
    unstable.entries, unstable.offset_in_progress = entries[:], last + 1
    # Committed before it is saved, which is safe only because the driver saves a Ready before applying it.
    log.committed = log.applying = last
    own_progress = members[raft.id]
    own_progress.match, own_progress.next = last, last + 1
    return new(Ready, (None, (), None, entries, new(HardState, (term, vote, last)), True, (), entries))


def mark_persisted_and_applied(raft: Raft, last: Entry) -> None:
    """Mark the entries of a fast-path Ready, up to ``last``, as persisted and applied."""
    raft.log.unstable.stable_to(last.term, last.index)
    raft.log.applied_to(last.index)
