"""Password authentication and token caching for the network channel."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.client.connection import Connection
from twistedetcd.client.retry import UnsentError
from twistedetcd.client.waiting import Waiting
from twistedetcd.errors import AuthNotEnabledError, Code, EtcdError
from twistedetcd.pb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse

AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
_UNANSWERED = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


class Login:
    """
    Obtains and caches a user's auth token.  Concurrent RPCs share a single Authenticate request.

    Args:
        user: The user's name.
        password: The user's password.  Empty for certificate or anonymous access, which needs no login.
        clock: Schedules timeouts.

    Attributes:
        token: The token to send with RPCs; empty if none is needed, ``None`` if a login is required first.
    """

    def __init__(self, user: str, password: str, clock: IReactorTime) -> None:
        self.has_password = bool(user and password)  # etcd's clients also require both
        self.token: str | None = None if self.has_password else ""
        self._request = AuthenticateRequest(name=user, password=password)
        self._clock = clock
        self._waiting: Waiting[None] = Waiting()
        self._in_flight = False

    def forget(self, token: str | None) -> None:
        """Discard a stale auth token, unless it has already been replaced."""
        if self.has_password and token == self.token:
            self.token = None

    def log_in(self, connection: Connection, seconds: float) -> Deferred[None]:
        """
        Request an auth token, or wait for the request that is already in flight.

        Raises:
            EtcdError: Authentication failed or timed out.
        """
        waiting = self._waiting.wait()
        if not self._in_flight:
            self._in_flight = True
            asking = connection.call(AUTHENTICATE, self._request, seconds)
            asking.addCallbacks(self._logged_in, self._refused)
            asking.addBoth(self._notify)
        return waiting.addTimeout(seconds, self._clock, _timed_out)  # each waiter has its own deadline

    def _logged_in(self, answer: AuthenticateResponse) -> None:
        self.token = answer.token

    def _refused(self, failure: Failure) -> None:
        if failure.check(AuthNotEnabledError):
            self.token = ""
            return
        error = failure.value
        if isinstance(error, EtcdError) and error.code in _UNANSWERED:
            # The RPCs waiting for the token were never sent, so they are safe to retry.
            raise UnsentError(f"cannot log in as {self._request.name}: {error}") from error
        failure.raiseException()

    def _notify(self, result: Any) -> None:
        self._in_flight = False
        self._waiting.tell(result)


def _timed_out(result: object, seconds: float) -> Failure:
    return Failure(UnsentError(f"authentication request timed out after {seconds:g} s"))
