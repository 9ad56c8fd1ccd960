"""
Reads that wait for a quorum to confirm that their leader still leads (dissertation, 6.4).

A heartbeat carries the number of reads registered so far in this term, and a response confirms exactly those
reads for its sender.  A late response therefore never confirms a read registered after the heartbeat was
sent, even if two members chose the same read context.
"""

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from twistedetcd.raft.types import Message

_HEARTBEAT_CONTEXT_BYTES = 8


class PendingRead(NamedTuple):
    """A ReadIndex request that awaits quorum confirmation, with the commit index at its arrival."""

    request: Message
    index: int  # type: ignore[assignment]  # hides tuple.index, which is unused


class ReadIndexQueue:
    """The queue of ReadIndex requests that await quorum confirmation in the current term."""

    __slots__ = ("_confirmed_reads_by_member", "_pending_reads", "_registered_read_count")

    def __init__(self) -> None:
        self._pending_reads: deque[PendingRead] = deque()
        self._registered_read_count = 0
        """The number of reads registered in this term, including completed ones."""
        self._confirmed_reads_by_member: dict[int, int] = {}
        """By member: how many of the term's reads it has confirmed."""

    def __len__(self) -> int:
        return len(self._pending_reads)

    def add(self, member: int, index: int, request: Message) -> bytes:
        """
        Queue a ReadIndex request, and return the heartbeat context that asks followers to confirm it.

        ``member`` is the leader's own ID, which counts as the first confirmation.
        """
        self._pending_reads.append(PendingRead(request, index))
        self._registered_read_count += 1
        self._confirmed_reads_by_member[member] = self._registered_read_count
        return self.heartbeat_context()

    def record_heartbeat_ack(self, member: int, context: bytes) -> Mapping[int, int]:
        """Record a member's heartbeat response; return how many reads each member has confirmed."""
        count = int.from_bytes(context, "little") if len(context) == _HEARTBEAT_CONTEXT_BYTES else 0
        # A greater number was never sent.
        if self._confirmed_reads_by_member.get(member, 0) < count <= self._registered_read_count:
            self._confirmed_reads_by_member[member] = count
        return self._confirmed_reads_by_member

    def pop_confirmed_reads(self, count: int) -> list[PendingRead]:
        """
        Dequeue and return the ReadIndex requests that a quorum has confirmed.

        ``count`` is the total confirmed in this term, including requests that were already dequeued.
        """
        released_count = self._registered_read_count - len(self._pending_reads)
        return [
            self._pending_reads.popleft()
            for _ in range(min(count, self._registered_read_count) - released_count)
        ]

    def heartbeat_context(self) -> bytes:
        """Return the heartbeat context that covers all pending ReadIndex requests; empty if none."""
        return (
            self._registered_read_count.to_bytes(_HEARTBEAT_CONTEXT_BYTES, "little")
            if self._pending_reads
            else b""
        )
