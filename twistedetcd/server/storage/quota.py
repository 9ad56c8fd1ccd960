"""Enforcement of the backend quota and the request size limit."""

from collections.abc import Callable
from typing import Any

from twistedetcd.apply import request as kinds
from twistedetcd.apply.costs import QUOTA_COST_PER_BYTE_MAX, quota_cost_bytes
from twistedetcd.errors import NoSpaceError, RequestTooLargeError

DEFAULT_QUOTA_BYTES = 2 * 1024**3
"""The quota if ``--quota-backend-bytes`` is 0."""
HEADROOM_LIMIT_SHARE = 0.9
"""NOSPACE is cleared only below this share of the quota, or the next few writes would raise it again."""
KEY_WRITE_KINDS = frozenset({kinds.PUT, kinds.DELETE_RANGE, kinds.TXN, kinds.LEASE_GRANT})
"""The requests that need space, or that must not overtake those that do."""


class Quota:
    """
    Tracks the space left under the backend quota, measured after each commit.

    Free pages do not count as used, so compaction frees space without defragmentation.

    Args:
        bytes_max: The quota; ``None`` disables it.
        reported_bytes: The quota reported to clients; 0 for ``bytes_max``.
        get_buffered_bytes: Returns the size of the writes that ``get_store_bytes`` does not include yet.

    Attributes:
        entry_bytes_max: Entries up to this length always fit; longer ones need `check`.
        on_quota_exceeded: Called when a write does not fit or fills the store. As in etcd, size alone does
            not trigger it, so a disarmed alarm does not return without a write.
        on_quota_nearly_full: Called when `is_nearly_full` changes.
        on_space_needed: Called instead of ``on_quota_exceeded`` while writes wait; see `set_waiting`.
        on_space_changed: Called when a waiting write may fit, or must no longer wait.
        has_seen_write: Whether a client has sent a write to this member while it was nearly full.
    """

    def __init__(
        self,
        bytes_max: int | None,
        request_bytes_max: int,
        get_store_bytes: Callable[[], int],
        reported_bytes: int = 0,
        get_buffered_bytes: Callable[[], int] = lambda: 0,
    ) -> None:
        self.bytes_max = bytes_max
        self.reported_quota_bytes = reported_bytes or bytes_max or 0
        self._request_bytes_max = self.entry_bytes_max = request_bytes_max
        self._get_store_bytes = get_store_bytes
        self._get_buffered_bytes = get_buffered_bytes
        self._estimated_free_bytes = self._uncommitted_bytes = 0
        self.on_quota_exceeded: list[Callable[[], None]] = []
        self.on_quota_nearly_full: list[Callable[[], None]] = []
        self.on_space_needed: list[Callable[[], None]] = []
        self.on_space_changed: list[Callable[[], None]] = []
        self.has_seen_write = False
        self._get_exempt_bytes: Callable[[], int] = lambda: 0
        self._may_wait = self._waits_for_disarm = False
        self.refresh_free_bytes()

    @property
    def is_nearly_full(self) -> bool:
        """Whether the store may fill up before it is measured again."""
        return self.entry_bytes_max < self._request_bytes_max

    def is_far_from_full(self, batch_bytes: int) -> bool:
        """Return whether the store cannot fill up, even with ``batch_bytes`` that are not measured yet."""
        fits = self.bytes_max is None or batch_bytes * QUOTA_COST_PER_BYTE_MAX < self._estimated_free_bytes
        return fits and not self.is_nearly_full

    @property
    def has_headroom(self) -> bool:
        """Whether at least a tenth of the quota is free."""
        quota = self.bytes_max
        return quota is None or quota - self._estimated_free_bytes < HEADROOM_LIMIT_SHARE * quota

    @property
    def is_exceeded(self) -> bool:
        """Whether no space is left."""
        return self.bytes_max is not None and self._estimated_free_bytes <= 0

    def exempt(self, get_exempt_bytes: Callable[[], int]) -> None:
        """From the next refresh on, do not count as used the part of the store that the function returns."""
        self._get_exempt_bytes = get_exempt_bytes

    def refresh_free_bytes(self) -> None:
        """Recompute the free space from the store's current size."""
        if self.bytes_max is not None:
            # What was written during a commit is in the next batch. Buffered deletions must not count.
            self._uncommitted_bytes = min(self._uncommitted_bytes, self._get_buffered_bytes())
            used_bytes = self._get_store_bytes() - self._get_exempt_bytes()
            self._estimated_free_bytes = self.bytes_max - used_bytes - self._uncommitted_bytes
            self._on_limits_changed()

    def set_waiting(self, may_wait: bool, has_alarm: bool) -> None:
        """Set whether writes wait instead of being refused: those that do not fit, or all during an alarm."""
        waiting = may_wait, may_wait and has_alarm
        if self.bytes_max is not None and waiting != (self._may_wait, self._waits_for_disarm):
            self._may_wait, self._waits_for_disarm = waiting
            self._on_limits_changed()

    @property
    def _admissible_bytes(self) -> int:
        return 0 if self._waits_for_disarm else self._estimated_free_bytes

    def _on_limits_changed(self) -> None:
        was_near = self.is_nearly_full
        self.entry_bytes_max = min(self._request_bytes_max, self._admissible_bytes // QUOTA_COST_PER_BYTE_MAX)
        if self.is_nearly_full != was_near:
            _notify_quota_listeners(self.on_quota_nearly_full)
        _notify_quota_listeners(self.on_space_changed)

    def deduct_free_bytes(self, added: int) -> None:
        """Deduct a write's estimated size from the free space."""
        self._estimated_free_bytes -= added
        self._uncommitted_bytes += added
        if self._may_wait:  # no alarm will stop the writes before the next commit, so the intake must
            self.entry_bytes_max = min(
                self.entry_bytes_max, self._admissible_bytes // QUOTA_COST_PER_BYTE_MAX
            )
        if added and self._estimated_free_bytes <= 0:
            _notify_quota_listeners(self.on_space_needed if self._may_wait else self.on_quota_exceeded)

    def must_wait(self, added: int) -> bool:
        """Return whether writes of this estimated size must wait for space."""
        return self._may_wait and added > 0 and added >= self._admissible_bytes

    def request_space(self) -> None:
        """Report that a write has begun to wait."""
        _notify_quota_listeners(self.on_space_needed)

    def check(self, kind: str, request: Any, length: int, is_catching_up: Callable[[], bool]) -> None:
        """
        Check that an entry longer than ``entry_bytes_max`` may be proposed.

        A member that is catching up leaves the quota to its peers, because its own size is out of date.

        Raises:
            NoSpaceError: The request would exceed the quota, and cannot wait for space.
            RequestTooLargeError: The entry exceeds the request size limit.
        """
        self.has_seen_write = self.has_seen_write or kind in KEY_WRITE_KINDS or kind == kinds.LEASE_REVOKE
        if (
            self.is_nearly_full
            and not self._may_wait
            and (added := quota_cost_bytes(kind, request))
            and added >= self._estimated_free_bytes
            and not is_catching_up()
        ):
            _notify_quota_listeners(self.on_quota_exceeded)
            raise NoSpaceError
        if length > self._request_bytes_max:
            raise RequestTooLargeError


def _notify_quota_listeners(functions: list[Callable[[], None]]) -> None:
    for function in functions:
        function()
