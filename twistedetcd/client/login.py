"""Password authentication and token caching for the network channel."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.client.retry import UNKNOWN_OUTCOME_SUFFIX, UnsentError, is_transient_error
from twistedetcd.errors import AuthNotEnabledError, EtcdError, LoginOverloadError, TooManyRequestsError
from twistedetcd.pb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse
from twistedetcd.util.waiters import Waiters

if TYPE_CHECKING:
    from twistedetcd.client.connection import Connection

AUTHENTICATE_RPC_PATH = "/etcdserverpb.Auth/Authenticate"
CHANGE_PASSWORD_RPC_PATH = "/etcdserverpb.Auth/UserChangePassword"


class PasswordAuthenticator:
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
        self._authenticate_request = AuthenticateRequest(name=user, password=password)
        self._clock = clock
        self._token_waiters: Waiters[None] = Waiters()
        self._is_login_in_flight = False

    def discard_token(self, token: str | None) -> None:
        """Discard a stale auth token, unless it has already been replaced."""
        if self.has_password and token == self.token:
            self.token = None

    def on_password_changed(self, user: str, password: str) -> None:
        """If ``user`` is this client's user, use ``password`` for later logins."""
        # The password is empty if the request has set only a hash.
        if password and user == self._authenticate_request.name:
            self._authenticate_request = AuthenticateRequest(name=user, password=password)

    def log_in(self, connection: Connection, seconds: float) -> Deferred[None]:
        """
        Request an auth token, or wait for the request that is already in flight.

        Raises:
            EtcdError: Authentication failed or timed out.
        """
        waiting = self._token_waiters.wait()
        if not self._is_login_in_flight:
            self._is_login_in_flight = True
            authenticating = connection.call(AUTHENTICATE_RPC_PATH, self._authenticate_request, seconds)
            authenticating.addCallbacks(self._on_logged_in, self._on_login_failure)
            authenticating.addBoth(self._notify_token_waiters)
        return waiting.addTimeout(seconds, self._clock, _on_login_timeout)  # each waiter has its own deadline

    def _on_logged_in(self, response: AuthenticateResponse) -> None:
        self.token = response.token

    def _on_login_failure(self, failure: Failure) -> None:
        if failure.check(AuthNotEnabledError):
            self.token = ""
            return
        error = failure.value
        if isinstance(error, EtcdError) and is_transient_error(error):
            # The RPCs waiting for the token were never sent, so they are safe to retry.
            error_class = LoginOverloadError if isinstance(error, TooManyRequestsError) else UnsentError
            cause = str(error).removesuffix(UNKNOWN_OUTCOME_SUFFIX)
            raise error_class(f"cannot log in as {self._authenticate_request.name}: {cause}") from error
        failure.raiseException()

    def _notify_token_waiters(self, result: Any) -> None:
        self._is_login_in_flight = False
        self._token_waiters.notify(result)


def _on_login_timeout(result: object, seconds: float) -> Failure:
    return Failure(UnsentError(f"authentication request timed out after {seconds:g} s"))
