"""
Keeps a sole voter from acknowledging writes once its files have been deleted.

Such a write would end with the process.  The member must also stay up, because its open files are the only
copy of the data until the operator has saved a snapshot.  So it avoids what would need a new file, and
thereby stop it: raft snapshots, and the growth of the WAL.

With several voters, the others have each write, and the member can simply be replaced.
"""

from collections.abc import Callable
from math import inf

from twistedetcd.apply.request import AUTHENTICATE
from twistedetcd.errors import CorruptError
from twistedetcd.server.reconfiguration.local_role import LocalRole

CHECK_SECONDS = 0.01
"""The least time between two checks for writes, so that a busy member adds no system call to each."""


class OnlyCopyGuard:
    """
    Decides whether the only copy of the data has been deleted.

    Args:
        is_unlinked: Returns whether the WAL or the store has been deleted.
    """

    def __init__(self, now: Callable[[], float], role: LocalRole, is_unlinked: Callable[[], bool]) -> None:
        self._now = now
        self._role = role
        self._is_unlinked = is_unlinked
        self._intact_at = -inf

    def is_deleted(self) -> bool:
        """Return whether this member is the only voter, and its files have been deleted."""
        return self._role.is_sole_voter and self._is_unlinked()

    def check_write(self, kind: str) -> None:
        """Raise `CorruptError` for a client's write that would be lost.  Saving a snapshot needs a login."""
        if not self._role.is_sole_voter:
            return
        now = self._now()
        if 0 <= now - self._intact_at < CHECK_SECONDS or kind == AUTHENTICATE:
            return
        if self._is_unlinked():
            raise CorruptError(
                "twistedetcd: the member's files were deleted, so it refuses writes; keep it running, and "
                "save its data now with `twistedetcdctl snapshot save`"
            )
        self._intact_at = now
