"""A priority queue of lease deadlines, kept in a B-tree so that any entry can be removed cheaply."""

from itertools import islice
from struct import Struct

from twistedetcd.util.trees import OOTreeSet

_DEADLINE_STRUCT = Struct(">dq")  # non-negative big-endian doubles sort bytewise in numeric order
_HIGHEST_PACKED_LEASE_ID = -1  # all bits set, so it sorts last among equal deadlines


class DeadlineQueue:
    """Lease IDs ordered by a non-negative deadline.  Removal is as cheap as insertion."""

    def __init__(self) -> None:
        self._packed_deadlines: OOTreeSet[bytes] = OOTreeSet()

    def __len__(self) -> int:
        return len(self._packed_deadlines)

    def add(self, deadline: float, lease_id: int) -> None:
        self._packed_deadlines.add(_DEADLINE_STRUCT.pack(deadline, lease_id))

    def remove(self, deadline: float, lease_id: int) -> None:
        """Remove a lease that was added with the deadline ``deadline``."""
        self._packed_deadlines.remove(_DEADLINE_STRUCT.pack(deadline, lease_id))

    def due(self, now: float, limit: int) -> list[tuple[float, int]]:
        """Return up to ``limit`` (deadline, lease ID) pairs due by ``now``, without removing them."""
        items = self._packed_deadlines.keys(None, _DEADLINE_STRUCT.pack(now, _HIGHEST_PACKED_LEASE_ID))
        return [_DEADLINE_STRUCT.unpack(item) for item in islice(items, limit)]
