"""Client-side leases with automatic keepalive."""

from __future__ import annotations

from types import TracebackType
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from twistedetcd.client.waiting import Waiting
from twistedetcd.errors import EtcdError, LeaseNotFoundError, SessionExpiredError
from twistedetcd.interfaces import IChannel, IOpenCall
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest

ANSWER_SECONDS = 1.0
"""Time to wait for a keepalive response before retrying."""
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
T = TypeVar("T")


def _ignore_not_found(failure: Failure) -> None:
    failure.trap(LeaseNotFoundError)


def _ignore_etcd_error(failure: Failure) -> None:
    failure.trap(EtcdError)


class Lease:
    """
    A lease that is renewed three times per TTL, over any available connection, until revoked or lost.

    A keepalive that gets no response within a second is retried on a new stream, possibly to another member.

    Used with ``async with``, the lease is revoked on exit.

    Args:
        channel: The channel to the cluster.
        clock: Schedules renewals.
        id: The lease ID.  Pass it to ``put`` to attach a key.
        ttl_seconds: The time after which the lease expires unless renewed.

    Attributes:
        ended: Fires when the lease is revoked, expires, or `stop` is called.  If renewals fail, the lease is
            considered expired when its TTL elapses locally, which is no later than on the servers.
        is_over: Whether ``ended`` has fired.
        is_revoking: Whether a revoke request is in flight.
    """

    def __init__(self, channel: IChannel, clock: IReactorTime, id: int, ttl_seconds: int) -> None:
        self.id = id
        self.ttl_seconds = ttl_seconds
        self.ended: Deferred[None] = Deferred()
        self.is_over = False
        self._channel = channel
        self._clock = clock
        self._expires_at = clock.seconds() + ttl_seconds
        self._sent_at: float | None = None
        """The send time of the keepalive request in flight, if there is one."""
        self._call: IOpenCall | None = None
        self._next: IDelayedCall | None = None
        self._dependents: set[Deferred[Any]] = set()
        self.is_revoking = False
        self._revoked: Waiting[None] = Waiting()
        self._renew()

    def _renew(self) -> None:
        """Send a keepalive request, and schedule a retry in case no response arrives."""
        now = self._clock.seconds()
        if now >= self._expires_at:
            self.stop()
            return
        pause = min(ANSWER_SECONDS, self.ttl_seconds / 3, self._expires_at - now)
        self._next = self._clock.callLater(pause, self._renew)
        if self._sent_at is not None and self._call is not None:
            silent, self._call = self._call, None
            silent.ended.cancel()
        call = self._call
        if call is None:
            self._call = call = self._channel.open(KEEP_ALIVE, self._renewed)
            call.ended.addBoth(self._stream_closed, call)
        self._sent_at = now
        call.send(LeaseKeepAliveRequest(ID=self.id), lasts=True)

    def _renewed(self, response: LeaseKeepAliveResponse) -> None:
        sent_at, self._sent_at = self._sent_at, None
        if sent_at is None:
            return  # unsolicited response
        if response.TTL <= 0:
            self.stop()
        elif not self.is_over:
            self._expires_at = sent_at + response.TTL
            if self._next is not None:
                self._next.reset(max(0.0, sent_at + self.ttl_seconds / 3 - self._clock.seconds()))

    def _stream_closed(self, _: object, call: IOpenCall) -> None:
        """Drop the closed keepalive stream so that the next renewal opens a new one."""
        if self._call is call:
            self._call = None

    def stop(self) -> None:
        """Stop renewing the lease without revoking it.  It expires when its TTL elapses."""
        if self.is_over:
            return
        self.is_over = True
        if self._next is not None and self._next.active():
            self._next.cancel()
        call, self._call = self._call, None
        if call is not None:
            call.ended.cancel()
        for doing in list(self._dependents):
            doing.cancel()
        self.ended.callback(None)

    async def during(self, doing: Deferred[T]) -> T:
        """
        Wait for a Deferred and return its result, cancelling it if the lease is lost first.

        Raises:
            SessionExpiredError: The lease expired, or was revoked or stopped, before ``doing`` fired.
        """
        self._dependents.add(doing)
        try:
            return await doing
        except CancelledError:
            if self.is_over:
                raise SessionExpiredError from None
            raise
        finally:
            self._dependents.discard(doing)

    def revoke(self) -> Deferred[None]:
        """
        Revoke the lease, which deletes all keys attached to it.

        Raises:
            EtcdError: The request failed.  The lease is no longer renewed and will expire.
        """
        if self.is_revoking:
            return self._revoked.wait()
        if self.is_over:
            return succeed(None)
        self.is_revoking = True
        revoking = self._channel.call(REVOKE, LeaseRevokeRequest(ID=self.id))
        self.stop()
        revoking.addCallbacks(lambda _: None, _ignore_not_found)
        return revoking.addBoth(self._revoke_finished)

    def _revoke_finished(self, result: Any) -> Any:
        """Notify waiters that the revoke request finished.  Only the first caller sees any failure."""
        self.is_revoking = False
        self._revoked.tell(None)
        return result

    def give_up(self) -> None:
        """Revoke the lease in the background.  If that fails, the lease is left to expire."""
        self.revoke().addErrback(_ignore_etcd_error)

    async def __aenter__(self) -> Lease:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is GeneratorExit:
            self.give_up()  # the coroutine is being closed and may not await
            return
        try:
            await self.revoke()
        except EtcdError:
            if error is None:
                raise
