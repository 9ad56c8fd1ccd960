"""Feeds a database snapshot to a connection, paced by time and by the connection's backpressure."""

from collections.abc import Iterator
from typing import Protocol

from twisted.internet.interfaces import IReactorTime

from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IImage
from twistedetcd.peers.limits import SNAPSHOT_BYTES_PER_TURN_MAX, SNAPSHOT_CHUNK_BYTES
from twistedetcd.util.pacing import TimeBudget
from twistedetcd.util.timer import Timer


class SnapshotConsumer(Protocol):
    """The sending side of a peer protocol's snapshot transfer."""

    @property
    def is_blocked(self) -> bool:
        """Whether the connection takes no more data for now."""

    def send_data(self, parts: list[bytes]) -> None:
        """Send the next data, which is not empty."""

    def send_end(self) -> None:
        """Tell the peer that the snapshot is complete."""

    def on_read_failed(self, reason: str) -> None:
        """End the transfer, because the snapshot cannot be read."""


class SnapshotPump:
    """Sends a snapshot's chunks to a consumer. Call `resume` at first, and whenever that is unblocked."""

    def __init__(self, clock: IReactorTime, image: IImage, consumer: SnapshotConsumer) -> None:
        self._chunks = _read_chunks(image)
        self._consumer: SnapshotConsumer | None = consumer
        self._budget = TimeBudget(clock.seconds)
        self._next_slice_timer = Timer(clock)

    def resume(self) -> None:
        """Continue in the next reactor turn."""
        if self._consumer is not None and not self._next_slice_timer.is_pending:
            self._next_slice_timer.start(0, self._send_slice, self._consumer)

    def stop(self) -> None:
        """Send nothing more, and let go of the snapshot's iterator."""
        self._next_slice_timer.stop()
        self._consumer, self._chunks = None, iter(())

    def _send_slice(self, consumer: SnapshotConsumer) -> None:
        self._budget.begin()
        sent_bytes = 0
        while self._consumer is not None and not consumer.is_blocked:
            try:
                parts, is_last = self._read_parts()
            except (EtcdError, MemberError, OSError) as error:
                self.stop()
                consumer.on_read_failed(f"cannot read the database snapshot: {error}")
                return
            if size := sum(map(len, parts)):
                consumer.send_data(parts)
                sent_bytes += size
            if is_last and self._consumer is not None:
                self.stop()
                consumer.send_end()
            elif self._budget.is_spent() or sent_bytes >= SNAPSHOT_BYTES_PER_TURN_MAX:
                self.resume()
                return

    def _read_parts(self) -> tuple[list[bytes], bool]:
        """Return the next chunks, enough to be worth a system call, and whether they are the last."""
        parts, size = [], 0
        for chunk in self._chunks:
            parts.append(chunk)
            size += len(chunk)
            if size >= SNAPSHOT_CHUNK_BYTES or self._budget.is_spent():
                return parts, False
        return parts, True


def _read_chunks(image: IImage) -> Iterator[bytes]:
    yield from image.chunks()  # so that an error in the call itself is a read error too
