"""Closes a store whose files are about to be deleted."""

from __future__ import annotations

from typing import Protocol


class _Store(Protocol):
    def close(self) -> None: ...


def close_for_deletion(store: _Store) -> None:
    """
    Close a store that will never be opened again.  Blocks.

    After an error, Berkeley DB can free its memory only by writing, which may ruin its files.  Such a store
    has the method ``expect_deletion``, which allows that.
    """
    expect_deletion = getattr(store, "expect_deletion", None)
    if expect_deletion is not None:
        expect_deletion()
    store.close()
