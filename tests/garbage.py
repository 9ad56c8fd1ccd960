"""Finds the objects that only the cyclic garbage collector can free."""

import gc
from collections.abc import Iterator
from types import FrameType, FunctionType, MethodType

BUFFER_BYTES_MIN = 1024
"""Strings of this size count as buffers."""


def stop_collector(case) -> None:
    """Turn the collector off for a test, and exempt existing objects, which makes collections quick."""
    gc.disable()
    case.addCleanup(gc.enable)
    gc.collect()
    gc.freeze()
    case.addCleanup(gc.unfreeze)


def take_cycles() -> list[str]:
    """Collect the garbage, and describe each cycle that holds a buffer, a frame or one of our objects."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
    finally:
        gc.set_debug(0)
    garbage = {id(item): item for item in gc.garbage}
    gc.garbage.clear()
    found = set()
    for item in garbage.values():
        reached = _shortest_paths(item, garbage)
        if id(item) in reached and any(_may_hold_buffer(garbage[key]) for key in reached):
            found.add(", ".join(sorted(_name(garbage[key]) for key in _cycle(id(item), reached))))
    garbage.clear()
    item = None
    gc.collect()
    return sorted(found)


def _shortest_paths(start: object, garbage: dict[int, object]) -> dict[int, int]:
    """Map the garbage that ``start`` reaches to its predecessor on a shortest path, by identity."""
    predecessors: dict[int, int] = {}
    queue = [start]
    for item in queue:
        for referent in gc.get_referents(item):
            if id(referent) in garbage and id(referent) not in predecessors:
                predecessors[id(referent)] = id(item)
                queue.append(referent)
    return predecessors


def _cycle(start: int, predecessors: dict[int, int]) -> Iterator[int]:
    yield start
    key = start
    while (key := predecessors[key]) != start:
        yield key


def _may_hold_buffer(item: object) -> bool:
    module = str(type(item).__module__)
    is_ours = module.startswith("twistedetcd.") and not module.startswith("twistedetcd.testing.")
    if is_ours or isinstance(item, FrameType):
        return True
    return any(
        isinstance(referent, bytes | bytearray | memoryview | str) and len(referent) >= BUFFER_BYTES_MIN
        for referent in gc.get_referents(item)
    )


def _name(item: object) -> str:
    if isinstance(item, FrameType):
        return f"frame of {item.f_code.co_qualname}"
    return item.__qualname__ if isinstance(item, FunctionType | MethodType) else type(item).__name__
