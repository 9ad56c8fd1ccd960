"""Priorities for the lines that go to systemd's journal; see systemd.exec(5) and sd-daemon(3)."""

import os
import sys
from typing import Any, Final, NoReturn

_PRIORITY_BY_LEVEL: Final = {"fatal": 2, "error": 3, "warn": 4, "info": 6, "debug": 7}


def is_journal(stream: Any) -> bool:
    """Return whether a stream is the journal's.  A redirected child also inherits ``JOURNAL_STREAM``."""
    try:
        status = os.fstat(stream.fileno())
    except AttributeError, OSError:  # a file that rotates, or a stream in memory
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def with_priority(text: str, level: str) -> str:
    """Prefix each line of a text that ends in a newline, because the journal makes a record of each."""
    return "".join(f"<{_PRIORITY_BY_LEVEL[level]}>{line}\n" for line in text.split("\n")[:-1])


def print_fatal_error(message: str) -> None:
    """Write to stderr why the program exits before its log is open."""
    sys.stderr.write(with_priority(f"{message}\n", "fatal") if is_journal(sys.stderr) else f"{message}\n")


def exit_with_error(message: str, status: int = 1) -> NoReturn:
    """End the program with `print_fatal_error` and an exit status."""
    print_fatal_error(message)
    raise SystemExit(status) from None
