"""
Ignores Python's warnings in one block of one thread, without affecting an embedding application.

`warnings.catch_warnings` cannot do that.  It replaces the filters of all threads, and restores a saved list
afterwards.  If another thread saves the list meanwhile, that thread later restores the temporary filters, and
the application never sees a warning again.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from threading import RLock


class _MatchesInsideBlock(type):
    """A filter applies to the subclasses of its category, so this metaclass decides when the filter does."""

    is_inside_block = ContextVar("is_inside_block", default=False)

    def __subclasscheck__(cls, subclass: type) -> bool:
        return cls.is_inside_block.get()


class _LocallyIgnoredWarning(Warning, metaclass=_MatchesInsideBlock):
    """The category of every warning inside `ignore_warnings_locally`, and of no warning elsewhere."""


_FILTER = ("ignore", None, _LocallyIgnoredWarning, None, 0)
_filter_lock = RLock()
"""Moving the filter removes it for a moment, so only one thread may rely on it at a time."""


@contextmanager
def ignore_warnings_locally() -> Iterator[None]:
    """Ignore all warnings of the calling thread, even those that the application has turned into errors."""
    with _filter_lock:
        # A thread that searches the filters while they change can miss one, so avoid needless changes.
        if _FILTER not in warnings.filters[:1]:
            warnings.simplefilter("ignore", _LocallyIgnoredWarning)  # adds it, or moves it to the front
        token = _MatchesInsideBlock.is_inside_block.set(True)
        try:
            yield
        finally:
            _MatchesInsideBlock.is_inside_block.reset(token)
