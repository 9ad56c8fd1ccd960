"""Chooses the size of LMDB's memory map, which limits the store, from the available address space."""

import os
import resource
import sys
from collections.abc import Callable
from contextlib import suppress

import lmdb

DEFAULT_MAP_BYTES = 1 << 40  # address space, not memory: 1 TiB
MAP_BYTES_MIN = 1 << 20


def is_reduced(map_bytes: int) -> bool:
    """Return whether a size from `open_with_default_map` shows a lack of address space."""
    return map_bytes < DEFAULT_MAP_BYTES


def open_with_default_map(
    path: str, open_with_map: Callable[..., lmdb.Environment]
) -> tuple[lmdb.Environment, int]:
    """
    Open a store with a map that leaves address space for the heap and for other stores of this process.

    The free space is measured only if it may be scarce, because measuring reserves several times the map.
    Under QEMU 7.2's user mode, each GiB that was ever reserved costs megabytes of memory.

    Returns:
        The environment, and the size of its map.
    """
    if not _file_bytes(path):
        # Create the store before the attempts below.  If one of them failed while creating it, the next would
        # report half a header as damage.  Creating it also records the map's size, which LMDB's own tools
        # use, so that size must not be too large.
        open_with_map(map_size=MAP_BYTES_MIN).close()
    if _is_address_space_unlimited():
        size = _map_bytes_for(path, DEFAULT_MAP_BYTES)
        # Systems refuse a map with various errors.  An error with another cause is raised again below.
        with suppress(lmdb.Error):
            return open_with_map(map_size=size), size
    free_bytes = _free_address_space_bytes(open_with_map)
    # If other stores have taken their share already, still leave a good part of what remains.
    size = _map_bytes_for(path, min(_address_space_bytes_per_map(free_bytes), free_bytes * 3 // 5))
    return open_with_map(map_size=size), size


def _is_address_space_unlimited() -> bool:
    """Return whether this is a 64-bit process without ``ulimit -v``.  The kernel may still grant less."""
    soft_limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    return soft_limit == resource.RLIM_INFINITY and sys.maxsize > DEFAULT_MAP_BYTES


def _file_bytes(path: str) -> int:
    try:
        return os.path.getsize(path)
    except OSError:
        return 0  # Opening the store reports the error.


def _map_bytes_for(path: str, wanted_bytes: int) -> int:
    """Return the wanted size of a map, or more if the existing store needs that to grow by a quarter."""
    existing = _file_bytes(path)
    return _round_down(max(wanted_bytes, existing + existing // 4 + MAP_BYTES_MIN))


def _round_down(map_bytes: int) -> int:
    """LMDB wants a multiple of the page size, which any multiple of `MAP_BYTES_MIN` is."""
    return map_bytes // MAP_BYTES_MIN * MAP_BYTES_MIN


_first_free_bytes: int | None = None


def _address_space_bytes_per_map(free_bytes: int) -> int:
    """
    Return a third of the address space: one each for a store, its defragmented copy, and the heap.

    Only the first measurement counts, so that the copy gets as much as the store that it replaces.
    """
    global _first_free_bytes
    _first_free_bytes = _first_free_bytes or free_bytes
    return _first_free_bytes // 3


def _free_address_space_bytes(open_with_map: Callable[..., lmdb.Environment]) -> int:
    """
    Estimate the largest map that the system grants, up to three times `DEFAULT_MAP_BYTES`.

    It opens the store itself, because a mapping of another kind can have another limit.  QEMU 7.2 grants
    terabytes of anonymous address space, but no shared map that is larger than the machine's memory.

    Raises:
        lmdb.Error: The store does not open with any map.
    """
    limit = min(3 * DEFAULT_MAP_BYTES, sys.maxsize)
    while True:
        try:
            open_with_map(map_size=_round_down(limit)).close()
        except lmdb.Error:
            # The steps are coarse because a map that takes everything makes other threads' allocations fail.
            limit -= limit // 8
            if limit < MAP_BYTES_MIN:
                raise
        else:
            return limit
