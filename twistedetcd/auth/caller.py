"""The identity of a request, and the limit on the names that it may use."""

from typing import NamedTuple

from twistedetcd.errors import NameTooLongError

NAME_BYTES_MAX = 500
"""Maximum length of a user or role name: the key length that `twistedetcd.interfaces.IBackend` guarantees."""


class Caller(NamedTuple):
    """
    The authenticated identity of a request.

    Attributes:
        name: The user name; empty for an anonymous request.
        revision: The auth revision at which the user was authenticated; 0 for an anonymous request.
    """

    name: str
    revision: int


def check_name_length(name: str) -> None:
    """Raise `NameTooLongError` if a user or role name exceeds `NAME_BYTES_MAX`."""
    if len(name.encode()) > NAME_BYTES_MAX:
        raise NameTooLongError
