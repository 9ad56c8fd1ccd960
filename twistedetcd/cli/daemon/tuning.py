"""Interpreter settings of a standalone process: its allocator, garbage collector and JIT compiler."""

import ctypes
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from platform import python_implementation

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h
# Larger allocations do go back to the kernel when they are freed.
_MALLOC_MMAP_THRESHOLD_BYTES = 8 * 1024 * 1024
_MALLOC_TRIM_THRESHOLD_BYTES = 64 * 1024 * 1024  # at the end of the heap
_GC_ALLOCATION_THRESHOLD = 100_000  # allocations; frequent collections would keep traversing every key
_ENABLED_PYPY_JIT_OPTIMIZATIONS = "rewrite:virtualize:string:pure:earlyforce:heap"
"""PyPy's JIT optimizations, except ``intbounds`` and ``unroll``."""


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


def tune_pypy_jit() -> None:
    """
    Disable two JIT optimizations on PyPy, for which support is experimental.

    With integer bounds analysis, PyPy 7.3.19 discards the compiled apply loop when the workload changes,
    which halves throughput.  Loop unrolling lengthens warm-up.
    """
    if python_implementation() == "PyPy":
        import_module("pypyjit").set_param(f"enable_opts={_ENABLED_PYPY_JIT_OPTIMIZATIONS}")


@contextmanager
def loading_modules() -> Iterator[None]:
    """Make garbage collections rare from now on, and suspend them while the block imports the server."""
    if hasattr(gc, "set_threshold"):  # not on PyPy
        gc.set_threshold(_GC_ALLOCATION_THRESHOLD, 50, 50)
    gc.disable()  # Imports leave almost no garbage, and looking for it would take a tenth of the start.
    try:
        yield
        freeze_existing_objects()  # the modules, which no collection then needs to traverse
    finally:
        gc.enable()


def freeze_existing_objects() -> None:
    """On CPython, exempt all existing objects from garbage collection."""
    if hasattr(gc, "freeze"):  # not on PyPy
        gc.freeze()


def unfreeze_objects() -> None:
    """Undo `freeze_existing_objects`."""
    if hasattr(gc, "unfreeze"):  # not on PyPy
        gc.unfreeze()
