"""Identification of callers by auth token or client certificate."""

from __future__ import annotations

from typing import Protocol

from twisted.internet.defer import Deferred

from twistedetcd.auth.store import ANONYMOUS, AuthStore, Caller
from twistedetcd.errors import InvalidAuthTokenError
from twistedetcd.protocols.grpc.calls import ServerCall


class Tokens(Protocol):
    """A token provider; see `twistedetcd.api.security.tokens`."""

    def caller(self, token: str) -> Caller | None:
        """Return a token's user, or ``None`` if it is invalid or expired."""

    def log_in(self, name: str, call: ServerCall | None = None) -> Deferred[bytes]:
        """Issue a token to an authenticated user; fire with the ``AuthenticateResponse``."""

    def stop(self) -> None:
        """Cancel timers at shutdown."""


class Identity:
    """Identifies callers by token or, failing that and with ``certificates``, by certificate common name."""

    def __init__(self, auth: AuthStore, tokens: Tokens, certificates: bool = False) -> None:
        self._auth_store = auth
        self.tokens = tokens
        self._uses_client_cert_auth = certificates

    def caller(self, call: ServerCall) -> Caller:
        """Return the caller, or `ANONYMOUS` if anonymous. Raise `InvalidAuthTokenError` for a bad token."""
        metadata = call.request.terms
        if metadata is not None and metadata.user is not None:
            return Caller(metadata.user, self._auth_store.revision)
        if metadata is not None and metadata.token is not None:
            caller = self.tokens.caller(metadata.token)  # This also restarts a simple token's TTL.
            if metadata.admitted is not None:
                renewed = self._auth_store.renew(metadata.admitted)
                if renewed.revision == self._auth_store.revision:
                    return renewed
            if caller is None:
                raise InvalidAuthTokenError
            return caller
        # A gateway presents its own certificate, not its client's.
        if self._uses_client_cert_auth and not (metadata is not None and metadata.is_from_gateway):
            name = call.connection.common_name
            if name is not None:
                return Caller(name, self._auth_store.revision)
        return ANONYMOUS
