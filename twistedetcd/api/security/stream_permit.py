"""
Authorization of a stream after it has been admitted: Watch, Observe, RangeStream and Snapshot.

A stream asks its permit before each delivery, and nothing visits the streams when users or roles change.  A
change therefore costs the same however many watches are open, and a permission that is revoked and granted
again disturbs no idle watch.  A member applies a change before any later write, also when it installs a
snapshot, so a value that was written after the change is never delivered under the earlier permissions.
"""

from twistedetcd.api.security.identity import Identity
from twistedetcd.apply.permissions import READ
from twistedetcd.auth.store import ANONYMOUS, AuthStore, Caller
from twistedetcd.errors import AccessChangedError, EtcdError
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger


class StreamPermit:
    """
    The identity under which an open stream delivers data.

    It outlives the stream's token, and changes of other users.  It ends when its user is deleted or gets a
    new password, unless the stream's credentials identify a user even then, as a certificate does.

    Args:
        auth: The users and roles.
        identity: Identifies the caller from the stream's credentials.
        log_limiter: Shared by all permits, because one change can end thousands of streams.
        call: The stream.
    """

    __slots__ = ("_auth", "_call", "_caller", "_identity", "_log_limiter", "_password_hash")

    _log = Logger()

    def __init__(
        self, auth: AuthStore, identity: Identity, log_limiter: LogLimiter, call: ServerCall
    ) -> None:
        self._auth = auth
        self._identity = identity
        self._log_limiter = log_limiter
        self._call = call
        self._caller = ANONYMOUS
        """The user, and the last auth revision at which the user's credentials were known to be valid."""
        self._password_hash = b""
        """The user's salted password hash at that revision."""

    def record_admission(self, caller: Caller | None) -> None:
        """Record the caller who has just passed a permission check; ``None`` if authentication is off."""
        if caller is not None:
            # Not the token's revision: an external issuer may choose one that stays current for ever.
            self._caller = Caller(caller.name, self._auth.revision)
            self._password_hash = self._auth.user(caller.name).password

    def current_caller(self) -> Caller:
        """
        Return the stream's user at the current auth revision.  Authentication must be enabled.

        Raises:
            AccessChangedError: The stream has no user, or its credentials have been taken away.
        """
        if not self._renew():
            raise AccessChangedError
        return self._caller

    def has_user(self) -> bool:
        """Return whether the stream may send responses that have no keys, and log the end if not."""
        if not self._auth.enabled or self._renew():
            return True
        self._log_end()
        return False

    def may_read(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the stream may deliver a key range, and log the end if not."""
        if not self.has_user():
            return False
        try:
            self._auth.check(self._caller, READ, key, range_end)
        except EtcdError:
            self._log_end()
            return False
        return True

    def _renew(self) -> bool:
        """Bring the caller up to the current auth revision, and return whether that was possible."""
        if self._caller.revision == self._auth.revision:
            return True
        caller = self._caller if self._has_same_credentials() else self._identify_again()
        self.record_admission(caller)
        return caller is not None

    def _has_same_credentials(self) -> bool:
        auth, name = self._auth, self._caller.name
        if auth.renew(self._caller).revision == auth.revision:
            return True
        if auth.has_seen_newer_password(self._caller):
            return False
        # After a snapshot, only the salted hash shows that the password was not set again.
        return bool(self._password_hash) and auth.password_hash(name) == self._password_hash

    def _identify_again(self) -> Caller | None:
        """Return the user that the stream's credentials identify now, if any."""
        try:
            caller = self._auth.renew(self._identity.caller(self._call))
        except EtcdError:
            return None
        is_current = caller.revision >= self._auth.revision
        return caller if is_current and self._auth.password_hash(caller.name) is not None else None

    def _log_end(self) -> None:
        if self._log_limiter.should_log(self._caller.name, str(self._auth.revision)):
            self._log.warn(
                "ended a stream of user {user!r}, whose access has changed; if it came through etcd's "
                "grpc-proxy, restart the proxy, or all watches behind it stay silent",
                user=self._caller.name,
            )
