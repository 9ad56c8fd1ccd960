"""The files, listeners and threads of one open member, and the order in which they close."""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred

from twistedetcd.errors import MemberError
from twistedetcd.util.logger import Logger


class ThreadPool(Protocol):
    """Threads that may change a member's files."""

    in_flight: int
    """The number of unfinished jobs."""

    def when_job_ends(self) -> Deferred[None]:
        """Return a Deferred that fires once the callbacks of the next job to end have run."""

    def join(self) -> None:
        """Block until the queued jobs have run."""


class Resources:
    """
    What a member has opened so far, even if opening it then failed.

    The closers release the directory's locks, so none is called while a thread still has a job.  A late
    job would change the files of the next member that opens the directory, such as its new WAL segment.

    Attributes:
        closers: Cleanup functions, in the order of opening.
        services: Listeners, thread pools and tracing.
        pools: The thread pools among ``services``, except that of tracing, which waits for the network.
    """

    _log = Logger()

    def __init__(self) -> None:
        self.closers: list[Callable[[], object]] = []
        self.services = MultiService()
        self.pools: list[ThreadPool] = []

    async def close_when_idle(self) -> None:
        """Like `close`, but the reactor runs while the threads finish."""
        # A job's callback may submit another job, to any pool.
        while busy_pools := [pool for pool in self.pools if pool.in_flight]:
            await busy_pools[0].when_job_ends()
        await self.close()

    def close(self) -> Any:
        """
        Close resources in reverse order of opening, then stop the services; return a Deferred of that.

        This blocks until the threads have finished their jobs.
        """
        while self.closers:
            for pool in self.pools:  # Before each closer, because the previous one may have submitted a job.
                pool.join()
            try:
                self.closers.pop()()
            except (OSError, MemberError) as error:
                self._log.warn("failed to close a resource during shutdown: {reason}", reason=str(error))
            except Exception:
                self._log.failure("failed to close a resource during shutdown")
        return self.services.stopService()
