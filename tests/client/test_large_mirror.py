"""A mirror does large jobs in slices, and its readers see only whole revisions meanwhile."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import prefix, txn
from twistedetcd.client import mirror as mirror_module
from twistedetcd.client import mirror_events
from twistedetcd.errors import CompactedError, StoppedError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.testing.cluster import ClusterMixin

SLICE_KEYS = 3
KEYS = [b"m/%02d" % number for number in range(10)]


class LargeMirrorTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.pauses = []
        for module in (mirror_module, mirror_events):
            self.patch(module, "SLICE_KEYS", SLICE_KEYS)
            self.patch(module, "deferLater", self.pause)
        self.revision = self.put_all("old")
        self.mirror = self.client.mirror(*prefix("m/"))
        self.cluster.advance(0.1)

    def pause(self, clock, seconds):
        self.pauses.append(Deferred())
        return self.pauses[-1]

    def put_all(self, value):
        return self.result(self.client.txn([], [txn.put(key, value) for key in KEYS])).header.revision

    def run_slices(self, observe=lambda: None):
        """Resume each pause, and return what ``observe`` saw in those pauses."""
        self.cluster.advance(0.1)
        seen = []
        while self.pauses:
            seen.append(observe())
            self.pauses.pop(0).callback(None)
        return seen

    def state(self):
        self.assertEqual(self.mirror.records, self.mirror.copy())
        values = [record.value for record in self.mirror.records.values()]
        return self.mirror.revision, self.mirror.is_connected, values

    def start_loop(self):
        events = []

        async def loop():
            async for event in self.mirror:
                events.append((event.type, event.kv.key))

        Deferred.fromCoroutine(loop())
        self.addCleanup(self.mirror.cancel)
        return events

    def start_reload(self):
        """Change all values and delete the first key, in revisions that the mirror's watch misses."""
        stream = self.mirror._replica.watch_stream
        stream._close_stream()
        self.put_all("new")
        self.result(self.client.delete(KEYS[0]))
        stream._end_with_failure(CompactedError())

    def test_nothing_of_the_first_load_shows_before_its_end(self):
        waits = [self.mirror.synced, self.mirror.wait_synced(), self.mirror.wait_synced(60)]
        seen = self.run_slices(lambda: (self.state(), any(wait.called for wait in waits)))
        self.assertEqual([((0, False, []), False)] * 3, seen)
        self.assertEqual((self.revision, True, [b"old"] * 10), self.state())
        self.assertEqual([None] * 3, [self.successResultOf(wait) for wait in waits])

    def test_mirror_is_connected_when_synced_fires(self):
        connected = self.mirror.synced.addCallback(lambda _: self.mirror.is_connected)
        self.run_slices()
        self.assertTrue(self.successResultOf(connected))

    def test_write_during_the_load_follows_it(self):
        self.result(self.client.put(KEYS[0], "new"))
        catching_up = self.mirror.catch_up()
        self.run_slices()
        self.result(catching_up)
        self.assertEqual(b"new", self.mirror.records[KEYS[0]].value)

    def test_reload_keeps_the_old_records_until_its_end_and_catch_up_waits_for_it(self):
        self.run_slices()
        self.start_reload()
        catching_up = self.mirror.catch_up()
        self.cluster.advance(1)
        self.assertNoResult(catching_up)
        self.assertEqual([(self.revision, False, [b"old"] * 10)] * 2, self.run_slices(self.state))
        self.result(catching_up)
        self.assertEqual((self.revision + 2, True, [b"new"] * 9), self.state())

    def test_loop_gets_the_differences_of_a_reload(self):
        events = self.start_loop()
        self.run_slices()
        events.clear()
        self.start_reload()
        self.run_slices()
        self.assertEqual([(Event.DELETE, KEYS[0]), *((Event.PUT, key) for key in KEYS[1:])], events)

    def test_large_revision_shows_at_once_and_catch_up_waits_for_it(self):
        self.run_slices()
        self.result(self.client.delete(*prefix("m/")))
        self.result(self.client.put("other", ""))
        catching_up = self.mirror.catch_up()
        self.cluster.advance(1)
        self.assertNoResult(catching_up)
        self.assertEqual([(self.revision, True, [b"old"] * 10)] * 3, self.run_slices(self.state))
        self.result(catching_up)
        self.assertEqual((self.revision + 1, True, []), self.state())

    def test_loop_that_never_waits_pauses_after_each_slice_and_precedes_synced(self):
        events = self.start_loop()
        count_when_synced = self.mirror.synced.addCallback(lambda _: len(events))
        self.assertEqual([0, 0, 0, 3, 6, 9], self.run_slices(lambda: len(events)))
        self.assertEqual(10, self.successResultOf(count_when_synced))

    def test_reader_of_whole_slices_gets_each_at_once(self):
        """The blocking client's ``next(0)`` would take a pause for the end of the events."""
        self.run_slices()
        keys = []
        while len(keys) < len(KEYS):
            first = self.successResultOf(Deferred.fromCoroutine(anext(self.mirror)))
            keys += [event.kv.key for event in (first, *self.mirror._replica.take_ready_events())]
        self.assertEqual(KEYS, keys)

    def test_late_loop_gets_a_missed_change_without_a_pause_among_unchanged_keys(self):
        """The blocking client's ``next(0)`` would take a pause for the end of the events."""
        self.run_slices()
        events = aiter(self.mirror)
        for key in KEYS:
            waiting = Deferred.fromCoroutine(anext(events))
            self.run_slices()
            self.assertEqual(key, self.successResultOf(waiting).kv.key)
        del events
        self.result(self.client.put(KEYS[-1], "new"))
        self.cluster.advance(0.1)
        self.assertEqual([(Event.PUT, KEYS[-1])], self.start_loop())

    def test_wait_that_is_cancelled_in_a_pause_loses_no_event(self):
        self.run_slices()
        first_keys = [self.result(anext(self.mirror)).kv.key for _ in range(SLICE_KEYS)]
        waiting = Deferred.fromCoroutine(anext(self.mirror))
        self.pauses.clear()
        waiting.cancel()
        self.failureResultOf(waiting)
        events = self.start_loop()
        self.run_slices()
        self.assertEqual(KEYS, first_keys + [key for _, key in events])

    def test_cancelling_during_the_load_closes_the_watch_and_applies_nothing(self):
        synced = self.mirror.synced
        self.mirror.cancel()
        self.failureResultOf(synced, StoppedError)
        self.assertEqual(((0, False, []), {}), (self.state(), self.client._resources_to_close))

    def test_watch_has_a_fingerprint_during_the_load_and_then_that_of_the_newest_record(self):
        self.mirror.cancel()
        self.pauses.clear()
        self.result(self.client.put(KEYS[4], "new"))
        self.mirror = self.client.mirror(*prefix("m/"))
        self.cluster.advance(0.1)
        (stream,) = (one for one in self.client._resources_to_close if one is not self.mirror._replica)
        self.assertEqual([KEYS[0], KEYS[4], KEYS[4]], self.run_slices(lambda: stream.fingerprint.key))
        self.assertEqual(KEYS[4], stream.fingerprint.key)

    def test_copy_after_one_change_shares_the_other_records_and_stays_frozen(self):
        self.run_slices()
        before = self.mirror.copy()
        self.patch(mirror_module.MirrorReplica, "_copy_all_records", lambda _: self.fail("copied all keys"))
        self.result(self.client.put(KEYS[0], "new"))
        self.cluster.advance(0.1)
        after = self.mirror.copy()
        self.assertEqual((b"old", b"new"), (before[KEYS[0]].value, after[KEYS[0]].value))
        self.assertIs(after, self.mirror.copy())
