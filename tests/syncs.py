"""Replaces the system calls that sync, in the same way on every system."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from unittest import mock

from twistedetcd.util import fsync


@contextmanager
def syncing_with(sync: Callable[[int], None]) -> Iterator[None]:
    """Make every sync of a file or directory a call of ``os.fsync`` or ``os.fdatasync``, and replace both."""
    with (
        mock.patch.object(fsync, "F_FULLFSYNC", None),
        mock.patch.multiple(os, fsync=sync, fdatasync=sync, create=True),
    ):
        yield
