"""A terminal progress bar for long-running commands."""

import sys
from collections.abc import Callable

type ProgressCallback = Callable[[float], None]
"""A callback that receives the completed fraction, from 0 to 1.  Report 1 only once, at the end."""
UNFINISHED_FRACTION_MAX = 0.99
"""The highest fraction to report while work is still in progress."""
_BAR_WIDTH = 40


def make_progress_bar() -> ProgressCallback:
    """Return a callback that draws a progress bar on stderr, or does nothing if that is not a terminal."""
    return _draw_progress_bar if sys.stderr.isatty() else _ignore_progress


def _draw_progress_bar(fraction: float) -> None:
    """Redraw the progress bar in place."""
    bar = "#" * round(fraction * _BAR_WIDTH)
    print(
        f"\r[{bar:{_BAR_WIDTH}}] {fraction:4.0%}",
        end="\n" if fraction >= 1 else "",
        file=sys.stderr,
        flush=True,
    )


def _ignore_progress(fraction: float) -> None:
    """Discard a progress report."""
