"""
Schedules timeout checks without a timer per call, so that idle connections cost nothing.

Checks run in rounds, every 100 ms.  A busy connection, such as one with a partial frame or unread responses,
is awake and is checked in every round.  Any other connection sleeps until its next deadline or activity.
While all sleep, so do the rounds.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.protocols.connection import GRPCProtocol

CHECK_INTERVAL_SECONDS = 0.1
CHECK_SUSPENSION_SECONDS_MAX = 1e6
"""The longest sleep for a connection without a deadline."""


class TimeoutScheduler:
    """
    Tracks which of a port's connections need a timeout check in each round.

    Attributes:
        connections_to_check: The connections to check in this round.
    """

    def __init__(self, now: float) -> None:
        self.connections_to_check: dict[GRPCProtocol, None] = {}
        self._check_round_started_at = now
        self._check_round_number = int(now / CHECK_INTERVAL_SECONDS)
        self._idle_connections_by_due_round: dict[int, dict[GRPCProtocol, None]] = {}
        """Sleeping connections, by the number of the round that wakes them."""

    def begin_check_round(self, now: float) -> None:
        """Begin a round by waking the connections whose deadline has arrived."""
        last = self._check_round_number
        self._check_round_started_at = now
        self._check_round_number = int(now / CHECK_INTERVAL_SECONDS)
        due: range | list[int] = range(last + 1, self._check_round_number + 1)
        if len(due) > len(self._idle_connections_by_due_round):  # after a long time
            due = [
                number for number in self._idle_connections_by_due_round if number <= self._check_round_number
            ]
        for number in due:
            for connection in self._idle_connections_by_due_round.pop(number, ()):
                connection.next_timeout_check_round = None
                self.connections_to_check[connection] = None

    def seconds_until_next_deadline(self) -> float:
        """Return the time from the beginning of this round to the first round that wakes a connection."""
        if not self._idle_connections_by_due_round:
            return CHECK_SUSPENSION_SECONDS_MAX
        return (min(self._idle_connections_by_due_round) - self._check_round_number) * CHECK_INTERVAL_SECONDS

    def resume_timeout_checks(self, connection: GRPCProtocol) -> None:
        """Include a connection in every periodic timeout check from now on."""
        self.remove_connection(connection)
        self.connections_to_check[connection] = None

    def suspend_timeout_checks(self, connection: GRPCProtocol, until: float) -> None:
        """Suspend timeout checks for a connection until time ``until``, if it is currently being checked."""
        if connection not in self.connections_to_check:
            return
        seconds = min(until - self._check_round_started_at, CHECK_SUSPENSION_SECONDS_MAX)
        number = max(
            int((self._check_round_started_at + seconds) / CHECK_INTERVAL_SECONDS),
            self._check_round_number + 1,
        )
        del self.connections_to_check[connection]
        self._idle_connections_by_due_round.setdefault(number, {})[connection] = None
        connection.next_timeout_check_round = number

    def remove_connection(self, connection: GRPCProtocol) -> None:
        self.connections_to_check.pop(connection, None)
        if connection.next_timeout_check_round is not None:
            sleeping = self._idle_connections_by_due_round[connection.next_timeout_check_round]
            del sleeping[connection]
            if not sleeping:
                del self._idle_connections_by_due_round[connection.next_timeout_check_round]
            connection.next_timeout_check_round = None
