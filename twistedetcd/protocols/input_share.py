"""
Gives the reading of requests a share of each reactor turn.

The reactor reads up to 64 KiB from every connection in each turn.  With hundreds of flooding connections, a
turn then outlasts the election timeout.  So once the share is spent, each busy connection pauses after its
read, and the paused connections resume in rotation.  No call is refused, and the calls of a connection keep
their order.
"""

from twisted.internet.defer import Deferred

from twistedetcd.util.turn_share import TurnShare

BUSY_READ_CALLS_MIN = 4
"""A quiet client may make a few calls at once, such as a get, a put and a lease's grant."""
LARGE_READ_BYTES_MIN = 16 * 1024
"""TLS delivers at most twice this much at once, which holds few calls even in a flood if they are large."""
READS_AVERAGED = 5
"""The estimate of a read follows about this many, so that it adapts within the first turn of a flood."""


def is_busy_read(size_bytes: int, call_count: int, unfinished_count: int) -> bool:
    """
    Return whether a read spends the share, and may have to wait for it.  Quiet clients do neither.

    Args:
        size_bytes: The size of the read.
        call_count: The unary requests that the read has completed.
        unfinished_count: The connection's requests of which only a part has arrived.
    """
    if call_count >= BUSY_READ_CALLS_MIN:
        return True
    # A single large request would time out if each of its reads waited for a rotation.
    return size_bytes >= LARGE_READ_BYTES_MIN and call_count + unfinished_count > 1


class InputShare:
    """Decides when the busy connections of a port pause and resume."""

    def __init__(self, share: TurnShare) -> None:
        self._share = share
        self._mean_read_seconds = 0.0

    def on_busy_read(self, seconds: float) -> bool:
        """Count the time of a read, and return whether its connection must pause and `wait`."""
        self._mean_read_seconds += (seconds - self._mean_read_seconds) / READS_AVERAGED
        self._share.spend(seconds)
        return self._share.must_wait()

    def wait(self, connection: object, last_read_seconds: float) -> Deferred[None]:
        """Wait until a paused connection may read again.  Cancel the Deferred if the connection closes."""
        return self._share.wait(connection, 0).addCallback(self._reserve_read, last_read_seconds)

    def _reserve_read(self, _: None, last_read_seconds: float) -> None:
        # The read comes only after the next poll, so without a reservation all connections would resume.
        # The backlog has grown during the pause, and the latest reads of the others show how far.
        self._share.spend(max(last_read_seconds, self._mean_read_seconds))
