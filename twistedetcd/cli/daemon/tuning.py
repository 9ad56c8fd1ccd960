"""Interpreter settings of a standalone process: its allocator and garbage collector."""

import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
# Larger allocations do go back to the kernel when they are freed.
_MALLOC_MMAP_THRESHOLD_BYTES = 8 * 1024 * 1024
_MALLOC_TRIM_THRESHOLD_BYTES = 64 * 1024 * 1024  # at the end of the heap
_GC_ALLOCATION_THRESHOLD = 100_000  # allocations; frequent collections would keep traversing every key


def tune_allocator() -> None:
    """
    Make glibc keep freed memory for reuse; other C libraries are unaffected.

    By default it returns large blocks to the kernel, which then zeroes the same pages for every response.
    That costs a third to a half of the time for a range of 1,000 keys.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, _MALLOC_MMAP_THRESHOLD_BYTES)
        mallopt(_M_TRIM_THRESHOLD, _MALLOC_TRIM_THRESHOLD_BYTES)


@contextmanager
def loading_modules() -> Iterator[None]:
    """Make garbage collections rare from now on, and suspend them while the block imports the server."""
    gc.set_threshold(_GC_ALLOCATION_THRESHOLD, 50, 50)
    gc.disable()  # Imports leave almost no garbage, and looking for it would take a tenth of the start.
    try:
        yield
        gc.freeze()  # the modules, which no collection then needs to traverse
    finally:
        gc.enable()
