"""Reads the operator's consent to the cutover of a live import."""

import os
from select import select
from typing import TextIO

from twistedetcd.cli.errors import CommandError

_BYTES_PER_POLL_MAX = 1024
"""Keeps an endless input without lines from stalling the import."""


class CutoverConfirmation:
    """
    Waits for a line of input, without blocking.

    Args:
        stdin: The input, or `None` if the process was started without one.
        is_confirmed: Whether ``--yes`` was given.  The input is then never read.
    """

    def __init__(self, stdin: TextIO | None, is_confirmed: bool) -> None:
        self._stdin = stdin
        self._is_confirmed = is_confirmed

    def poll(self) -> bool:
        """
        Return whether the cutover has been confirmed, now or earlier.

        Raises:
            CommandError: No line can arrive any more.
        """
        for _ in range(_BYTES_PER_POLL_MAX):
            if self._is_confirmed or (byte := self._read_byte()) is None:
                break
            self._is_confirmed = byte == b"\n"
        return self._is_confirmed

    def _read_byte(self) -> bytes | None:
        """Return the next byte, if it has arrived.  A larger read would take the input of later commands."""
        if self._stdin is None:
            raise _no_input_error("is closed")
        try:
            if not select([self._stdin], [], [], 0)[0] or _is_background_job(self._stdin):
                return None
            byte = os.read(self._stdin.fileno(), 1)
        except OSError as error:  # ``nohup`` replaces a terminal with a file that is open only for writing.
            raise _no_input_error(f"cannot be read ({error.strerror or error})") from error
        if not byte:
            raise _no_input_error("has ended")
        return byte


def _is_background_job(stdin: TextIO) -> bool:
    """Return whether another job has the terminal.  A read would then suspend the import with SIGTTIN."""
    try:
        return os.tcgetpgrp(stdin.fileno()) != os.getpgrp()
    except OSError:  # The input is not the controlling terminal, so job control does not apply.
        return False


def _no_input_error(problem: str) -> CommandError:
    return CommandError(
        f"cannot wait for Enter, because standard input {problem}; the source etcd is unchanged.  "
        "Run the import in a terminal, or pass --yes to block the source's writes without confirmation"
    )
