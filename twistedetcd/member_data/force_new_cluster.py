"""
Recovery from quorum loss with ``--force-new-cluster``.

The member appends the removal of all other members to its WAL and marks it committed, so that the membership
still follows from the log.
"""

from collections.abc import Sequence

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import MemberError
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry, EntryType, HardState

_EMPTY_ENTRY = EntryType.NORMAL, b""


def force_new_cluster(
    local_member: Member, roster: MemberRegistry, applied: int, state: HardState, entries: Sequence[Entry]
) -> tuple[HardState, list[Entry]]:
    """
    Return the hard state and entries that make ``local_member`` the only member.

    The caller must save them durably before creating raft. There are no entries if nothing has to change.
    ``roster`` is the membership at index ``applied``.

    Existing entries are kept: the stored commit index lags, so any of them may have been acknowledged. There
    are two exceptions. An uncommitted removal of this member is overwritten, along with the entries after it.
    A change that raft could not apply is emptied, and the entries after it are written again.

    Raises:
        MemberError: This member's removal is committed.
        ConfChangeError: A membership change in the WAL cannot be decoded.
        ValueError: A membership change in the WAL has no member.
    """
    members, index = roster.copy(), applied
    unapplied = [entry for entry in entries if entry.index > applied]
    written: list[tuple[int, bytes]] = []  # the type and data of the entries after ``index``
    for entry in unapplied:
        kind, data = entry.type, entry.data
        if entry.type:
            change = decode_conf_change(entry)
            # Members never propose joint changes, and the roster cannot follow them.
            if not isinstance(change, ConfChange):
                kind, data = _EMPTY_ENTRY
            elif _removes(change, local_member) and entry.index > state.commit:
                break
            elif _removes_last_voter(change, members) and not _removes(change, local_member):
                kind, data = _EMPTY_ENTRY
            else:
                members.apply(change)
        if written or kind != entry.type:
            written.append((kind, data))
        else:
            index = entry.index
    if members.is_removed(local_member.id):
        raise MemberError(
            f"member {local_member.id:x} has been permanently removed from the cluster; "
            "use --force-new-cluster on another member"
        )
    written += map(encode_conf_change, _sole_member_conf_changes(local_member, members))
    # Raft applies a change only once it is committed. If the removal of the last other member is not, the
    # election would still need that member's vote.
    has_uncommitted_change = any(entry.type and entry.index > state.commit for entry in unapplied)
    if not written and not has_uncommitted_change:
        return state, []
    term = state.term + 1  # new entries must not share index and term with overwritten ones
    # If nothing else is written, an empty entry commits the kept entries and overwrites the discarded ones.
    forced = [
        Entry(term, index + 1 + n, data, kind) for n, (kind, data) in enumerate(written or [_EMPTY_ENTRY])
    ]
    return HardState(term, 0, forced[-1].index), forced


def _removes(change: ConfChange, member: Member) -> bool:
    return change.type == ConfChangeType.REMOVE_NODE and change.node_id == member.id


def _removes_last_voter(change: ConfChange, members: MemberRegistry) -> bool:
    """Only ``--strict-reconfig-check=false`` allows such a change, and a learner may have received it."""
    return len(members.voters) == 1 and _removes(change, members.voters[0])


def _sole_member_conf_changes(local_member: Member, members: MemberRegistry) -> list[ConfChange]:
    """Return changes that make this member a voter (one must always exist), then remove the others."""
    changes = []
    known = members.member(local_member.id)
    if known is None:
        # A member that still has one of our URLs is one that we were to replace.
        urls = tuple(url for url in local_member.peer_urls if members.member_by_peer_url(url) is None)
        context = local_member._replace(peer_urls=urls).to_conf_change_context()
        changes.append(ConfChange(0, ConfChangeType.ADD_NODE, local_member.id, context))
    elif known.is_learner:
        context = local_member.to_conf_change_context(is_promote=True)
        changes.append(ConfChange(0, ConfChangeType.ADD_NODE, local_member.id, context))
    others = [member.id for member in members.members if member.id != local_member.id]
    return changes + [ConfChange(0, ConfChangeType.REMOVE_NODE, member_id) for member_id in others]
