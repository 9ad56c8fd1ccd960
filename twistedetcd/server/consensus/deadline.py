"""The deadline that the requests of one batch share."""

from collections.abc import Callable


class BatchDeadline:
    """
    Gives the reads and writes of a reactor turn one deadline, which saves a clock read for each.

    Args:
        now: Returns the monotonic time.
        timeout_seconds: The request timeout.
        schedule_raft_flush: Has the batch passed to raft at the end of this reactor turn.

    Attributes:
        current: The deadline of a request that joins the present batch.
    """

    def __init__(
        self, now: Callable[[], float], timeout_seconds: float, schedule_raft_flush: Callable[[], None]
    ) -> None:
        self.now = now
        self._timeout_seconds = timeout_seconds
        self.schedule_raft_flush = schedule_raft_flush
        self.current = 0.0

    def from_now(self) -> float:
        """Return the deadline of a request that arrives now."""
        return self.now() + self._timeout_seconds

    def renew(self) -> float:
        """Let the requests that join from now on have their whole timeout, and return their deadline."""
        self.current = self.now() + self._timeout_seconds
        return self.current

    def begin_batch(self) -> float:
        """Renew the deadline, schedule a flush, and return the deadline."""
        self.renew()
        self.schedule_raft_flush()
        return self.current
