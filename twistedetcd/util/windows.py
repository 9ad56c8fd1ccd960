"""The error on Windows, which lacks the file locks and resource limits that a member and its tools need."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

UNSUPPORTED_MESSAGE = "twistedetcd does not support Windows; run it under WSL 2 or in a Linux container"
_UNIX_MODULES = ("fcntl", "grp", "pwd", "resource")


def reject_windows(error_type: Callable[[str], BaseException]) -> None:
    """Raise ``error_type`` on Windows.  Call this before importing the server, which would fail there."""
    if sys.platform == "win32":
        raise error_type(UNSUPPORTED_MESSAGE)


@contextmanager
def explaining_missing_unix_modules(error_type: Callable[[str], BaseException]) -> Iterator[None]:
    """Like `reject_windows`, but only once the block needs Unix.  Many commands never do."""
    try:
        yield
    except ModuleNotFoundError as error:
        if error.name in _UNIX_MODULES:
            reject_windows(error_type)
        raise
