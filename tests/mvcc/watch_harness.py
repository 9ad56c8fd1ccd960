"""A store with watches, and a receiver that records their events."""

from collections.abc import Sequence
from typing import Any

from zope.interface import implementer

from tests.mvcc.stores import SLICES_MAX, Stack
from twistedetcd.interfaces import IWatchReceiver
from twistedetcd.mvcc.events import Batch
from twistedetcd.mvcc.watch import Watches
from twistedetcd.mvcc.watch_index import Watch
from twistedetcd.pb.kv_pb2 import Event


def parse_events(batch: Batch) -> list[Event]:
    """The events of a batch."""
    return [Event.FromString(event) for event in batch.events]


def summarize(event: Event) -> tuple[str, bytes, int]:
    """Return the type, key and mod revision of an event."""
    return Event.EventType.Name(event.type), event.kv.key, event.kv.mod_revision


@implementer(IWatchReceiver)
class Receiver:
    """
    A watch receiver that records every delivery.

    Attributes:
        batches: The deliveries by watch; the list of a compacted watch ends with the compact revision.
        capacity: How many more batches it accepts; ``None`` for any number.
    """

    def __init__(self, capacity: int | None = None) -> None:
        self.batches: dict[Any, list[Batch | int]] = {}
        self.capacity = capacity

    @property
    def ready(self) -> bool:
        return self.capacity is None or self.capacity > 0

    def changed(self, watches: Sequence[Watch], batch: Batch) -> Sequence[Watch]:
        for taken, watch in enumerate(watches):
            if not self.ready:
                return watches[taken:]
            if self.capacity is not None:
                self.capacity -= 1
            self.batches.setdefault(watch, []).append(batch)
        return ()

    def compacted(self, watch: Watch, compact_revision: int) -> None:
        self.batches.setdefault(watch, []).append(compact_revision)

    def received(self, watch: Watch) -> list[Any]:
        """Return a summary of the events that a watch received, batch by batch."""
        return [
            batch if isinstance(batch, int) else [summarize(event) for event in parse_events(batch)]
            for batch in self.batches.get(watch, [])
        ]

    def events(self, watch: Watch) -> list[Any]:
        """Return the same summaries as one flat list."""
        return [event for batch in self.received(watch) for event in batch]


class WatchedStack(Stack):
    """A store with watches; events are delivered when the test ends a reactor turn."""

    def start(self) -> None:
        super().start()
        self.watches = Watches(self.store)
        self.woken = False
        self.watches.attach_scheduler(self.wake)

    def wake(self) -> None:
        self.woken = True

    def settle(self) -> int:
        """End the turn and run all pending work; return the number of slices."""
        self.watches.publish()
        slices = 0
        while self.woken:
            self.woken = False
            for _ in self.watches.work():
                slices += 1
                assert slices < SLICES_MAX, "the work does not end"
        return slices

    def put(self, *keys: bytes) -> int:
        """Put the keys in one revision."""
        transaction = self.store.write()
        for key in keys:
            transaction.put(key, b"value of " + key, 0)
        return transaction.end()
