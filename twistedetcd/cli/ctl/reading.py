"""The tokenizer for input lines of ``txn`` and ``watch -i``."""

from __future__ import annotations

import os
import re

from twistedetcd.cli.errors import INVALID_INPUT, CommandError

QUOTED = (
    r'"(?:[^"\\]|\\(?:[abfnrtv\\"]|[0-3][0-7]{2}|x[0-9a-fA-F]{2}'
    r'|(?:(?:u|U0000)(?![dD][89a-fA-F])|U000[1-9a-fA-F]|U0010)[0-9a-fA-F]{4}))*"|`[^`]*`'
)
"""A regular expression that matches a Go string literal: no surrogates, nothing above U+10FFFF."""
_WORD = re.compile(r"""("(?:[^"\\]|\\.)*")|'([^']*)'|([^'"\s]\S*[^'"\s]?)""", re.ASCII)
_ESCAPE = re.compile(rb"\\([abfnrtv\\\"]|[0-7]{3}|x..|u.{4}|U.{8})", re.DOTALL)
_LETTERS = {
    b"a": b"\a",
    b"b": b"\b",
    b"f": b"\f",
    b"n": b"\n",
    b"r": b"\r",
    b"t": b"\t",
    b"v": b"\v",
    b"\\": b"\\",
    b'"': b'"',
}


def unquoted(text: str) -> bytes:
    """Decode a Go string literal that matches `QUOTED`."""
    inside = os.fsencode(text[1:-1])
    return inside if text[0] == "`" else _ESCAPE.sub(_unescaped, inside)


def _unescaped(found: re.Match[bytes]) -> bytes:
    sign = found[1]
    if sign in _LETTERS:
        return _LETTERS[sign]
    if sign[:1] in b"uU":
        return chr(int(sign[1:], 16)).encode()
    return bytes([int(sign[1:], 16) if sign[:1] == b"x" else int(sign, 8)])


def split(line: str) -> list[str]:
    """
    Split a line into arguments, honouring single and double quotes.

    Raises:
        CommandError: A double-quoted argument contains an invalid escape sequence.
    """
    words = []
    for found in _WORD.finditer(line):
        double, single, plain = found.groups()
        if double is not None:
            if not re.fullmatch(QUOTED, double):
                raise CommandError("invalid syntax", INVALID_INPUT)
            words.append(os.fsdecode(unquoted(double)))
        else:
            words.append(plain if single is None else single)
    return words
