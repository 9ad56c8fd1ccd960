"""
Decides when each connection is checked, so that one costs nothing before something is due on it.

There is a round every tenth of a second.  While something goes on, such as a frame that does not end or
answers that the client does not read, a connection is awake: each round checks it.  Else it rests until the
round in which something is due, or until something happens on it.  No call starts or cancels a timer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.protocols.connection import GRPCProtocol

ROUND_SECONDS = 0.1
REST_SECONDS_MAX = 1e6
"""The longest rest, even if nothing is ever due."""


class TimeoutScheduler:
    """
    The connections of one port.  Each is either awake, or resting with those to be woken in the same round.

    Args:
        now: The time, in seconds.

    Attributes:
        awake: Those to check in this round.
    """

    def __init__(self, now: float) -> None:
        self.awake: dict[GRPCProtocol, None] = {}
        self._now = now
        self._number = int(now / ROUND_SECONDS)
        self._resting: dict[int, dict[GRPCProtocol, None]] = {}
        """By the number of the round that wakes them."""

    def begin(self, now: float) -> None:
        """Begin a round: wake the connections on which something is due."""
        last, self._now, self._number = self._number, now, int(now / ROUND_SECONDS)
        due: range | list[int] = range(last + 1, self._number + 1)
        if len(due) > len(self._resting):  # after a long time
            due = [number for number in self._resting if number <= self._number]
        for number in due:
            for connection in self._resting.pop(number, ()):
                connection.rests_until = None
                self.awake[connection] = None

    def wake(self, connection: GRPCProtocol) -> None:
        """Check a connection from the next round on, as something happened on it."""
        self.forget(connection)
        self.awake[connection] = None

    def rest(self, connection: GRPCProtocol, until: float) -> None:
        """Let an awake connection rest until something is due; one that is over by now is ignored."""
        if connection not in self.awake:
            return
        seconds = min(until - self._now, REST_SECONDS_MAX)
        number = max(int((self._now + seconds) / ROUND_SECONDS), self._number + 1)
        del self.awake[connection]
        self._resting.setdefault(number, {})[connection] = None
        connection.rests_until = number

    def forget(self, connection: GRPCProtocol) -> None:
        """Forget a connection that is over, or is about to be woken."""
        self.awake.pop(connection, None)
        if connection.rests_until is not None:
            resting = self._resting[connection.rests_until]
            del resting[connection]
            if not resting:
                del self._resting[connection.rests_until]
            connection.rests_until = None
