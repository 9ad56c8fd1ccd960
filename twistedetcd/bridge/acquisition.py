"""
The job that acquires a lock, a semaphore slot or leadership for another thread.

The Twisted client withdraws a failed attempt in the background.  Here the reactor runs in a daemon thread, so
a process that ends right after the failure would leave its key in the queue until the lease expires.  The
caller therefore waits briefly for the revocation.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf

from twisted.internet import defer

from twistedetcd.bridge.thread import ReactorJob, ReactorThread
from twistedetcd.client.client import LEASE_REVOKE_TIMEOUT_SECONDS
from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import LeaseObserver
from twistedetcd.client.timed_wait import OVERTIME_SECONDS_MAX, seconds_until_timeout
from twistedetcd.errors import EtcdError

WAKE_UP_SECONDS = 0.1
"""The part of `OVERTIME_SECONDS_MAX` that is left for passing the error to the caller's thread."""


class AcquisitionJob[ResultT](ReactorJob[ResultT]):
    """
    A job that fails, or returns ``None``, only after it has given its withdrawal up to a second.

    Cancelling it takes effect at once.  A caller that may block then waits for `make_cleanup_job`.

    Args:
        thread: Runs the attempt.
        acquire: Makes the attempt, and passes its lease to the given function.
        undo: Releases a result that the caller never takes.
        timeout: The timeout that ``acquire`` enforces, if any.
    """

    def __init__(
        self,
        thread: ReactorThread,
        acquire: Callable[[LeaseObserver], Awaitable[ResultT]],
        undo: Callable[[ResultT], object],
        timeout: float | None = None,
    ) -> None:
        # A method of this job would form a cycle, which keeps a dropped client open until it is collected.
        self._attempt = _Attempt(thread, timeout)
        super().__init__(thread, partial(self._attempt.run, acquire), undo)

    def make_cleanup_job(self) -> ReactorJob[None]:
        """Return a job that waits for the withdrawal of the cancelled attempt."""
        return ReactorJob(self.thread, self._attempt.withdraw)


class _Attempt:
    """The state of an `AcquisitionJob` in the reactor's thread."""

    def __init__(self, thread: ReactorThread, timeout: float | None) -> None:
        self._clock = thread.reactor
        self._timeout = timeout
        self._deadline = inf
        self._lease: Lease | None = None

    def _on_lease(self, lease: Lease) -> None:
        self._lease = lease

    async def run[ResultT](self, acquire: Callable[[LeaseObserver], Awaitable[ResultT]]) -> ResultT:
        if self._timeout is not None:
            seconds = seconds_until_timeout(self._timeout) + OVERTIME_SECONDS_MAX - WAKE_UP_SECONDS
            self._deadline = self._clock.seconds() + seconds
        try:
            result = await acquire(self._on_lease)
        except EtcdError:
            await self.withdraw()
            raise
        if result is None:
            await self.withdraw()
        return result

    async def withdraw(self) -> None:
        if self._lease is not None:
            seconds = min(LEASE_REVOKE_TIMEOUT_SECONDS, max(0.0, self._deadline - self._clock.seconds()))
            # The attempt's own error takes precedence, and the client retries in the background.
            with suppress(EtcdError, defer.TimeoutError):
                await self._lease.revoke().addTimeout(seconds, self._clock)
