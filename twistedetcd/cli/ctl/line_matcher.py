"""Compares two texts by line, in time that is linear in their size."""

from collections.abc import Iterable, Sequence
from difflib import Match, SequenceMatcher
from itertools import accumulate, takewhile

STEPS_PER_LINE = 200
"""Enough to compare texts of 1,000 lines in which every other line has changed."""
STEPS_MIN = 600_000
"""Enough for a text of under 200 lines, in which difflib also searches for frequent lines, such as blanks."""
STEPS_MAX = 2_000_000
"""The limit for one value, which is under a second of CPU time."""


class BoundedLineMatcher(SequenceMatcher[str]):
    """
    A matcher with a budget, because difflib takes quadratic time, or cubic at worst.

    Where a search does not fit the budget, only the common beginning and end of its region match.  The result
    still turns one text into the other, but may remove a line and add it again.

    Attributes:
        is_shortened: Whether a region was left without a search.
    """

    b2j: dict[str, list[int]]
    """The positions of each line in the new text, which difflib computes."""

    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__(None, old, new)
        self._old, self._new = old, new
        self._steps_left = min(max(STEPS_MIN, STEPS_PER_LINE * (len(old) + len(new))), STEPS_MAX)
        # A search visits each old line of its region, and at most all positions of that line in the new text.
        self._steps_before_line = [0, *accumulate(1 + len(self.b2j.get(line, ())) for line in old)]
        self.is_shortened = False

    def find_longest_match(
        self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None
    ) -> Match:
        """Return the longest block that two regions share, or a cheaper one if the budget is spent."""
        ahi, bhi = len(self._old) if ahi is None else ahi, len(self._new) if bhi is None else bhi
        steps = self._steps_before_line[ahi] - self._steps_before_line[alo]
        if steps <= self._steps_left:
            self._steps_left -= steps
            return super().find_longest_match(alo, ahi, blo, bhi)
        old, new = self._old[alo:ahi], self._new[blo:bhi]
        if size := common_prefix_length(old, new):
            return Match(alo, blo, size)
        if size := common_prefix_length(reversed(old), reversed(new)):
            return Match(ahi - size, bhi - size, size)
        self.is_shortened |= not set(old).isdisjoint(new)
        return Match(alo, blo, 0)


def common_prefix_length(one: Iterable[object], other: Iterable[object]) -> int:
    """Return how many lines or characters are equal before the first difference."""
    return sum(takewhile(bool, (a == b for a, b in zip(one, other, strict=False))))
