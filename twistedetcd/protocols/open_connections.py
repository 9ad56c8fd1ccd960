"""
Counts the connections of client ports, and keeps them from taking the process's last file descriptors.

A port is *full* if it has no idle connection to close, and it has reached its limit or a new connection
`takes_a_last_descriptor`.  HTTP/2 connections, which include all gRPC connections, never count as idle.
Until it is accepted, a connection waits in the listen backlog.  If that is full, the client's kernel tries
again.
"""

from collections import OrderedDict

from twisted.internet.interfaces import IReactorTime

from twistedetcd.protocols.http1.connections import DESCRIPTOR_CHECK_SECONDS, Connection
from twistedetcd.protocols.kernel import count_free_descriptors

LAST_DESCRIPTORS = 16
"""
What clients leave to a member, which stops if it cannot open its WAL's next file.

That allows for the files of a WAL cut and a snapshot, beside probes and peers that reconnect.
"""


def takes_a_last_descriptor(free_descriptors: int, open_count: int) -> bool:
    """
    Return whether a new connection leaves too few file descriptors.

    A port may take half of what the rest of the process leaves.  So an application that is always near its
    limit still serves some clients, and a metrics port still answers probes when the client ports refuse.

    Args:
        free_descriptors: What is free now that the connection has been accepted.
        open_count: The port's other connections.
    """
    return free_descriptors < min(LAST_DESCRIPTORS, open_count)


class OpenConnections:
    """
    The connections, of either protocol, of the ports that share a limit.

    Args:
        clock: Tells when a count of the free descriptors is too old.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._now = clock.seconds
        # A plain dict is slow to find its first item after many were removed.
        self._connections: OrderedDict[Connection, None] = OrderedDict()
        self._accepts_before_count = 0
        self._count_expires_at = 0.0

    def __len__(self) -> int:
        return len(self._connections)

    def add(self, connection: Connection) -> None:
        self._connections[connection] = None

    def remove(self, connection: Connection) -> None:
        """Record that a connection is closed, or that a protocol inside it counts instead."""
        self._connections.pop(connection, None)

    def claim_descriptor(self) -> bool:
        """Return whether the connection that was just accepted may keep its file descriptor."""
        if not self._connections:
            return True
        now = self._now()
        if self._accepts_before_count > 0 and now < self._count_expires_at:
            self._accepts_before_count -= 1
            return True
        oldest = next(iter(self._connections))
        free = count_free_descriptors(oldest.transport, 2 * LAST_DESCRIPTORS)
        # A count takes 64 system calls, so a burst shares one.  It gets half of the surplus, because another
        # port may rely on the same descriptors.
        self._accepts_before_count = (free - LAST_DESCRIPTORS) // 2
        self._count_expires_at = now + DESCRIPTOR_CHECK_SECONDS
        return not takes_a_last_descriptor(free, len(self._connections))
