"""The tokenizer for input lines of ``txn`` and ``watch -i``."""

import os
import re

from twistedetcd.cli.errors import EXIT_INVALID_INPUT, CommandError

QUOTED_STRING_PATTERN = (
    r'"(?:[^"\\]|\\(?:[abfnrtv\\"]|[0-3][0-7]{2}|x[0-9a-fA-F]{2}'
    r'|(?:(?:u|U0000)(?![dD][89a-fA-F])|U000[1-9a-fA-F]|U0010)[0-9a-fA-F]{4}))*"|`[^`]*`'
)
"""A regular expression that matches a Go string literal: no surrogates, nothing above U+10FFFF."""
_ARGUMENT_TOKEN_PATTERN = re.compile(r"""("(?:[^"\\]|\\.)*")|'([^']*)'|([^'"\s]\S*[^'"\s]?)""", re.ASCII)
_GO_ESCAPE_PATTERN = re.compile(rb"\\([abfnrtv\\\"]|[0-7]{3}|x..|u.{4}|U.{8})", re.DOTALL)


def decode_go_string(text: str) -> bytes:
    """Decode a Go string literal that matches `QUOTED_STRING_PATTERN`."""
    inside = os.fsencode(text[1:-1])
    return inside if text[0] == "`" else _GO_ESCAPE_PATTERN.sub(_decode_go_escape, inside)


def _decode_go_escape(match: re.Match[bytes]) -> bytes:
    character = match[0].decode("unicode_escape")  # Python has all of Go's escapes.
    is_code_point = match[1].startswith((b"u", b"U"))  # The other escapes stand for one byte.
    return character.encode("utf-8" if is_code_point else "latin-1")


def trim_space(line: str) -> str:
    """
    Remove the white space around a line that is read as UTF-8, whatever the locale.

    In a Latin-1 locale, ``str.strip`` would take the last byte of a UTF-8 ``à`` for a no-break space.
    """
    as_utf8 = os.fsencode(line).decode("utf-8", "surrogateescape")
    return os.fsdecode(as_utf8.strip().encode("utf-8", "surrogateescape"))


def split_quoted_arguments(line: str) -> list[str]:
    """
    Split a line into arguments, honouring single and double quotes.

    Raises:
        CommandError: A double-quoted argument contains an invalid escape sequence.
    """
    words = []
    for match in _ARGUMENT_TOKEN_PATTERN.finditer(line):
        double, single, plain = match.groups()
        if double is not None:
            if not re.fullmatch(QUOTED_STRING_PATTERN, double):
                raise CommandError("invalid syntax", EXIT_INVALID_INPUT)
            words.append(os.fsdecode(decode_go_string(double)))
        else:
            words.append(plain if single is None else single)
    return words
