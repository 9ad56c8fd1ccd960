"""Apply user, role and authentication requests to the auth store."""

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Any

import bcrypt

from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import AuthStore
from twistedetcd.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    NoPasswordUserError,
    PermissionNotGivenError,
    UserNotFoundError,
)

_is_base64 = re.compile(r"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?").fullmatch
_INVALID_PASSWORD_HASH = "!"
_PASSWORD_BYTES_MAX = 72  # bcrypt's limit


def password_hash_like_etcd(password: str, hashed: str, entry: bytes = b"") -> str:
    """
    Return the base64 password hash that Go etcd derives from ``password`` and ``hashedPassword``.

    Go's base64 decoder skips line breaks, and is stricter than Python's about padding. etcd 3.4 logged plain
    passwords; their salt is derived from ``entry``, so that all members compute the same hash.
    """
    if password and not hashed:
        if len(password.encode()) > _PASSWORD_BYTES_MAX:
            return _INVALID_PASSWORD_HASH
        salt = b"$2a$10$" + b64encode(sha256(entry).digest(), b"./")[:21] + b"."
        return b64encode(bcrypt.hashpw(password.encode(), salt)).decode()
    hashed = hashed.replace("\r", "").replace("\n", "")
    return hashed if _is_base64(hashed) else _INVALID_PASSWORD_HASH


def _add_user(auth: AuthStore, request: Any) -> None:
    no_password = request.options.no_password
    auth.add_user(request.name, b"" if no_password else _decode_password_hash(request), no_password)


def _change_password(auth: AuthStore, request: Any) -> None:
    no_password = auth.user(request.name).options.no_password
    auth.change_password(request.name, b"" if no_password else _decode_password_hash(request))


def _grant_permission(auth: AuthStore, request: Any) -> None:
    if not request.HasField("perm"):
        raise PermissionNotGivenError
    auth.grant_permission(request.name, request.perm)


def _decode_password_hash(request: Any) -> bytes:
    """Decode the password hash that the proposing member added to the request."""
    try:
        return b64decode(request.hashedPassword, validate=True)
    except ValueError:  # not base64, or not even ASCII
        raise NoPasswordUserError from None  # the same error as etcd


AUTH_HANDLERS_BY_KIND: Mapping[str, Callable[[AuthStore, Any], None]] = {
    kinds.AUTH_ENABLE: lambda auth, request: auth.enable(),
    kinds.AUTH_DISABLE: lambda auth, request: auth.disable(),
    kinds.AUTH_USER_ADD: _add_user,
    kinds.AUTH_USER_DELETE: lambda auth, request: auth.delete_user(request.name),
    kinds.AUTH_USER_CHANGE_PASSWORD: _change_password,
    kinds.AUTH_USER_GRANT_ROLE: lambda auth, request: auth.grant_role(request.user, request.role),
    kinds.AUTH_USER_REVOKE_ROLE: lambda auth, request: auth.revoke_role(request.name, request.role),
    kinds.AUTH_ROLE_ADD: lambda auth, request: auth.add_role(request.name),
    kinds.AUTH_ROLE_DELETE: lambda auth, request: auth.delete_role(request.role),
    kinds.AUTH_ROLE_GRANT_PERMISSION: _grant_permission,
    kinds.AUTH_ROLE_REVOKE_PERMISSION: lambda auth, request: auth.revoke_permission(
        request.role, request.key, request.range_end
    ),
}
"""Handlers for auth changes, by request kind. On rejection they raise `EtcdError` and change nothing."""


def log_in(auth: AuthStore, request: Any, index: int) -> str:
    """
    Create an auth session. The proposing member has already verified the password.

    Args:
        auth: The users.
        request: An ``InternalAuthenticateRequest``.
        index: The Raft index of the entry.

    Returns:
        The session token. It includes the index, so that a lagging member can detect that it is behind.

    Raises:
        AuthNotEnabledError: Authentication was switched off meanwhile.
        AuthFailedError: The user was deleted meanwhile.
    """
    if not auth.enabled:
        raise AuthNotEnabledError
    try:
        user = auth.user(request.name)
    except UserNotFoundError:
        raise AuthFailedError from None
    if user.options.no_password:
        raise AuthFailedError
    if not request.simple_token:
        return ""  # etcd also logs the logins that yield a JWT
    token = f"{request.simple_token}.{index}"
    auth.sessions.begin(token, request.name)
    return token
