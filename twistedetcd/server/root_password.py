"""
What ``--root-password-file`` does: create root and enable authentication before the member serves clients.

The steps are the log entries that ``etcdctl`` would cause, so etcd applies them too.
Several members may take them at once, and any may die between two, because:

1. Each step follows from the replicated state, so any member can continue where another stopped.
2. No step names a user, so applying rejects it once authentication is on.  A step that arrives late cannot
   replace a password that was changed since.
3. A member looks at the state only once it has every entry from before its start.  Its own disk may say that
   authentication is on, although it was disabled since.
"""

from base64 import b64encode
from collections.abc import Callable

from google.protobuf.message import Message
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import ROOT, AuthStore
from twistedetcd.errors import EtcdError
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.auth_pb2 import User, UserAddOptions
from twistedetcd.server.consensus.intake import RequestIntake
from twistedetcd.server.wait import DeferredWaiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

RETRY_SECONDS = 0.5
"""The pause after a failed step.  It usually lost against another member, which finishes meanwhile."""


def next_step(root: User | None, password_hash: str, is_password_set: bool) -> tuple[str, Message]:
    """Return the kind and the request of the next step, while authentication is off."""
    if root is None:
        return kinds.AUTH_USER_ADD, rpc_pb2.AuthUserAddRequest(
            name=ROOT, hashedPassword=password_hash, options=UserAddOptions()
        )
    if root.options.no_password:  # Such a user cannot be given a password.
        return kinds.AUTH_USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=ROOT)
    if not is_password_set:
        return kinds.AUTH_USER_CHANGE_PASSWORD, rpc_pb2.AuthUserChangePasswordRequest(
            name=ROOT, hashedPassword=password_hash
        )
    if ROOT not in root.roles:
        return kinds.AUTH_USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user=ROOT, role=ROOT)
    return kinds.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()


class RootPasswordSetup:
    """
    Delays a starting member until authentication is enabled, and enables it if necessary.

    Args:
        hash_password: Returns the bcrypt hash of root's password; ``None`` without the flag.

    Attributes:
        on_failure: Called if a step fails with anything but an `EtcdError`.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        auth: AuthStore,
        intake: RequestIntake,
        hash_password: Callable[[], Deferred[bytes]] | None,
    ) -> None:
        self._auth = auth
        self._intake = intake
        self._hash_password = hash_password
        self._password_hash = ""
        self._retry_timer = Timer(clock)
        self._is_pending = hash_password is not None
        self._is_attempt_in_flight = False
        self._last_error = ""
        self.on_failure: list[Callable[[Failure], None]] = []

    def not_ready_reason(self) -> str:
        """Return why the member must not serve clients yet, or an empty string."""
        if not self._is_pending:
            return ""
        reason = "it has a root password, and has not seen authentication enabled yet"
        return f"{reason}: {self._last_error}" if self._last_error else reason

    def advance(self) -> None:
        """End the delay, or begin the steps.  The member must have every entry from before its start."""
        if self._is_pending and self._auth.enabled:
            self._is_pending = False
            self.stop()
            self._log.info("authentication is enabled")
        elif not self._retry_timer.is_pending:
            self._attempt()

    def stop(self) -> None:
        """Cancel the timer.  An attempt in flight ends because the intake is closed."""
        self._retry_timer.stop()

    @property
    def _needs_step(self) -> bool:
        return self._is_pending and not self._auth.enabled and self._intake.error_after_close is None

    def _attempt(self) -> None:
        if self._needs_step and not self._is_attempt_in_flight:
            self._is_attempt_in_flight = True
            Deferred.fromCoroutine(self._take_steps()).addErrback(self._report_failure)

    async def _take_steps(self) -> None:
        assert self._hash_password is not None, "only a member with a password takes steps"
        try:
            if not self._password_hash:
                self._log.info("authentication is off; setting the password of root and enabling it")
                self._password_hash = b64encode(await self._hash_password()).decode()
            is_password_set = False
            while self._needs_step:
                root = self._auth.user(ROOT) if ROOT in self._auth.users() else None
                kind, request = next_step(root, self._password_hash, is_password_set)
                waiter = DeferredWaiter()
                # This names a user only if authentication is on, so nothing may be awaited since the check.
                self._intake.propose_internal(kind, request, waiter)
                await waiter.response
                is_password_set |= kind in (kinds.AUTH_USER_ADD, kinds.AUTH_USER_CHANGE_PASSWORD)
        except EtcdError as error:
            self._last_error = str(error)
            if self._needs_step:
                self._retry_timer.start(RETRY_SECONDS, self._attempt)
        finally:
            self._is_attempt_in_flight = False

    def _report_failure(self, failure: Failure) -> None:
        for callback in self.on_failure:
            callback(failure)
