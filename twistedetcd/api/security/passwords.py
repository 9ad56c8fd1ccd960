"""
Passwords and their bcrypt hashes.

A hash takes some 70 ms of a core, on purpose, so it is made outside the reactor's thread, and only so many
wait for one that a flood of them takes no memory and no other client's time.
"""

from __future__ import annotations

import secrets
import string
from collections.abc import Callable
from typing import Any

import bcrypt
from twisted.internet.defer import Deferred, fail

from twistedetcd.errors import PasswordTooLongError, TimeoutError, TooManyRequestsError
from twistedetcd.interfaces import RunInThread
from twistedetcd.protocols.grpc import Call

WAITING_MAX = 1000
COST = 10
PASSWORD_BYTES_MAX = 72  # bcrypt's
_SALT_LETTERS = "./" + string.ascii_uppercase + string.ascii_lowercase + string.digits  # six bits each
_SALT_ENDS = ".Oeu"  # of the last of 128 bits there are two left


class Passwords:
    """
    Hashes and checks passwords.

    Args:
        run: Runs one at a time, or a few, where they hold up nobody.
        cost: bcrypt's, the logarithm of how often it goes over a password.
        draw: Returns a number below the one that it is given, for the salts; called where ``run`` runs.
    """

    def __init__(
        self, run: RunInThread, cost: int = COST, draw: Callable[[int], int] = secrets.randbelow
    ) -> None:
        self._run = run
        self._cost = cost
        self._draw = draw
        self._waiting = 0

    def hash(self, password: str, call: Call) -> Deferred[bytes]:
        """
        Hash a password that came with a call.

        Raises:
            PasswordTooLongError: It has more than `PASSWORD_BYTES_MAX`.
            TooManyRequestsError: `WAITING_MAX` others wait already.
            TimeoutError: The call was over before its turn came.
        """
        return self._begin(lambda: self._hash(password.encode()), call)

    def matches(self, password: str, hashed: bytes, call: Call) -> Deferred[bool]:
        """
        Whether a password has a hash; without one it takes as long, so that nobody learns who is a user.

        Raises:
            TooManyRequestsError: `WAITING_MAX` others wait already.
            TimeoutError: The call was over before its turn came.
        """
        return self._begin(lambda: self._matches(password.encode()[:PASSWORD_BYTES_MAX], hashed), call)

    def _begin(self, work: Callable[[], Any], call: Call) -> Deferred[Any]:
        if self._waiting >= WAITING_MAX:
            return fail(TooManyRequestsError())
        self._waiting += 1

        def in_time() -> Any:
            if call.done:  # its client has gone, or given up
                raise TimeoutError
            return work()

        return self._run(in_time).addBoth(self._ended)

    def _ended(self, result: Any) -> Any:
        self._waiting -= 1
        return result

    def _hash(self, password: bytes) -> bytes:
        letters = [_SALT_LETTERS[self._draw(len(_SALT_LETTERS))] for _ in range(21)]
        letters.append(_SALT_ENDS[self._draw(len(_SALT_ENDS))])
        # The beginning is that of etcd's own hashes: each reads the other's.
        return bcrypt.hashpw(password, f"$2a${self._cost:02}${''.join(letters)}".encode())

    def _matches(self, password: bytes, hashed: bytes) -> bool:
        try:
            return bcrypt.checkpw(password, hashed)
        except ValueError:  # not a hash
            self._hash(password)
            return False


def check_length(password: str) -> None:
    """
    Check that bcrypt sees all of a password.

    Raises:
        PasswordTooLongError: It does not.
    """
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        raise PasswordTooLongError
