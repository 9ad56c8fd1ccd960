"""What a self-managing member knows about the membership, beyond the replicated member list."""

from typing import NamedTuple


class MembershipNotes(NamedTuple):
    """The content of ``member/membership-notes``.  An ID that is not listed proves nothing."""

    seed_urls: tuple[str, ...] = ()
    """The seeds at the last start, for offline tools."""
    replaced_ids: tuple[int, ...] = ()
    """The latest members that the cluster removed by itself, oldest first."""
    self_joined_ids: tuple[int, ...] = ()
    """The learners that joined by themselves."""
    unused_ids: tuple[int, ...] = ()
    """The voters that an operator has added, and from which no Raft message has arrived."""
