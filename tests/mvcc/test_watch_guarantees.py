"""
The six watch guarantees: ordered, unique, reliable, atomic, resumable and bookmarkable.

A seeded simulation interleaves writes, compactions and backend commits with watches that start, stall,
reconnect and are cancelled. The events of each watch are compared with the full history.
"""

import os
from collections.abc import Callable, Generator, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple

from twisted.trial.unittest import FailTest, SynchronousTestCase

from tests.mvcc.model import Model, Record, in_range
from tests.mvcc.watch_harness import Receiver, WatchedStack, parse_events
from tests.tiers import LONG, extended
from twistedetcd.mvcc import catchup, txn, watch
from twistedetcd.mvcc.events import Batch, Options
from twistedetcd.mvcc.watch import Watches
from twistedetcd.mvcc.watch_index import Watch
from twistedetcd.pb.kv_pb2 import Event

# Any others may be tried with WATCH_SEEDS=5,6,7.
SEEDS = [
    int(seed) for seed in os.environ.get("WATCH_SEEDS", "1,2,3,4,5,6,7,8" if LONG else "1,2,3,4").split(",")
]
STEPS = 1000
KEYS = [b"a", b"ab", b"b", b"c", b"d"]
ENDS = [None, None, b"", b"b", b"c", b"d"]


class ExpectedEvent(NamedTuple):
    """An event that a watch must receive."""

    main: int
    key: bytes
    version: int  # of the record; none for a delete
    superseded: bool  # by a later change of its own revision: gone when that revision is compacted


class Client:
    """
    A client that watches one range, with a new watch after each reconnection.

    Attributes:
        watch: The current watch; ``None`` when it was compacted away.
        start: The first revision that the watch must deliver.
        bookmarks: Progress revisions, each with the number of batches received before it.
    """

    def __init__(self, key: bytes, end: bytes | None, options: Options, receiver: Receiver) -> None:
        self.key, self.end, self.options, self.receiver = key, end, options, receiver
        self.watch: Watch | None = None
        self.start = 0
        self.bookmarks: list[tuple[int, int]] = []

    def batches(self) -> list[Any]:
        return self.receiver.batches.get(self.watch, [])


class Simulation:
    """A store, its model, and clients."""

    def __init__(self, seed: int, watches: Callable[..., Watches] = Watches) -> None:
        self.random = Random(seed)
        self.model = Model()
        self.stack = WatchedStack(compaction_batch=3)
        self.store = self.stack.store
        self.watches = self.stack.watches = watches(self.store)
        self.watches.attach_scheduler(self.stack.wake)
        self.work: Generator[None] | None = None
        self.compactions: list[Iterator[None]] = []
        self.receivers = [Receiver() for _ in range(4)]
        self.clients: list[Client] = []
        self.checked = 0

    def run(self, steps: int) -> None:
        """Take random steps, then let every watch catch up."""
        actions = [self.write] * 12 + [self.end_turn] * 12 + [self.run_slice] * 20
        actions += [self.join] * 3 + [self.leave] + [self.reconnect] * 3 + [self.stall] + [self.recover] * 4
        actions += [self.compact, self.continue_compaction, self.bookmark, self.bookmark, self.commit]
        for _ in range(steps):
            self.random.choice(actions)()
        for receiver in self.receivers:
            receiver.capacity = None
            self.watches.resume(receiver)
        if self.work is not None:
            self.work.close()
            self.work = None
        self.stack.woken = True
        self.stack.settle()
        for client in list(self.clients):
            self.check(client, finished=True)

    # Random steps.

    def write(self) -> None:
        """Write a transaction, or a single put through the fast path."""
        random = self.random
        changes: list[Record] = []
        if random.random() < 0.3:
            key, value = random.choice(KEYS), b"%d" % random.randrange(10)
            self.model.put(changes, key, value, 0)
            self.store.put(key, value)
        else:
            transaction = self.store.write()
            for _ in range(random.choice((1, 1, 2, 3, 9, 14))):
                key = random.choice(KEYS)
                if random.random() < 0.3:
                    self.model.delete(changes, key)
                    transaction.delete(key)
                else:
                    value = b"%d" % random.randrange(10)
                    self.model.put(changes, key, value, 0)
                    transaction.put(key, value, 0)
                if random.random() < 0.05:  # the transaction spans reactor turns
                    self.end_turn()
                    self.join()
                    self.run_slice()
            transaction.end()
        self.model.end(changes)

    def join(self) -> None:
        if len(self.clients) > 12:
            return
        random = self.random
        key, end = random.choice(KEYS), random.choice(ENDS)
        options = Options(random.random() < 0.9, random.random() < 0.9, random.random() < 0.5)
        client = Client(key, end, options, random.choice(self.receivers))
        self.clients.append(client)
        back = random.choice((None, 0, 3, 30, 300, -1, -3))
        self.begin(client, 0 if back is None else max(self.store.revision - back, 1))

    def begin(self, client: Client, start: int) -> None:
        client.start = start or self.store.revision + 1
        client.bookmarks = []
        client.watch = self.watches.watch(
            client.key, client.end, client.receiver, start, options=client.options
        )

    def leave(self) -> None:
        if self.clients:
            client = self.clients.pop(self.random.randrange(len(self.clients)))
            self.check(client)
            self.end(client)

    def end(self, client: Client) -> None:
        """Cancel the client's watch."""
        watch, client.watch = client.watch, None
        if watch is not None:
            self.watches.cancel(watch)
            client.receiver.batches.pop(watch, None)
            assert not watch.synced and watch.place is None

    def reconnect(self) -> None:
        """Resume a client's watch after the last revision that it has seen."""
        if not self.clients:
            return
        client = self.random.choice(self.clients)
        self.check(client)
        batches = client.batches()
        if batches and isinstance(batches[-1], int):
            next_revision = batches[-1]
        elif batches:
            next_revision = parse_events(batches[-1])[-1].kv.mod_revision + 1
            if client.bookmarks and client.bookmarks[-1][0] >= next_revision:
                next_revision = client.bookmarks[-1][0] + 1
        else:
            next_revision = max([client.start, *(revision + 1 for revision, _ in client.bookmarks)])
        self.end(client)
        self.begin(client, next_revision)

    def stall(self) -> None:
        self.random.choice(self.receivers).capacity = self.random.randrange(4)

    def recover(self) -> None:
        receiver = self.random.choice(self.receivers)
        receiver.capacity = self.random.choice((None, None, 1, 5))
        if receiver.ready:
            self.watches.resume(receiver)

    def end_turn(self) -> None:
        self.watches.publish()

    def run_slice(self) -> None:
        if self.work is None:
            if not self.stack.woken:
                return
            self.stack.woken = False
            self.work = self.watches.work()
        if next(self.work, self) is self:
            self.work = None

    def compact(self) -> None:
        revision = self.store.revision - self.random.choice((0, 5, 30, 60, 60))
        if revision > self.store.compact_revision and revision > 0 and self.random.random() < 0.3:
            self.compactions.append(self.store.compact(revision))
            self.model.compact_revision = revision

    def continue_compaction(self) -> None:
        if self.compactions and next(self.compactions[0], self) is self:
            self.compactions.pop(0)

    def commit(self) -> None:
        self.random.choice((self.stack.seal, self.stack.commit, self.stack.flush))()

    def bookmark(self) -> None:
        for client in self.clients:
            if client.watch is not None and client.watch.synced:
                client.bookmarks.append((self.watches.revision, len(client.batches())))

    # Checks.

    def expected_events(self, client: Client) -> list[ExpectedEvent]:
        """Return the events that a client must have received by now."""
        records = [
            record
            for record in self.model.records
            if record.main >= client.start
            and in_range(record.item.key, client.key, client.end)
            and (client.options.deletes if record.tombstone else client.options.puts)
        ]
        last = {(record.main, record.item.key): record.sub for record in self.model.records}
        return [
            ExpectedEvent(
                record.main,
                record.item.key,
                record.item.version,
                record.sub != last[record.main, record.item.key],
            )
            for record in records
        ]

    def check(self, client: Client, finished: bool = False) -> None:
        """Compare a watch's events with the history; with ``finished``, none may be outstanding."""
        batches = client.batches()
        expected = self.expected_events(client)
        compacted = self.model.compact_revision
        at = 0
        reached = [0]  # expected events consumed after each batch
        before = 0
        for number, batch in enumerate(batches):
            if isinstance(batch, int):
                expect(number == len(batches) - 1, "told of something after it was compacted away")
                expect(batch <= compacted, "compacted away at a revision that was not")
                expect(
                    at == len(expected) or expected[at].main < batch or client.start < batch,
                    "compacted away, although what it needed was there",
                )
                return
            events = parse_events(batch)
            expect(bool(events), "told of nothing")
            expect(events[0].kv.mod_revision > before, "a revision came twice, in two parts, or too late")
            for event in events:
                main = event.kv.mod_revision
                expect(main >= before, "revisions go back")
                before = main
                while at < len(expected) and expected[at].superseded and expected[at].main <= compacted:
                    if expected[at][:3] == (main, event.kv.key, event.kv.version):
                        break
                    at += 1
                expect(at < len(expected), "told of what did not happen")
                expect(
                    expected[at][:3] == (main, event.kv.key, event.kv.version),
                    f"told of {main} {event.kv.key!r} instead of {expected[at]}",
                )
                self.check_records(client, event)
                at += 1
            expect(batch.revision >= before, "a batch is older than its events")
            before = batch.revision  # clients resume after it, so no later batch may reach back to it
            reached.append(at)
        for revision, count in client.bookmarks:
            received = reached[min(count, len(reached) - 1)]
            missing = [
                each for each in expected[received:] if each.main <= revision and each.main > compacted
            ]
            expect(not missing, f"progress to {revision} was reported before {missing[:1]}")
        self.checked += at
        if finished:
            rest = [each for each in expected[at:] if not (each.superseded and each.main <= compacted)]
            expect(client.watch is not None and client.watch.place is not None, "it ended by itself")
            expect(not rest, f"never told of {rest[:1]}")

    def check_records(self, client: Client, event: Event) -> None:
        """Check the ``kv`` and ``prev_kv`` of an event."""
        main, key = event.kv.mod_revision, event.kv.key
        if event.type == Event.PUT:
            same = [record for record in self.model.records if record.main == main and record.item.key == key]
            expect(event.kv in [record.item for record in same], "the record is another one")
        created = event.type == Event.PUT and event.kv.create_revision == main
        before = None if created else self.model.live(main - 1).get(key)
        if event.HasField("prev_kv"):
            expect(client.options.previous, "a previous record that nobody asked for")
            expect(before is not None and event.prev_kv == before.item, "the previous record is another one")
        elif client.options.previous:
            expect(before is None or main - 1 < self.model.compact_revision, "no previous record")


def expect(holds: bool, problem: str) -> None:
    if not holds:
        raise FailTest(problem)


class GuaranteesCase(SynchronousTestCase):
    """Lowers every limit so that the simulation reaches it."""

    def setUp(self) -> None:
        self.patch(watch, "EVENT_DELIVERIES_PER_SLICE", 6)
        self.patch(watch, "UNPUBLISHED_REVISIONS_MAX", 5)
        self.patch(watch, "DELIVERIES_PER_RECEIVER_CALL", 1)
        self.patch(watch, "DELIVERIES_PER_CHANGE_MATCH", 1)
        self.patch(watch, "COHORT_REVISION_SPAN", 3)
        self.patch(watch, "COHORT_GATHERING_SLICES_MAX", 2)
        self.patch(watch, "WATCH_GROUPS_PER_SLICE", 3)
        self.patch(catchup, "COHORT_MERGE_CANDIDATES_MAX", 2)
        self.patch(catchup, "COHORT_MERGE_WATCHES_MAX", 3)
        self.patch(watch, "CATCH_UP_REVISIONS_MAX", 20)
        self.patch(catchup, "SLICE_KEYS", 4)
        self.patch(txn, "SLICE_KEYS", 5)


class GuaranteesTests(GuaranteesCase):
    def test_every_watch_receives_exactly_its_history_in_random_simulations(self) -> None:
        checked = 0
        for seed in SEEDS:
            simulation = Simulation(seed)
            try:
                simulation.run(STEPS)
            except FailTest as problem:
                self.fail(f"seed {seed}: {problem}")
            checked += simulation.checked
        self.assertGreater(checked, 100 * len(SEEDS))


class Faulty(Watches):
    """Base class for deliberately broken implementations."""

    def __init__(self, store: Any) -> None:
        super().__init__(store)
        self.count = 0
        self.delivery_count = 0
        self.compacted_watches: list[Watch] = []

    def should_misbehave(self) -> bool:
        self.delivery_count += 1
        return self.delivery_count % 20 == 0


class Dropping(Faulty):
    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        return [] if self.should_misbehave() else super()._deliver_events(receiver, watches, batch)


class DroppingOne(Faulty):
    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        if len(batch.events) > 1 and self.should_misbehave():
            batch = Batch(batch.revision, batch.events[:-1])
        return super()._deliver_events(receiver, watches, batch)


class Duplicating(Faulty):
    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        if self.should_misbehave():
            super()._deliver_events(receiver, watches, batch)
        return super()._deliver_events(receiver, watches, batch)


class Reordering(Faulty):
    held: tuple[Any, Sequence[Watch], Batch] | None = None

    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        if self.held is None and self.should_misbehave():
            self.held = receiver, watches, batch
            return []
        refused = super()._deliver_events(receiver, watches, batch)
        if self.held is not None and self.held[0] is receiver:
            held, self.held = self.held, None
            super()._deliver_events(*held)
        return refused


class Shuffling(Faulty):
    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        if len(batch.events) > 1 and self.should_misbehave():
            batch = Batch(batch.revision, batch.events[::-1])
        return super()._deliver_events(receiver, watches, batch)


class Splitting(Faulty):
    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        for event in batch.events[:-1]:
            super()._deliver_events(receiver, watches, Batch(batch.revision, [event]))
        return super()._deliver_events(receiver, watches, Batch(batch.revision, batch.events[-1:]))


class DeliveringAfterCompaction(Faulty):
    """Delivers events after it has reported a watch as compacted."""

    def _cancel_compacted_watch(self, watch: Watch) -> None:
        super()._cancel_compacted_watch(watch)
        self.compacted_watches.append(watch)

    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        for ended in self.compacted_watches:
            ended.receiver.changed([ended], batch)
        self.compacted_watches.clear()
        return super()._deliver_events(receiver, watches, batch)


class IgnoringBackpressure(Faulty):
    """Treats a refused delivery as accepted."""

    def _deliver_events(self, receiver: Any, watches: Sequence[Watch], batch: Batch) -> list[Watch]:
        super()._deliver_events(receiver, watches, batch)
        return []


class FalselySynced(Faulty):
    """Marks lagging watches as synced."""

    def _file_watch_by_revision(self, watch: Watch) -> None:
        super()._file_watch_by_revision(watch)
        if watch.place is self._lagging_watches and self.should_misbehave():
            self._remove_watch(watch)
            self._synced_watches.add(watch)


class MutationTests(GuaranteesCase):
    """The checker detects deliberately broken implementations."""

    def violations(self, faulty: Callable[..., Watches]) -> Iterator[str]:
        """Yield the violations detected over several seeds, running no more seeds than the caller needs."""
        for seed in range(1, 6):
            try:
                Simulation(seed, faulty).run(STEPS)
            except FailTest as problem:
                yield str(problem)

    @extended
    def test_checker_detects_every_injected_watch_bug(self) -> None:
        for faulty in (
            Dropping,
            DroppingOne,
            Duplicating,
            Reordering,
            Shuffling,
            Splitting,
            DeliveringAfterCompaction,
            IgnoringBackpressure,
            FalselySynced,
        ):
            self.assertTrue(any(self.violations(faulty)), faulty.__name__)

    def test_checker_names_the_violated_guarantee(self) -> None:
        self.assertIn(
            "told of something after it was compacted away", self.violations(DeliveringAfterCompaction)
        )
        self.assertEqual(
            {"a revision came twice, in two parts, or too late"}, set(self.violations(Splitting))
        )
