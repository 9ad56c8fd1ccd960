"""The exit statuses of ``etcdctl`` and ``etcdutl``, and the exception that carries one."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

EXIT_ERROR = 1
EXIT_BAD_CONNECTION = 2
EXIT_INVALID_INPUT = 3
EXIT_UNSUPPORTED_OPTION = 4
"""Exit status for a flag value that is unsupported or conflicts with another flag."""
EXIT_INTERRUPTED = 5
EXIT_BAD_ARGUMENTS = 128
NOT_UTF8_MESSAGE = "a name, password or URL is not valid UTF-8; only keys and values may hold other bytes"
"""It does not quote the text, which may be a password."""


class CommandError(Exception):
    """
    A command failure that ends the program.

    Args:
        message: The text printed after ``Error:``.  If empty, nothing is printed.
        status: The exit status of the program.
    """

    def __init__(self, message: str, status: int = EXIT_ERROR) -> None:
        super().__init__(message)
        self.status = status


def bad_arguments_error(message: str) -> CommandError:
    """Return a `CommandError` with the exit status for invalid arguments."""
    return CommandError(message, EXIT_BAD_ARGUMENTS)


def is_encoding_error(error: ValueError) -> bool:
    """Return whether text was not UTF-8.  Protobuf in pure Python wraps the codec's error in its own."""
    codec_errors = (UnicodeEncodeError, UnicodeDecodeError)
    return isinstance(error, codec_errors) or isinstance(error.__context__, codec_errors)


@contextmanager
def exit_on_broken_pipe() -> Iterator[None]:
    """Die from SIGPIPE like other Unix programs if the reader closes the output, as ``| head`` does."""
    try:
        yield
    except BrokenPipeError:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        os.kill(os.getpid(), signal.SIGPIPE)
        raise
