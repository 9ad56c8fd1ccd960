"""
Password hashing with bcrypt.

A hash takes about 70 ms of CPU time, so it runs outside the reactor thread, behind a bounded queue.

While logins arrive faster than they can be checked, the queue grows until each login reaches its front just
before its deadline. Checking those would use all the CPU time and let no client in, so they are refused,
with ``too many requests`` and the status ``UNAVAILABLE``. A login that can still succeed is checked instead.
"""

import secrets
import string
from collections.abc import Callable
from math import inf
from typing import Any

import bcrypt
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from twistedetcd.config.root_password import PASSWORD_BYTES_MAX
from twistedetcd.errors import Code, PasswordTooLongError, TimeoutError, TooManyRequestsError
from twistedetcd.interfaces import RunInThread
from twistedetcd.protocols.grpc.calls import ServerCall

QUEUED_HASHES_MAX = 1000
HASHES_PER_LOGIN = 2
"""The time that a login needs: one hash, and as much again to issue its token and deliver the response."""
BCRYPT_COST = 10
_SALT_ALPHABET = "./" + string.ascii_uppercase + string.ascii_lowercase + string.digits  # six bits each
_SALT_LAST_CHAR_ALPHABET = ".Oeu"  # the last character encodes only two of the 128 bits


def is_too_late(waited_seconds: float, remaining_seconds: float, hash_seconds: float) -> bool:
    """
    Return whether a login at the front of the queue would probably miss its deadline.

    A login that has half of its time left is always checked, because the queue is not what makes it late.
    That check also measures ``hash_seconds`` again, so one slow hash causes no lasting refusals.
    """
    return remaining_seconds < min(HASHES_PER_LOGIN * hash_seconds, waited_seconds)


class _TooLateError(Exception):
    """Carries a refusal from the thread pool to the reactor thread, which counts and logs it."""


class Passwords:
    """
    Hashes and checks passwords.

    Args:
        run: Runs a function in a small thread pool.
        cost: The bcrypt cost factor.
        randrange: Returns a random integer below its argument, for salts; called in that pool.
        build_overload_error: Returns the error for a password that does not fit in the queue, or has waited
            too long.
        now: The clock of the calls' deadlines; also called in that pool.
    """

    def __init__(
        self,
        run: RunInThread,
        cost: int = BCRYPT_COST,
        randrange: Callable[[int], int] = secrets.randbelow,
        build_overload_error: Callable[[], TooManyRequestsError] = TooManyRequestsError,
        now: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._now = now
        self._last_check_seconds = 0.0
        """Shared by the pool's threads without a lock, because any recent measurement will do."""
        self._run_in_thread = run
        self._bcrypt_cost = cost
        self._randrange = randrange
        self._build_overload_error = build_overload_error
        self._queued_job_count = 0

    def hash(self, password: str, call: ServerCall | None) -> Deferred[bytes]:
        """
        Hash a password with bcrypt, in the thread pool; ``call`` is ``None`` if no client supplied it.

        Raises:
            PasswordTooLongError: It has more than `PASSWORD_BYTES_MAX`.
            TooManyRequestsError: `QUEUED_HASHES_MAX` passwords are already queued.
            TimeoutError: The call ended while its password was still queued.
        """
        return self._enqueue_bcrypt_job(lambda: self._compute_bcrypt_hash(password.encode()), call)

    def matches(self, password: str, hashed: bytes, call: ServerCall) -> Deferred[bool]:
        """
        Verify a password. A missing hash takes equally long, to prevent user enumeration.

        Raises:
            TooManyRequestsError: `QUEUED_HASHES_MAX` passwords are already queued, or this one `is_too_late`.
            TimeoutError: The call ended while its password was still queued.
        """
        queued_at = self._now()
        # `ServerCall` does not require the attribute, because programs have calls of their own.
        deadline = getattr(call, "deadline", None) or inf

        def check_unless_late() -> bool:
            began = self._now()
            if is_too_late(began - queued_at, deadline - began, self._last_check_seconds):
                raise _TooLateError
            is_match = self._password_matches_hash(password.encode()[:PASSWORD_BYTES_MAX], hashed)
            self._last_check_seconds = self._now() - began
            return is_match

        return self._enqueue_bcrypt_job(check_unless_late, call).addErrback(self._refuse_if_late)

    def _refuse_if_late(self, failure: Failure) -> Failure:
        failure.trap(_TooLateError)
        error = self._build_overload_error()
        # This refusal replaces a timeout. After UNKNOWN, some clients that survive a timeout would not retry.
        error.code = Code.UNAVAILABLE
        return Failure(error)

    def _enqueue_bcrypt_job(self, work: Callable[[], Any], call: ServerCall | None) -> Deferred[Any]:
        if self._queued_job_count >= QUEUED_HASHES_MAX:
            return fail(self._build_overload_error())
        self._queued_job_count += 1

        def run_unless_cancelled() -> Any:
            if call is not None and call.done:  # disconnected or cancelled
                raise TimeoutError
            return work()

        return self._run_in_thread(run_unless_cancelled).addBoth(self._release_queue_slot)

    def _release_queue_slot(self, result: Any) -> Any:
        self._queued_job_count -= 1
        return result

    def _compute_bcrypt_hash(self, password: bytes) -> bytes:
        letters = [_SALT_ALPHABET[self._randrange(len(_SALT_ALPHABET))] for _ in range(21)]
        letters.append(_SALT_LAST_CHAR_ALPHABET[self._randrange(len(_SALT_LAST_CHAR_ALPHABET))])
        # etcd uses the same $2a$ prefix, so hashes are interchangeable.
        return bcrypt.hashpw(password, f"$2a${self._bcrypt_cost:02}${''.join(letters)}".encode())

    def _password_matches_hash(self, password: bytes, hashed: bytes) -> bool:
        try:
            return bcrypt.checkpw(password, hashed)
        except ValueError:  # not a hash
            self._compute_bcrypt_hash(password)
            return False


def check_password_length(password: str) -> None:
    """Raise `PasswordTooLongError` if bcrypt would truncate the password."""
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise PasswordTooLongError
