"""
The idle HTTP/1.1 connections, which a port may close when it is short of slots or file descriptors.

The table in `twistedetcd.protocols.http1.lifecycle` says which connection is in which set.
"""

from collections import OrderedDict
from collections.abc import Collection
from typing import Any, Protocol

from twisted.internet.interfaces import IReactorTime

from twistedetcd.protocols.kernel import count_free_descriptors
from twistedetcd.protocols.port_memory import UNSENT_RESPONSE_SECONDS
from twistedetcd.protocols.writing import (
    close_socket_now,
    has_pending_io,
    measure_send_buffer,
    reset_socket_now,
)
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

FREE_DESCRIPTORS_MIN = 64
"""
The file descriptors that idle connections leave to the WAL, the peers, new clients and the application.

A member in its own process has more than this left when its client ports reach their limit.
"""
DESCRIPTOR_CHECK_SECONDS = 0.1
"""An application may open files at any time.  A member wakes this often anyway."""
UNCHECKED_SHARE_DIVISOR = 4
"""New connections may take a quarter of the counted descriptors unchecked: a count takes 128 system calls."""


def count_evictions(free_descriptors: int, idle_count: int) -> int:
    """
    Return how many idle connections must make way, so that enough file descriptors are free.

    They may keep half of what the rest of the process leaves.  Otherwise an application that is always near
    its limit would lose every client between two requests, although closing those few gains little.

    If none is free, all go.  Something is opening files faster than the checks follow, and would take each
    batch that they free, while a member that cannot open its WAL's next file stops.
    """
    if not free_descriptors:
        return idle_count
    above_half = (idle_count - free_descriptors + 1) // 2
    return max(0, min(FREE_DESCRIPTORS_MIN - free_descriptors, above_half))


class Connection(Protocol):
    """A connection, as seen by its port."""

    transport: Any

    def loseConnection(self) -> None:
        """Close the connection after its buffered output."""


class IdleConnections:
    """
    The connections of a port that it may evict, in the order in which they became idle.

    They have no request in progress, or one whose client has probably left.

    Args:
        clock: Schedules the checks of the free file descriptors.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self._now = clock.seconds
        self._descriptor_timer = Timer(clock)
        self._accepts_before_check = 0
        self._log_limiter = LogLimiter(clock)
        self._responded_at: OrderedDict[Connection, float] = OrderedDict()
        """When each connection's last response was complete.  Its client may still have to read it."""
        # A plain dict takes quadratic time when it is emptied from the front.
        self._connections: OrderedDict[Connection, None] = OrderedDict()

    def add(self, connection: Connection) -> None:
        """Record that a connection is idle.  If it already was, it keeps its place."""
        self._connections[connection] = None
        self._schedule_descriptor_check()

    def discard(self, connection: Connection) -> None:
        """Record that a connection is in use."""
        self._connections.pop(connection, None)

    def add_response(self, connection: Connection) -> None:
        """Record that a connection's transport has all of its output, unless that is known already."""
        if connection not in self._responded_at:
            self._responded_at[connection] = self._now()
            self._schedule_descriptor_check()

    def discard_response(self, connection: Connection) -> None:
        """Record that a connection has begun its next request."""
        self._responded_at.pop(connection, None)

    def remove(self, connection: Connection) -> None:
        """Record that a connection is closed."""
        self.discard(connection)
        self.discard_response(connection)
        if not self._connections and not self._responded_at:
            self._descriptor_timer.stop()

    def _schedule_descriptor_check(self) -> None:
        if not self._descriptor_timer.is_pending:
            self._descriptor_timer.start_aligned(DESCRIPTOR_CHECK_SECONDS, self._check_descriptors)

    def _check_descriptors(self) -> None:
        self._evict_for_descriptors()
        if self._connections or self._responded_at:
            self._schedule_descriptor_check()

    def on_accept(self) -> None:
        """Check the file descriptors if it is due, because a burst could take all before the timer does."""
        if self._accepts_before_check > 0:
            self._accepts_before_check -= 1
        else:
            self._evict_for_descriptors()

    def _evict_for_descriptors(self) -> None:
        """Evict connections if the process is short of file descriptors, whatever has opened the others."""
        # The second set has the clients that never read.  Most connections are in both.
        candidates: Collection[Connection] = self._connections
        if len(self._responded_at) > len(candidates):
            candidates = self._responded_at
        if not candidates:
            return
        enough = min(FREE_DESCRIPTORS_MIN, len(candidates))
        free = count_free_descriptors(next(iter(candidates)).transport, enough)
        self._accepts_before_check = free // UNCHECKED_SHARE_DIVISOR
        for _ in range(count_evictions(free, len(candidates))):
            if not self.evict_oldest():
                break
            message = "few file descriptors are left; closing idle HTTP connections"
            if self._log_limiter.should_log("", message):
                self._log.warn(message)

    def evict_oldest(self) -> bool:
        """
        Close the connection that has been idle longest, and return whether there was one.

        A connection is skipped if a request waits in its socket, or the end of a response in its transport.
        A request that arrives later is never read, so it is not applied.  If all are skipped, one whose
        response is overdue is reset, because clients that never read would keep their slots forever.
        """
        oldest = next(
            (connection for connection in self._connections if not has_pending_io(connection.transport)), None
        )
        if oldest is None:
            return self._reset_overdue()
        self.discard(oldest)
        transport = oldest.transport
        oldest.loseConnection()
        # The reactor accepts a hundred connections in a row, which could use up the file descriptors.
        close_socket_now(transport)
        return True

    def _reset_overdue(self) -> bool:
        cutoff = self._now() - UNSENT_RESPONSE_SECONDS
        for connection, responded_at in self._responded_at.items():
            if responded_at > cutoff:
                break
            held_bytes, sent_bytes = measure_send_buffer(connection.transport)
            if held_bytes > sent_bytes:
                reset_socket_now(connection.transport)
                return True
        return False
