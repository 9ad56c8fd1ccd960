"""
The send queue of a peer connection, bounded by frame count and total size.

Raft limits its appends and resends whatever is lost, so a full queue may drop those.  It does neither for the
writes that a follower forwards to the leader: a dropped write makes its client time out.  Forwarded writes
therefore wait in a longer queue of their own.  Every other frame overtakes them, because a leader that waited
for a follower's responses behind 100 MB of writes could neither commit nor remain the leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import NamedTuple

QUEUED_BYTES_MAX = 32 << 20
"""Maximum total size of the queued frames, without the forwarded writes."""
QUEUED_FRAMES_MAX = 4096
"""Maximum number of queued frames.  As many again may hold forwarded writes."""
FORWARDED_BYTES_MAX = 128 << 20
"""Maximum total size of the queued forwarded writes.  A leader would drop more than this: it lets 64 MiB wait
to be proposed, and 64 MiB to be applied."""
SHORT_BACKLOG_BYTES_MAX = 32 << 20
"""A link of 50 Mbit/s sends this much within the default request timeout."""
SMALL_WRITE_BYTES_MAX = 64 << 10
"""Dropping a frame of this size would fail its clients without relieving the link."""


class Forwarding(NamedTuple):
    """What a queue needs to know about a frame of forwarded writes."""

    now: float
    request_timeout_seconds: float
    """How long the clients wait for a response."""
    on_overdue: Callable[[], None]
    """Called if the queue drops the frame at its `send_deadline`."""


def send_deadline(frame_bytes: int, backlog_bytes: int, forwarded: Forwarding) -> float:
    """
    Return the time after which a queued frame of forwarded writes is dropped instead of being sent.

    If clients write faster than the link carries, the queue stays full.  Were every write sent, each would
    arrive too late for its client, and none would succeed.  So a large write at the end of a long backlog
    waits only for half the request timeout, which leaves the other half for committing it.

    Args:
        frame_bytes: The size of the frame.
        backlog_bytes: The size of the forwarded writes that are queued ahead of it.
        forwarded: The present time and the request timeout.
    """
    if frame_bytes <= SMALL_WRITE_BYTES_MAX or backlog_bytes <= SHORT_BACKLOG_BYTES_MAX:
        return inf
    return forwarded.now + forwarded.request_timeout_seconds / 2


class _FrameQueue:
    """A bounded FIFO queue of frames with deadlines."""

    def __init__(self, bytes_max: int) -> None:
        self._queued_bytes = 0
        self._bytes_max = bytes_max
        self._frames: deque[tuple[bytes, float, Forwarding | None]] = deque()

    def put(self, frame: bytes, forwarded: Forwarding | None) -> bool:
        if self._queued_bytes + len(frame) > self._bytes_max or len(self._frames) >= QUEUED_FRAMES_MAX:
            return False
        deadline = inf if forwarded is None else send_deadline(len(frame), self._queued_bytes, forwarded)
        self._frames.append((frame, deadline, forwarded))
        self._queued_bytes += len(frame)
        return True

    def take(self, now: float) -> bytes | None:
        while self._frames:
            frame, deadline, forwarded = self._frames.popleft()
            self._queued_bytes -= len(frame)
            if forwarded is None or now <= deadline:
                return frame
            forwarded.on_overdue()
        return None

    def take_all(self) -> list[bytes]:
        frames, self._frames, self._queued_bytes = self._frames, deque(), 0
        return [frame for frame, _, _ in frames]


class Outbox:
    """The frames that wait to be sent.  Forwarded writes keep their order, and so do the other frames."""

    def __init__(self) -> None:
        self._frames = _FrameQueue(QUEUED_BYTES_MAX)
        self._forwarded_writes = _FrameQueue(FORWARDED_BYTES_MAX)

    def put(self, frames: Sequence[bytes], forwarded: Forwarding | None = None) -> bool:
        """
        Enqueue frames; return false if the queue filled up and the remaining frames were dropped.

        Args:
            frames: The frames, in order.
            forwarded: Given if the frames hold forwarded writes, which `take` drops after their deadline.
        """
        queue = self._frames if forwarded is None else self._forwarded_writes
        return all(queue.put(frame, forwarded) for frame in frames)

    def take(self, now: float) -> bytes | None:
        """Remove and return the next frame to send, if there is one.  Drop the overdue writes before it."""
        frame = self._frames.take(now)
        return self._forwarded_writes.take(now) if frame is None else frame

    def take_all(self) -> Sequence[bytes]:
        """Remove and return all frames."""
        return self._frames.take_all() + self._forwarded_writes.take_all()
