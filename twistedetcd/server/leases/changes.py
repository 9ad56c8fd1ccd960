"""Finds the leases that a leader's log grants or revokes, but that it has not applied yet."""

from google.protobuf.message import DecodeError

from twistedetcd.apply import request as kinds
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import Entry
from twistedetcd.server.apply_loop import ApplyLoop


class UnappliedLeaseChanges:
    """
    The IDs of the leases whose grant or revocation is in the log and not yet applied. Valid on the leader.

    A follower may apply and acknowledge such an entry while the leader still waits for its own disk, so the
    leader's lessor is out of date for these leases, and only for these. The log is searched on demand, and
    each entry once, so that writes pay nothing while no lease is renewed.
    """

    def __init__(self, raft: RawNode, apply_loop: ApplyLoop) -> None:
        self._raft = raft
        self._apply_loop = apply_loop
        self._term_at_last_scan = 0
        self._last_scanned_log_index = 0
        self._last_index_by_change: dict[tuple[str, int], int] = {}
        """For each kind of request and lease ID: the index of the last such entry."""

    def __contains__(self, lease_id: int) -> bool:
        return self.has_revoke(lease_id) or self._is_unapplied(kinds.LEASE_GRANT, lease_id)

    def has_grant(self, lease_id: int) -> bool:
        """Return whether a grant of the lease is in the log and not yet applied."""
        self._scan_new_entries()
        return self._is_unapplied(kinds.LEASE_GRANT, lease_id)

    def has_revoke(self, lease_id: int) -> bool:
        """Return whether a revocation of the lease is in the log and not yet applied."""
        self._scan_new_entries()
        return self._is_unapplied(kinds.LEASE_REVOKE, lease_id)

    def _is_unapplied(self, kind: str, lease_id: int) -> bool:
        return self._last_index_by_change.get((kind, lease_id), 0) > self._apply_loop.index

    def _scan_new_entries(self) -> None:
        applied = self._apply_loop.index
        if self._term_at_last_scan != self._raft.term:  # another leader may have replaced the entries
            self._term_at_last_scan, self._last_scanned_log_index = self._raft.term, 0
            self._last_index_by_change = {}
        if entries := self._raft.entries_after(max(applied, self._last_scanned_log_index)):
            self._last_index_by_change = {
                change: index for change, index in self._last_index_by_change.items() if index > applied
            }
            for entry in entries:
                if (change := _lease_change(entry)) is not None:
                    self._last_index_by_change[change] = entry.index
            self._last_scanned_log_index = entries[-1].index


def _lease_change(entry: Entry) -> tuple[str, int] | None:
    """Return the kind of request and the lease ID, if an entry grants or revokes a lease."""
    if entry.type or not entry.data:
        return None
    try:
        request = kinds.decode(entry.data)
    except DecodeError, ValueError:
        return None  # the apply loop reports this entry and stops the member
    if request.kind not in (kinds.LEASE_GRANT, kinds.LEASE_REVOKE):
        return None
    return request.kind, int(request.message.ID)
