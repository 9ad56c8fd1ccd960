"""A lagging watch skips the revisions that changed only other keys, and misses no event by doing so."""

from collections.abc import Iterator, Sequence
from random import Random

from twisted.trial.unittest import FailTest, SynchronousTestCase
from zope.interface import implementer

from tests.mvcc.model import in_range
from tests.mvcc.stores import Stack, run, write_random_history
from tests.mvcc.watch_harness import Receiver, WatchedStack, parse_events
from tests.tiers import LONG
from twistedetcd.interfaces import IWatchReceiver
from twistedetcd.mvcc import catchup, index, store, txn, watch
from twistedetcd.mvcc.events import Batch, Options
from twistedetcd.mvcc.revision import main_revision_of, user_key_of
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.watch_index import Watch

SEEDS = range(200 if LONG else 4)
STEPS = 1000
QUIET_KEYS = [b"\0", b"a", b"a\0", b"ab", b"b", b"x", b"\xff\xff"]
BUSY_KEYS = [b"m1", b"m2", b"m3"]
RANGES = [
    *((key, None) for key in QUIET_KEYS),
    *[(b"\0", b"m"), (b"a", b"a\0"), (b"a", b"b"), (b"ab", b"m"), (b"x", b""), (b"\0", b"")],
]
LIMITS = [
    (watch, "CATCH_UP_REVISIONS_MAX", (1, 2, 5, 20)),
    (watch, "COHORT_REVISION_SPAN", (1, 3, 50)),
    (watch, "COHORT_GATHERING_SLICES_MAX", (2,)),
    (watch, "WATCH_GROUPS_PER_SLICE", (2, 300)),
    (watch, "UNPUBLISHED_REVISIONS_MAX", (5, 1000)),
    (watch, "EVENT_DELIVERIES_PER_SLICE", (6, 20_000)),
    (catchup, "SLICE_KEYS", (2, 4, 1000)),
    (catchup, "CATCH_UP_BATCH_BYTES_MAX", (30, 200, 10**6)),
    (txn, "SLICE_KEYS", (2, 1000)),
    (store, "SLICE_KEYS", (4, 12, 1000, 1000)),
    (index, "_KEYS_PER_COMPACTION_SLICE", (1, 2000)),
    (index, "SORTED_RECORDS_PER_SLICE_MAX", (2, 2500)),
]
"""Each seed chooses a value for each limit, so that a short history reaches the limits."""

type Change = tuple[int, bytes, bool]
"""A revision, a key, and whether the key was deleted."""


@implementer(IWatchReceiver)
class Client:
    """Compares each response of one watch with the list of all changes."""

    def __init__(self, changes: list[Change], start: int) -> None:
        self.changes = changes
        self.next = start
        self.ready = True

    def confirm(self, watch: Watch, last: int, received: list[Change]) -> None:
        """Check a header or a progress notification, which promises all events up to ``last``."""
        expected = [
            (main, key, is_delete)
            for main, key, is_delete in self.changes
            if self.next <= main <= last
            and in_range(key, watch.key, watch.end)
            and (watch.options.deletes if is_delete else watch.options.puts)
        ]
        if received != expected:
            raise FailTest(f"revisions {self.next} to {last} had {expected}, not {received}")
        self.next = max(self.next, last + 1)

    def changed(self, watches: Sequence[Watch], batch: Batch) -> Sequence[Watch]:
        if not self.ready:
            return watches
        events = [(event.kv.mod_revision, event.kv.key, bool(event.type)) for event in parse_events(batch)]
        self.confirm(watches[0], batch.revision, events)
        return ()

    def compacted(self, watch: Watch, compact_revision: int) -> None:
        if self.next >= compact_revision:
            raise FailTest(f"a compaction at {compact_revision} cancelled a watch at {self.next}")


class Simulation:
    """Quiet watches catch up during transactions, compactions and the installation of snapshots."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.quiet_share = random.choice((0.03, 0.1, 0.3))
        self.stack = WatchedStack(compaction_batch=2)
        self.store, self.watches = self.stack.store, self.stack.watches
        self.changes: list[Change] = []
        self.active: list[Watch] = []
        self.compactions: list[Iterator[None]] = []
        self.work = self.watches.work()

    def run(self) -> None:
        """Take random steps, then let every watch catch up."""
        weights = {self.write: 60, self.watches.publish: 30, self.run_slice: 70, self.join: 20}
        weights |= {self.report_progress: 15, self.stack.flush: 4, self.toggle_backpressure: 3}
        weights |= {self.compact: 2, self.continue_compaction: 12, self.install_snapshot: 1}
        for action in self.random.choices(list(weights), list(weights.values()), k=STEPS):
            action()
        for one in self.active:
            one.receiver.ready = True
            self.watches.resume(one.receiver)
        self.work.close()
        self.stack.wake()
        self.stack.settle()
        for one in self.active:
            if one.place is not None:
                one.receiver.confirm(one, self.store.revision, [])

    def write(self, target: Store | None = None) -> None:
        """Write a revision that changes each key at most once, since a compaction drops repetitions."""
        random = self.random
        transaction = (target or self.store).write()
        pools = [QUIET_KEYS if random.random() < self.quiet_share else BUSY_KEYS for _ in range(4)]
        for key in dict.fromkeys(map(random.choice, pools[: random.choice((1, 1, 2, 4))])):
            is_delete = random.random() < 0.4 and transaction.delete(key)
            if not is_delete:
                transaction.put(key, b"value", 0)
            self.changes.append((transaction.revision, key, is_delete))
            if target is None and random.random() < 0.1:  # The transaction spans reactor turns.
                self.watches.publish()
                self.join()
                self.run_slice()
                self.run_slice()
        transaction.end()

    def run_slice(self) -> None:
        if next(self.work, self) is self:
            self.work = self.watches.work()
        for one in self.active:
            if one.next > max(one.receiver.next, self.watches.revision + 1):
                raise FailTest(f"a watch has skipped to {one.next}, past an unpublished revision")

    def join(self) -> None:
        random, oldest = self.random, max(1, self.store.compact_revision)
        if len(self.active) <= random.choice((0, 1, 2, 8)):
            start = random.choice((oldest, random.randint(oldest, self.store.revision + 2)))
            options = Options(puts=random.random() < 0.8, deletes=random.random() < 0.8)
            client = Client(self.changes, start)
            self.active.append(self.watches.watch(*random.choice(RANGES), client, start, options=options))

    def report_progress(self) -> None:
        """Confirm the synced watches, and cancel most of them to leave room for lagging watches."""
        for one in self.active:
            if one.synced:
                one.receiver.confirm(one, self.watches.revision, [])
                if self.random.random() < 0.7:
                    self.watches.cancel(one)
        self.active = [one for one in self.active if one.place is not None]

    def toggle_backpressure(self) -> None:
        for one in self.active:
            one.receiver.ready = self.random.random() < 0.7
            if one.receiver.ready:
                self.watches.resume(one.receiver)

    def start_compaction(self, target: Store) -> list[Iterator[None]]:
        """Return the work of a compaction, often next to a watch's revision, unless that is not valid."""
        beside_watches = [one.next + self.random.randint(-1, 3) for one in self.active]
        revision = self.random.choice((target.revision, target.revision - 30, *beside_watches))
        return (
            [target.compact(revision)]
            if max(0, target.compact_revision) < revision <= target.revision
            else []
        )

    def compact(self) -> None:
        self.compactions += self.start_compaction(self.store)

    def continue_compaction(self) -> None:
        for _ in range(self.random.choice((1, 30))):
            if self.compactions and next(self.compactions[0], self) is self:
                self.compactions.pop(0)

    def install_snapshot(self) -> None:
        """Replace the store with that of a leader which has written more, and may have compacted."""
        self.stack.flush()
        leader = Stack(self.stack.backend)
        for _ in range(self.random.choice((0, 3, 40))):
            self.write(leader.store)
        for compaction in self.start_compaction(leader.store):
            run(compaction)
        leader.restart()
        self.stack.write_buffer.replace_with(leader.write_buffer)
        self.store.replace_with(leader.store)
        self.watches.reset()
        unfinished = self.store.unfinished_compaction
        self.compactions = [self.store.resume_compaction(unfinished)] if unfinished else []


class SkippingTests(SynchronousTestCase):
    def test_resumed_watch_receives_exactly_its_events_or_a_justified_compaction_notice(self) -> None:
        for seed in SEEDS:
            random = Random(seed)
            for module, name, values in LIMITS:
                self.patch(module, name, random.choice(values))
            try:
                Simulation(random).run()
            except FailTest as problem:
                self.fail(f"seed {seed}: {problem}")

    def test_index_finds_the_same_first_change_as_a_read_of_the_history(self) -> None:
        """With any limit of keys, a search is exact or skips nothing.  It skips no compacted revision."""
        random = Random(1)
        stack = Stack()
        write_random_history(stack, random, revisions=60)
        changes = [(main_revision_of(name), user_key_of(record)) for name, record in stack.stored().items()]
        stack.compact(20)
        choices = [(b"1", None), (b"7", None), (b"z", None), (b"1", b"2"), (b"5", b"3"), (b"8", b"")]
        for start in range(1, 62):
            ranges = random.sample(choices, random.randint(1, 2))
            matching = [main for main, key in changes if any(in_range(key, *bounds) for bounds in ranges)]
            expected = min((main for main in matching if main >= start), default=61)
            for keys_max in range(16):
                self.patch(store, "SLICE_KEYS", keys_max)
                found = min(stack.store.first_change(ranges, start), 61)
                self.assertIn(found, (expected, start), (ranges, start, keys_max))
            self.assertEqual(expected if start > 20 else start, found, (ranges, start))

    def test_quiet_watch_does_not_read_the_history_of_other_keys(self) -> None:
        self.patch(watch, "CATCH_UP_REVISIONS_MAX", 5)
        stack, receiver = WatchedStack(), Receiver()
        for key in [b"busy"] * 200 + [b"quiet"] + [b"busy"] * 200:
            stack.put(key)
        quiet = stack.watches.watch(b"quiet", None, receiver, start=1)
        # Each slice makes one read: at the start, at the change, and after the change.
        self.assertEqual(3, stack.settle())
        self.assertEqual([("PUT", b"quiet", 202)], receiver.events(quiet))
