"""
Schedules timeout checks without a timer per call, so that idle connections cost nothing.

Checks run in rounds, every 100 ms.  A busy connection, such as one with a partial frame or unread responses,
is awake and is checked in every round.  Any other connection sleeps until its next deadline or activity.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.protocols.connection import GRPCProtocol

ROUND_SECONDS = 0.1
REST_SECONDS_MAX = 1e6
"""The longest sleep for a connection without a deadline."""


class TimeoutScheduler:
    """
    Tracks which of a port's connections need a timeout check in each round.

    Args:
        now: The current time, in seconds.

    Attributes:
        awake: The connections to check in this round.
    """

    def __init__(self, now: float) -> None:
        self.awake: dict[GRPCProtocol, None] = {}
        self._now = now
        self._number = int(now / ROUND_SECONDS)
        self._resting: dict[int, dict[GRPCProtocol, None]] = {}
        """Sleeping connections, by the number of the round that wakes them."""

    def begin(self, now: float) -> None:
        """Begin a round by waking the connections whose deadline has arrived."""
        last, self._now, self._number = self._number, now, int(now / ROUND_SECONDS)
        due: range | list[int] = range(last + 1, self._number + 1)
        if len(due) > len(self._resting):  # after a long time
            due = [number for number in self._resting if number <= self._number]
        for number in due:
            for connection in self._resting.pop(number, ()):
                connection.rests_until = None
                self.awake[connection] = None

    def wake(self, connection: GRPCProtocol) -> None:
        """Include a connection in every periodic timeout check from now on."""
        self.forget(connection)
        self.awake[connection] = None

    def rest(self, connection: GRPCProtocol, until: float) -> None:
        """Suspend timeout checks for a connection until time ``until``, if it is currently being checked."""
        if connection not in self.awake:
            return
        seconds = min(until - self._now, REST_SECONDS_MAX)
        number = max(int((self._now + seconds) / ROUND_SECONDS), self._number + 1)
        del self.awake[connection]
        self._resting.setdefault(number, {})[connection] = None
        connection.rests_until = number

    def forget(self, connection: GRPCProtocol) -> None:
        """Remove a connection from the schedule."""
        self.awake.pop(connection, None)
        if connection.rests_until is not None:
            resting = self._resting[connection.rests_until]
            del resting[connection]
            if not resting:
                del self._resting[connection.rests_until]
            connection.rests_until = None
