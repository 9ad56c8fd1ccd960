"""
Limits how often the same fault of another party is logged: once, and again only after a while.

A client that is refused may try again at once, and for days.
"""

from __future__ import annotations

from twisted.internet.interfaces import IReactorTime

QUIET_SECONDS = 600.0
"""How long the same fault of the same party is not logged again."""
TOLD_MAX = 1000
"""The most lines in that time, so that a party with ever new faults cannot fill the log."""


class LogLimiter:
    """
    Remembers what was logged.

    Args:
        clock: Times the entries.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._told: dict[tuple[str, str], float] = {}  # time by party and fault; oldest first

    def is_new(self, who: str, what: str) -> bool:
        """Whether to log a fault; to be called each time that it happens."""
        now = self._clock.seconds()
        oldest = next(iter(self._told), None)
        while oldest is not None and now - self._told[oldest] >= QUIET_SECONDS:
            del self._told[oldest]
            oldest = next(iter(self._told), None)
        if (who, what) in self._told or len(self._told) >= TOLD_MAX:
            return False
        self._told[who, what] = now
        return True

    def forget(self, who: str) -> bool:
        """Forget the faults of a party that does well again; return whether there were any."""
        found = [key for key in self._told if key[0] == who]
        for key in found:
            del self._told[key]
        return bool(found)
