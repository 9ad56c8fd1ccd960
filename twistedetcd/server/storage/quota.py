"""How much a member's store may still grow."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twistedetcd.apply.costs import COST_PER_BYTE_MAX, cost
from twistedetcd.errors import NoSpaceError, RequestTooLargeError


class Quota:
    """
    The quota of one member's store.

    The store is measured when a batch has gone into the engine.  What is free in the engine's file does not
    count, since the next writes use it: so a compaction makes room, without a defragmentation.

    Args:
        bytes_max: The quota; ``None`` for none.
        request_bytes_max: The largest entry, whatever room there is.
        size: Measures the store, in bytes.
        stated: What clients are told of the quota; 0 for ``bytes_max``.

    Attributes:
        stated: The same.
        entry_bytes_max: An entry up to this length fits, whatever is in it; all others are for `check`.
        on_full: Called when a write did not fit, or has filled the store.  As in etcd, size alone does not
            trigger it, so an alarm that was disarmed does not return without a write.
        on_near: Called when `near` changes.
    """

    def __init__(
        self, bytes_max: int | None, request_bytes_max: int, size: Callable[[], int], stated: int = 0
    ) -> None:
        self.bytes_max = bytes_max
        self.stated = stated or bytes_max or 0
        self._request_bytes_max = self.entry_bytes_max = request_bytes_max
        self._size = size
        self._room = 0
        self.on_full: list[Callable[[], None]] = []
        self.on_near: list[Callable[[], None]] = []
        self.measure()

    @property
    def near(self) -> bool:
        """Whether the store may fill up before it is measured again."""
        return self.entry_bytes_max < self._request_bytes_max

    @property
    def has_room(self) -> bool:
        """Whether a tenth of the quota is free: enough to go on writing for a while."""
        return self.bytes_max is None or 10 * self._room >= self.bytes_max

    def measure(self) -> None:
        """Look how large the store is; called when that may have changed."""
        if self.bytes_max is None:
            return
        was_near = self.near
        self._room = self.bytes_max - self._size()
        self.entry_bytes_max = min(self._request_bytes_max, self._room // COST_PER_BYTE_MAX)
        if self.near != was_near:
            _call(self.on_near)

    def spend(self, added: int) -> None:
        """Note that the store may have grown since it was measured."""
        self._room -= added
        if added and self._room <= 0:
            _call(self.on_full)

    def check(self, kind: str, request: Any, length: int) -> None:
        """
        Check that an entry longer than ``entry_bytes_max`` may be proposed.

        Raises:
            NoSpaceError: What it adds does not fit.
            RequestTooLargeError: It is too long.
        """
        if self.near and (added := cost(kind, request)) and added >= self._room:
            _call(self.on_full)
            raise NoSpaceError
        if length > self._request_bytes_max:
            raise RequestTooLargeError


def _call(functions: list[Callable[[], None]]) -> None:
    for function in functions:
        function()
