"""
Making a cluster of one member's log when all others are lost (``--force-new-cluster``).

No quorum is left to commit anything, so the member appends the removal of all others to its log, and commits
that by itself.  Every view of the membership then follows from the log, as always.
"""

from __future__ import annotations

from collections.abc import Sequence

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import Roster
from twistedetcd.errors import MemberError
from twistedetcd.raft.changebytes import decode_change, encode_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState


def force_new_cluster(
    ourselves: Member, roster: Roster, applied: int, state: HardState, entries: Sequence[Entry]
) -> tuple[HardState, list[Entry]]:
    """
    Return the log entries that make a member the only one.

    All of the log stays, for a commit index reaches the disk late, and clients may have been told of any
    entry.  Only a removal of this member that is not known to be committed is given up, with all that follows
    it: the first entry returned takes its place.

    Args:
        ourselves: This member, as it is added if the log does not know it.
        roster: The members as the backend has them.
        applied: The last entry that the backend has applied.
        state: The hard state saved last.
        entries: What the log holds; those up to ``applied`` are passed over.

    Returns:
        A hard state and entries to save to the log, durably, before raft is made of it; no entries if this
        is the only member already.

    Raises:
        MemberError: The cluster has removed this member; it cannot come back.
        ConfChangeError: The log holds a change that does not read back.
        ValueError: The log holds a change without a member.
    """
    members, index = roster.copy(), applied
    rest = [entry for entry in entries if entry.index > applied]
    for entry in rest:
        if entry.type:
            change = decode_change(entry)
            if isinstance(change, ConfChange):  # no member proposes another kind, or carries it out
                ours = change.type == ConfChangeType.REMOVE_NODE and change.node_id == ourselves.id
                if ours and entry.index > state.commit:
                    break
                members.apply(change)
        index = entry.index
    if members.is_removed(ourselves.id):
        raise MemberError(f"member {ourselves.id:x} has been permanently removed from the cluster")
    changes = _changes(ourselves, members)
    if not changes and (not rest or rest[-1].index == index):
        return state, []
    term = state.term + 1  # an entry given up may have the last term, and no two may share index and term
    # Without a change, an empty entry takes the place of what is given up.
    written = [encode_change(change) for change in changes] or [(EntryType.NORMAL, b"")]
    forced = [Entry(term, index + 1 + n, data, kind) for n, (kind, data) in enumerate(written)]
    return HardState(term, 0, forced[-1].index), forced


def _changes(ourselves: Member, members: Roster) -> list[ConfChange]:
    """This member becomes a voter first, for there must always be one; then the others are removed."""
    changes = []
    known = members.member(ourselves.id)
    if known is None:
        # A member that still has one of our URLs is one that we were to replace.
        urls = tuple(url for url in ourselves.peer_urls if members.at_peer_url(url) is None)
        context = ourselves._replace(peer_urls=urls).to_context()
        changes.append(ConfChange(0, ConfChangeType.ADD_NODE, ourselves.id, context))
    elif known.is_learner:
        context = ourselves.to_context(is_promote=True)
        changes.append(ConfChange(0, ConfChangeType.ADD_NODE, ourselves.id, context))
    others = [member.id for member in members.members if member.id != ourselves.id]
    return changes + [ConfChange(0, ConfChangeType.REMOVE_NODE, number) for number in others]
