"""
Parses a large JSON document in slices.

The standard parser cannot pause, so it is given one window of the text at a time.  It parses every scalar,
and every object or array that ends within the window.  Only the few others are taken apart here.
"""

import re
from json import JSONDecodeError, JSONDecoder
from typing import Any

from twistedetcd.util.work import SliceBudget, Work

_NON_WHITESPACE_PATTERN = re.compile(r"[^ \t\r\n]")


class SlicedJSONParser:
    """Parses the first value in ``text`` as ``decoder`` would, which must have an ``object_pairs_hook``."""

    def __init__(self, decoder: JSONDecoder, text: str, window_size: int) -> None:
        self._decoder = decoder
        self._text = text
        self._window_size = window_size
        self._window = text[:window_size]
        self._window_offset = 0
        self._offset = 0
        self._pace = SliceBudget()

    def parse_value(self) -> Work[Any]:
        """Parse the next value; raise the errors of `json.JSONDecoder.raw_decode`."""
        first = self._peek()
        if self._offset >= self._window_offset + len(self._window):
            yield
            self._move_window(self._window_size)
        if first not in ("{", "["):
            return self._parse_scalar()
        try:
            value, end = self._decoder.raw_decode(self._window, self._offset - self._window_offset)
        except JSONDecodeError:
            # The value is cut off, or has an error that parsing its members will find.  Its first member may
            # be cut off too, and so on: halving the window keeps each level from parsing all of it again.
            self._move_window((self._window_offset + len(self._window) - self._offset) // 2)
        else:
            self._offset = self._window_offset + end
            return value
        return (yield from self._parse_members(is_object=first == "{"))

    def _parse_members(self, is_object: bool) -> Work[Any]:
        members: list[Any] = []
        self._offset += 1
        while self._peek() != ("}" if is_object else "]"):
            # One window can hold tens of thousands of members.
            if self._pace.exhausted():
                yield
            self._pace.spend(1)
            if members:
                self._skip_delimiter(",")
            if is_object:
                name = self._parse_name()
                members.append((name, (yield from self.parse_value())))
            else:
                members.append((yield from self.parse_value()))
        self._offset += 1
        return self._decoder.object_pairs_hook(members) if is_object else members

    def _parse_name(self) -> Any:
        if self._peek() != '"':
            raise JSONDecodeError(
                "Expecting property name enclosed in double quotes", self._text, self._offset
            )
        name = self._parse_scalar()
        self._skip_delimiter(":")
        return name

    def _parse_scalar(self) -> Any:
        # This reads the whole text, because a number that the window cuts off would still look valid.
        value, self._offset = self._decoder.raw_decode(self._text, self._offset)
        return value

    def _skip_delimiter(self, delimiter: str) -> None:
        if self._peek() != delimiter:
            raise JSONDecodeError(f"Expecting '{delimiter}' delimiter", self._text, self._offset)
        self._offset += 1

    def _peek(self) -> str:
        """Skip whitespace, and return the next character, or an empty string at the end."""
        found = _NON_WHITESPACE_PATTERN.search(self._text, self._offset)
        self._offset = found.start() if found else len(self._text)
        return found[0] if found else ""

    def _move_window(self, size: int) -> None:
        self._window_offset = self._offset
        self._window = self._text[self._offset : self._offset + size]
