"""The in-memory table of simple auth tokens (``--auth-token simple``)."""

from collections.abc import Mapping


class TokenSessions:
    """
    Maps tokens to users.

    Tokens are created, and invalidated on a password change, by applying Raft entries, so all members know
    them.  Each member expires idle tokens by its own clock.
    """

    def __init__(self) -> None:
        self._user_by_token: dict[str, str] = {}
        self._newly_issued_tokens: list[str] = []
        self.user_by_token: Mapping[str, str] = self._user_by_token

    def begin(self, token: str, name: str) -> None:
        """Register a token for a user."""
        self._user_by_token[token] = name
        self._newly_issued_tokens.append(token)

    def take_new_tokens(self) -> list[str]:
        """Return the tokens registered since the last call, including any already invalidated."""
        new, self._newly_issued_tokens = self._newly_issued_tokens, []
        return new

    def invalidate(self, token: str) -> None:
        """Invalidate a token, if it exists."""
        self._user_by_token.pop(token, None)

    def invalidate_user_tokens(self, name: str) -> None:
        for token in [token for token, user in self._user_by_token.items() if user == name]:
            del self._user_by_token[token]

    def clear(self) -> None:
        """Invalidate all tokens."""
        self._user_by_token.clear()
