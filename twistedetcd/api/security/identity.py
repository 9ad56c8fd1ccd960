"""Who makes a call: by a token, or by the certificate that its client has shown."""

from __future__ import annotations

from typing import Any, Protocol

from twisted.internet.defer import Deferred

from twistedetcd.auth.store import NOBODY, AuthStore, Caller
from twistedetcd.errors import InvalidAuthTokenError


class Tokens(Protocol):
    """A kind of tokens; see `twistedetcd.api.security.tokens`."""

    def caller(self, token: str) -> Caller | None:
        """Who has a token; ``None`` if nobody has, or not any more."""

    def log_in(self, name: str) -> Deferred[bytes]:
        """Give a user, whose password was right, a token; fires with the ``AuthenticateResponse``."""

    def stop(self) -> None:
        """Let go of timers, since the member stops."""


class Identity:
    """
    Tells who makes the calls of one member.

    Args:
        auth: The users.
        tokens: The kind of tokens that they log in for.
        certificates: Whether a client without a token is the user that its certificate names.
    """

    def __init__(self, auth: AuthStore, tokens: Tokens, certificates: bool = False) -> None:
        self._auth = auth
        self.tokens = tokens
        self._caller = tokens.caller
        self._certificates = certificates

    def caller(self, call: Any) -> Caller:
        """
        Who makes a call; `NOBODY` if it does not say.

        Raises:
            InvalidAuthTokenError: Its token is nobody's.
        """
        terms = call.request.terms
        if terms is not None and terms.user is not None:
            return Caller(terms.user, self._auth.revision)
        if terms is not None and terms.token is not None:
            caller = self._caller(terms.token)
            if caller is None:
                raise InvalidAuthTokenError
            return caller
        # A gateway shows its own certificate, whoever asks it.
        if self._certificates and not (terms is not None and terms.by_gateway):
            name = call.connection.common_name
            if name is not None:
                return Caller(name, self._auth.revision)
        return NOBODY
