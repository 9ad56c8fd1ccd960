"""Formatting of tables, columns and byte sizes, matching etcd's tools."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import zip_longest
from math import floor, log
from operator import itemgetter

_SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
_TAB_WIDTH = 8
_CELL_WIDTH_MAX = 30
_ALIGNED_LENGTH_MAX = 1000
"""
The longest text that gets etcd's layout, whose cost is quadratic.  A cell of ``history`` is a whole value.

The lines of a longer cell are not balanced.  A longer word overflows its column and widens no other line.
"""
_FILLED_LINE_PATTERN = re.compile(rf"(.{{0,{_CELL_WIDTH_MAX}}}|[^ ]+) ", re.DOTALL)
"""As many words as fit on a line, or else one word, and the space that follows."""


def format_table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a bordered table with centred upper-case headers and right-aligned cells."""
    titles = [header.replace("_", " ").upper() for header in headers]
    all_rows = list(rows)
    lines = [line for row in all_rows for line in zip_longest(*map(_wrap_cell, row), fillvalue="")]
    widths = [
        max(
            *(len(text) for text in column if len(text) <= _ALIGNED_LENGTH_MAX),
            *(min(len(row[index]), _CELL_WIDTH_MAX) for row in all_rows),
            0,
        )
        for index, column in enumerate(zip(titles, *lines, strict=True))
    ]
    rule = "+".join(["", *("-" * (width + 2) for width in widths), ""])
    title = [
        f"{' ' * ((width - len(text)) // 2)}{text}".ljust(width)
        for text, width in zip(titles, widths, strict=True)
    ]
    cells = [[cell.rjust(width) for cell, width in zip(line, widths, strict=True)] for line in lines]
    return "\n".join([rule, _format_row(title), rule, *map(_format_row, cells), rule])


def _format_row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _wrap_cell(cell: str) -> list[str]:
    """Word-wrap a long cell, minimizing the sum of squares of each line's unused width."""
    if len(cell) > _ALIGNED_LENGTH_MAX:
        return _FILLED_LINE_PATTERN.findall(cell + " ")
    words = cell.split(" ")
    width_max = max(_CELL_WIDTH_MAX, *map(len, words)) if len(cell) > _CELL_WIDTH_MAX else len(cell)
    best: list[tuple[int, list[str]]] = [(0, [])]  # best[n]: the cost and lines for the last n words
    for start in reversed(range(len(words))):
        rest = " ".join(words[start:])
        if len(rest) <= width_max:
            best.append((0, [rest]))
            continue
        candidates = []
        for stop in range(start + 1, len(words)):
            line = " ".join(words[start:stop])
            if len(line) > width_max:
                break
            cost, lines = best[len(words) - stop]
            candidates.append((cost + (width_max - len(line)) ** 2, [line, *lines]))
        best.append(min(candidates, key=itemgetter(0)))
    return best[-1][1]


def align_columns(text: str) -> str:
    """Insert tabs to align the second column of consecutive tab-separated lines."""
    return "\n".join(_align_tab_separated_lines(text.split("\n")))


def _align_tab_separated_lines(lines: Sequence[str]) -> Iterator[str]:
    index = 0
    while index < len(lines):
        end = index
        while end < len(lines) and "\t" in lines[end]:
            end += 1
        pairs = [line.split("\t", 1) for line in lines[index:end]]
        stop = max((len(first) // _TAB_WIDTH for first, _ in pairs), default=0) + 1
        for first, second in pairs:
            yield first + "\t" * (stop - len(first) // _TAB_WIDTH) + second
        if end == index:
            yield lines[index]
            end += 1
        index = end


def format_size(size: int) -> str:
    """Format a byte count in SI units, such as ``2.1 GB`` or ``25 kB``."""
    if size < 10:
        return f"{size} B"
    power = floor(log(size, 1000) + 1e-9)
    value = floor(size / 1000**power * 10 + 0.5) / 10
    return f"{value:.1f} {_SIZE_UNITS[power]}" if value < 10 else f"{value:.0f} {_SIZE_UNITS[power]}"
