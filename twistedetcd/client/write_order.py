"""
The order of the writes that a client sends to its only endpoint.

A member applies the writes of one connection in order, and programs rely on that.  After a short outage, an
open connection stays silent until TCP's next retransmission, but a spare connection works at once.  A write
on the spare would overtake the stalled writes: all would succeed, and an older value would win.

So a write takes the connection of the writes in flight, and waits while that connection is suspended.  It
does not wait for a connection that is merely full, because a proxy's stream limit would then slow all writes.

A write that was cancelled or has timed out can still arrive, and undo a later write.  So it counts as in
flight until the server sends something on its connection.  If that connection is suspended and has no calls,
the next write does not wait: the write takes the spare, and the suspended connection is closed.
"""

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.client.connection import Connection

_QUEUEING_PATHS = ("/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign")
"""These RPCs wait for other clients, so later writes must not wait for them."""


class WriteOrder:
    """Counts the writes in flight on each connection."""

    def __init__(self) -> None:
        self._write_counts: Counter[Connection] = Counter()

    def on_write_started(self, connection: Connection, path: str) -> None:
        if path not in _QUEUEING_PATHS:
            self._write_counts[connection] += 1

    def on_write_ended(self, connection: Connection, path: str, was_abandoned: bool) -> None:
        """Record that a write has ended.  ``was_abandoned`` means that it was cancelled or has timed out."""
        if path not in _QUEUEING_PATHS:
            if was_abandoned:
                connection.on_write_abandoned()
            self._write_counts[connection] -= 1
            if not self._write_counts[connection]:
                del self._write_counts[connection]

    def allowed_connections(self, connections: Sequence[Connection]) -> Sequence[Connection]:
        """Return those of an endpoint's connections that the next write may take."""
        writing = [
            connection
            for connection in connections
            if connection in self._write_counts or connection.has_abandoned_write
        ]
        if any(connection.is_suspended and connection.has_calls for connection in writing):
            return ()
        return [connection for connection in writing if connection.can_open_stream] or connections
