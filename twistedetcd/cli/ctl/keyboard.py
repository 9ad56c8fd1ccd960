"""Standard input, and password prompts."""

import os
import sys

from twistedetcd.cli.ctl.display import Output
from twistedetcd.cli.errors import bad_arguments_error


def read_line() -> str:
    """
    Return the next line of stdin with its newline, or an empty string at EOF.

    The line is decoded like a command-line argument, so `os.fsencode` restores its bytes in every locale.
    """
    return "" if sys.stdin is None else os.fsdecode(sys.stdin.buffer.readline())


def read_all() -> bytes:
    """Return the rest of stdin."""
    return b"" if sys.stdin is None else sys.stdin.buffer.read()


def ask_password(prompt: str, output: Output) -> str:
    """Prompt for a password: without echo on a terminal, otherwise by reading a line from stdin."""
    if sys.stdin is not None and sys.stdin.isatty():
        from getpass import getpass

        return getpass(prompt)
    output.write(prompt)
    password = read_line().rstrip("\r\n")
    output.write("\n")
    return password


def resolve_user_and_password(user: str, password: str, prompt: str, output: Output) -> tuple[str, str]:
    """Return the credentials, taking a missing password from ``NAME:PASSWORD`` or else from a prompt."""
    if not user or password:
        return user, password
    name, colon, password = user.partition(":")
    return name, password if colon else ask_password(prompt, output)


def ask_new_password(name: str, output: Output) -> str:
    """
    Prompt for a user's new password and its confirmation.

    Raises:
        CommandError: The password is empty, or the two entries differ.
    """
    password = ask_password(f"Password of {name}: ", output)
    if not password:
        raise bad_arguments_error("empty password")
    if password != ask_password(f"Type password of {name} again for confirmation: ", output):
        raise bad_arguments_error("given passwords are different")
    return password


def read_word_from_stdin() -> str:
    """Read a line from stdin and return its first word."""
    return next(iter(read_line().split()), "")
