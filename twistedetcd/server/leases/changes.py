"""Finds the leases that a leader's log grants or revokes, but that it has not applied yet."""

from __future__ import annotations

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
        self._last_change_index_by_lease: dict[int, int] = {}
        """For each changed lease: the index of its last change."""

    def __contains__(self, lease_id: int) -> bool:
        applied = self._apply_loop.index
        if self._term_at_last_scan != self._raft.term:  # another leader may have replaced the entries
            self._term_at_last_scan, self._last_scanned_log_index, self._last_change_index_by_lease = (
                self._raft.term,
                0,
                {},
            )
        if entries := self._raft.entries_after(max(applied, self._last_scanned_log_index)):
            self._last_change_index_by_lease = {
                lease: index for lease, index in self._last_change_index_by_lease.items() if index > applied
            }
            for entry in entries:
                if changed := _changed_lease_id(entry):
                    self._last_change_index_by_lease[changed] = entry.index
            self._last_scanned_log_index = entries[-1].index
        return self._last_change_index_by_lease.get(lease_id, 0) > applied


def _changed_lease_id(entry: Entry) -> int:
    """Return the ID of the lease that an entry grants or revokes, or 0."""
    if entry.type or not entry.data:
        return 0
    try:
        request = kinds.decode(entry.data)
    except (DecodeError, ValueError):
        return 0  # the apply loop reports this entry and stops the member
    return int(request.message.ID) if request.kind in (kinds.LEASE_GRANT, kinds.LEASE_REVOKE) else 0
