"""The membership changes on their way to raft. ``Membership`` keeps their callers and deadlines."""

from collections.abc import Callable

from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import ConfChange, Role
from twistedetcd.util.logger import Logger


class ConfChangeQueue:
    """
    The membership changes that raft does not have yet.

    Like a write, a change whose caller has given up is dropped if it was held, and otherwise goes ahead.

    Args:
        raft: Receives the changes.
        get_applied_term: Returns the term of the last leader whose first entry this member has applied.
        schedule_raft_flush: Leads to `flush` at the end of this reactor turn.

    Attributes:
        queued: The changes, in order of arrival. Read-only.
    """

    _log = Logger()

    def __init__(
        self, raft: RawNode, get_applied_term: Callable[[], int], schedule_raft_flush: Callable[[], None]
    ) -> None:
        self._raft = raft
        self._get_applied_term = get_applied_term
        self._schedule_raft_flush = schedule_raft_flush
        self.queued: list[ConfChange] = []
        self._is_held = False
        """Whether the queue has waited for a leader or for storage since it was last empty."""
        self._cancelled_ids: set[int] = set()

    @property
    def is_leader_catching_up(self) -> bool:
        """Whether raft would drop a change, because this new leader has not applied its log yet."""
        return self._raft.role is Role.LEADER and self._get_applied_term() < self._raft.term

    def add(self, change: ConfChange) -> None:
        """Queue a change until the next `flush`."""
        self.queued.append(change)
        self._schedule_raft_flush()

    def cancel(self, change_id: int) -> None:
        """Record that the caller of a change has given up."""
        if any(change.id == change_id for change in self.queued):
            self._cancelled_ids.add(change_id)

    def withdraw(self, change_id: int) -> None:
        """Make sure that a change is not proposed, unless raft has it already."""
        self.queued = [change for change in self.queued if change.id != change_id]
        self._cancelled_ids.discard(change_id)
        self._is_held = self._is_held and bool(self.queued)

    def hold(self) -> None:
        """Record that the queue waits for a leader or for storage, and not only for an ordinary fsync."""
        self._is_held = bool(self.queued)

    def flush(self) -> None:
        """Pass the changes to raft, which must know a leader."""
        if self.is_leader_catching_up:
            self.hold()
            return
        dropped_ids = self._cancelled_ids if self._is_held else set()
        changes = [change for change in self.queued if change.id not in dropped_ids]
        self.queued, self._is_held = [], False
        self._cancelled_ids.clear()
        for change in changes:
            try:
                self._raft.propose_conf_change(change)
            except ProposalDroppedError as error:
                self._log.debug("raft dropped a membership change: {error}", error=error)
