"""Watches, mirrors and waiting recipes after the store's revision has gone back."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix, txn
from twistedetcd.client import watch as watch_module
from twistedetcd.client.watch import WATCH_PATH
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.testing.cluster import SimulatedCluster

LARGE_VALUE = b"x" * 100_000


class RestoreTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = SimulatedCluster()  # not closed, because its invariants forbid a rollback
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.machine = self.cluster._machine_named("m1")

    def back_up(self):
        """Copy the member's disk, then move the revision well past that of the copy."""
        self.cluster.advance(1)
        self.backup = self.machine.files.crashed(1.0)
        for _ in range(20):
            self.result(self.client.put("noise", ""))

    def restore(self):
        self.cluster.advance(1)
        self.cluster.crash("m1")
        self.machine.files = self.machine._install_disk_hooks(self.backup)
        self.cluster.heal()

    def test_watch_raises_and_names_the_cause(self):
        self.back_up()
        waiting = self.client.watch("a").next()
        self.restore()
        self.assertIn(
            "went back from 21 to 1", str(self.assertRaises(errors.CompactedError, self.result, waiting))
        )

    def test_mirror_yields_the_differences_even_if_a_revision_was_used_again(self):
        self.cluster.advance(1)
        empty = self.machine.files.crashed(1.0)
        for key in ("m/a", "m/b"):
            self.result(self.client.put(key, "old"))
        self.back_up()
        self.backup, mirror = empty, self.client.mirror(*prefix("m/"))
        events = aiter(mirror)
        self.assertEqual([2, 3], [self.result(anext(events)).kv.mod_revision for _ in range(2)])
        self.restore()
        self.assertEqual(2, self.result(self.cluster.client().put("m/a", "new")))
        deleted, changed = (self.result(anext(events)) for _ in range(2))
        self.assertEqual((Event.DELETE, b"m/b", b"new"), (deleted.type, deleted.kv.key, changed.kv.value))
        self.assertEqual(({b"m/a": changed.kv}, 2), (mirror.records, mirror.revision))

    def test_catch_up_waits_for_the_reload_even_if_a_loop_holds_it_back(self):
        self.back_up()
        self.result(self.client.put("m/a", "lost"))
        mirror = self.client.mirror(*prefix("m/"))
        events = aiter(mirror)
        self.result(anext(events))
        self.restore()
        catching_up = mirror.catch_up()
        self.cluster.advance(3)
        self.assertNoResult(catching_up)
        self.assertEqual(Event.DELETE, self.result(anext(events)).type)
        self.result(catching_up)
        self.assertEqual({}, mirror.records)

    def test_catch_up_does_not_trust_a_silent_watch_of_a_store_that_has_gone_back(self):
        self.back_up()
        self.patch(self.client.channel, "open", lambda *_: Mock(ended=Deferred()))
        mirror = self.client.mirror("noise")
        self.result(mirror.synced)
        self.restore()
        catching_up = mirror.catch_up()
        self.cluster.advance(3)
        self.assertNoResult(catching_up)

    def test_catch_up_waits_for_the_watch_if_another_history_has_reached_the_same_revision(self):
        self.back_up()
        mirror = self.client.mirror("noise")
        self.result(mirror.synced)
        dial = self.patch(self.client.channel, "open", lambda *_: Mock(ended=fail(errors.NoLeaderError())))
        self.restore()
        while self.result(self.client.put("noise", "new")) < mirror.revision:
            pass
        catching_up = mirror.catch_up()
        self.cluster.advance(1)
        self.assertNoResult(catching_up)
        dial.restore()
        self.result(catching_up)
        self.assertEqual(b"new", mirror.records["noise"].value)

    def refill_while_cut_off(self, *keys):
        """Restore the backup, and write past the old revision before the client reconnects."""
        self.cluster.advance(1)
        self.cluster.crash("m1")
        dial = self.patch(self.client.channel, "open", lambda *_: Mock(ended=fail(errors.NoLeaderError())))
        self.restore()
        other = self.cluster.client()
        for key in (*keys, *["noise"] * 30):
            self.result(other.put(key, "new"))
        dial.restore()

    def test_watch_gets_no_event_of_a_store_that_has_grown_past_its_revision(self):
        self.back_up()
        watches = [
            self.client.watch(*prefix("m/")),
            self.client.watch(*prefix("m/"), only="put"),
            self.client.prefixed("m/").watch(*prefix("")),
        ]
        self.cluster.advance(1)
        self.result(self.client.put("m/a", "old"))
        for watch in watches:
            self.assertEqual(b"old", self.result(watch.next()).kv.value)
        self.refill_while_cut_off(*["m/a"] * 30)
        for watch in watches:
            self.assertIn(
                "restored", str(self.assertRaises(errors.CompactedError, self.result, watch.next()))
            )

    def test_mirror_that_has_seen_no_event_follows_a_store_that_has_grown_past_its_revision(self):
        self.back_up()
        self.result(self.client.put("m/old", ""))
        mirror = self.client.mirror(*prefix("m/"))
        self.result(mirror.synced)
        self.refill_while_cut_off("m/new")
        self.cluster.advance(5)
        self.assertEqual(([b"m/new"], True), (list(mirror.records), mirror.is_connected))

    def test_small_mirror_notices_one_edited_value_in_a_store_that_was_filled_again(self):
        self.back_up()
        for key, value in (("m/edited", "old"), ("m/last", "new")):
            self.result(self.client.put(key, value))
        mirrors = [self.client.mirror(*prefix("m/")), self.client.prefixed("m/").mirror(*prefix(""))]
        self.refill_while_cut_off(*["noise"] * 20, "m/edited", "m/last")
        self.cluster.advance(5)
        for mirror in mirrors:
            self.assertEqual([b"new", b"new"], [record.value for record in mirror.records.values()])

    def test_small_mirror_gets_each_event_that_it_has_missed_in_the_same_store(self):
        for key in ("m/kept", "m/changed", "m/deleted"):
            self.result(self.client.put(key, "old"))
        events = aiter(self.client.mirror(*prefix("m/")))
        for _ in range(3):
            self.result(anext(events))
        dial = self.patch(self.client.channel, "open", lambda *_: Mock(ended=fail(errors.NoLeaderError())))
        self.restart()
        other = self.cluster.client()
        self.result(other.delete("m/deleted"))
        for key in ("m/changed", "m/changed", "m/added"):
            self.result(other.put(key, "new"))
        dial.restore()
        self.assertEqual([5, 6, 7, 8], [self.result(anext(events)).kv.mod_revision for _ in range(4)])

    def restart(self):
        self.cluster.crash("m1")
        self.cluster.heal()

    def test_watch_continues_in_the_same_store_whatever_became_of_its_last_put(self):
        client = self.client.prefixed("m/")
        watch = client.watch(*prefix(""))
        self.result(watch.begun)
        for write, event_count in (
            (lambda: client.put("a", "1"), 1),
            (lambda: client.delete("a"), 1),
            (lambda: self.client.txn([], [txn.put("m/z", ""), txn.delete("m/z", b"")]), 2),
            (lambda: client.put("a", "2").addCallback(self.client.compact), 1),
            (lambda: client.put("b", "").addCallback(lambda _: client.delete("b")), 2),
            (lambda: client.delete("a").addCallback(lambda _: self.compact_everything()), 1),
            (lambda: client.put("a", "3"), 1),
        ):
            self.result(write())
            self.assertEqual(event_count, len(self.result(watch.batch())))
            self.restart()
            self.cluster.advance(3)

    def test_watch_of_puts_continues_if_its_last_put_was_deleted_by_the_same_transaction(self):
        watch = self.client.watch(*prefix("m/"), only="put")
        self.result(watch.begun)
        for value in (b"small", LARGE_VALUE, b"last"):
            self.result(self.client.txn([], [txn.put("m/z", value), txn.delete("m/z", b"")]))
            self.assertEqual(value, self.result(watch.next()).kv.value)
            self.restart()
            self.cluster.advance(3)

    def test_watch_of_puts_gets_no_event_of_a_store_that_lacks_its_last_put(self):
        self.back_up()
        watches = [self.client.watch(key, only="put") for key in ("never again", "later")]
        self.cluster.advance(1)
        for key in ("never again", "later"):
            self.result(self.client.put(key, "old"))
        for watch in watches:
            self.result(watch.next())
        self.refill_while_cut_off(*["noise"] * 30, "later")
        for watch in watches:
            self.assertRaises(errors.CompactedError, self.result, watch.next())

    def test_mirror_notices_another_large_value_at_the_same_revision(self):
        self.back_up()
        self.result(self.client.put("m/a", LARGE_VALUE))
        mirror = self.client.mirror(*prefix("m/"))
        self.result(mirror.synced)
        revision = mirror.records["m/a"].mod_revision
        self.refill_while_cut_off(*["noise"] * 20, "m/a")
        self.cluster.advance(5)
        self.assertEqual(revision, mirror.records["m/a"].mod_revision)
        self.assertEqual(b"new", mirror.records["m/a"].value)

    def compact_everything(self):
        return self.client.range("a").addCallback(
            lambda response: self.client.compact(response.header.revision)
        )

    def test_backlog_during_a_slow_check_takes_bounded_memory_and_arrives_in_order(self):
        self.patch(watch_module, "BUFFERED_EVENTS_MAX", 2)
        watch, other = self.client.watch("a", revision=1), self.cluster.client()
        self.result(other.put("a", "0"))
        self.result(watch.next())
        call, released = self.client.channel.call, Deferred()
        slow = self.patch(
            self.client.channel, "call", lambda *request: released.addCallback(lambda _: call(*request))
        )
        self.restart()
        self.cluster.advance(3)
        first = watch.next()
        for number in range(1, 9):
            self.result(other.put("a", str(number)))
        self.assertNoResult(first)
        self.assertLess(len(watch._watch_stream._held_responses.responses), 8)
        slow.restore()
        released.callback(None)
        events = [self.result(first), *(self.result(watch.next()) for _ in range(7))]
        self.assertEqual(list(range(1, 9)), [int(event.kv.value) for event in events])

    def test_check_that_a_rate_limit_refuses_is_repeated_on_the_same_stream(self):
        watch, channel = self.client.watch("a", revision=1), self.client.channel
        self.result(self.client.put("a", "0"))
        self.result(watch.next())
        refusal = errors.EtcdError.told(errors.Code.RESOURCE_EXHAUSTED, "too many")
        limit = self.patch(channel, "call", lambda *_: fail(refusal))
        self.restart()
        self.cluster.advance(3)
        self.patch(channel, "open", Mock(side_effect=AssertionError("reopened")))
        self.cluster.advance(3)
        limit.restore()
        self.result(self.client.put("a", "1"))
        self.assertEqual(b"1", self.result(watch.next()).kv.value)

    def test_check_that_takes_longer_than_the_call_timeout_is_given_more_time(self):
        """Many watches read their large values at once, and share a slow link."""
        watch, channel, clock = self.client.watch("a", revision=1), self.client.channel, self.cluster.clock
        self.result(self.client.put("a", "0"))
        self.result(watch.next())
        call, default_seconds, needed_seconds = channel.call, 1, 3

        def call_slowly(path, request, seconds=None):
            if (seconds := seconds or default_seconds) < needed_seconds:
                return deferLater(clock, seconds, fail, errors.CallTimeoutError())
            return deferLater(clock, needed_seconds, call, path, request)

        self.patch(channel, "call", call_slowly)
        self.restart()
        self.result(self.cluster.client().put("a", "1"))
        waiting = watch.next()
        self.cluster.advance(15)
        self.assertEqual(b"1", self.successResultOf(waiting).kv.value)

    def test_records_of_a_mirror_take_text_as_a_key(self):
        self.result(self.client.put("é", "on"))
        mirror = self.client.mirror("é")
        self.result(mirror.synced)
        for records in (mirror.records, mirror.copy()):
            self.assertEqual((b"on", b"on"), (records["é"].value, records.get("é").value))
            self.assertEqual((True, False, 7), ("é" in records, "no" in records, records.get("no", 7)))
            self.assertEqual((["é".encode()], False), (list(records), "é" in records.keys()))  # noqa: SIM118

    def test_restore_between_a_mirrors_read_and_its_watch_is_noticed(self):
        self.back_up()
        read, response = self.client.range, Deferred()
        patch = self.patch(self.client, "range", lambda *_: response)
        mirror, stale = self.client.mirror("noise"), self.result(read("noise"))
        patch.restore()
        self.restore()
        response.callback(stale)
        self.cluster.advance(10)
        self.assertEqual(({}, True), (mirror.records, mirror.is_connected))

    @extended
    def test_waiters_whose_keys_were_restored_look_again(self):
        client, other = self.client, self.cluster.client()
        holders = [self.result(one.acquire()) for one in (other.lock("L"), other.semaphore("S", 1))]
        registration = self.result(client.register("R", "here", 60))
        waiting = [client.lock("L").acquire(), client.semaphore("S", 1).acquire(), client.queue("Q").take()]
        self.back_up()
        self.result(client.compact(self.result(client.put("noise", ""))))
        self.cluster.crash("m1")  # the watches resume at the high revision, as those of an old process do
        self.cluster.heal()
        self.cluster.advance(6)
        waiting.append(Deferred.fromCoroutine(self.first_leader()))
        self.restore()
        self.result(other.queue("Q").put("job"))
        self.result(other.election("E").campaign("leader"))
        self.result(other.delete(registration.key))
        for holder in holders:
            self.result(holder.release())
        _, _, job, leader = (self.result(one, 8) for one in waiting)
        self.cluster.advance(6)
        self.assertEqual((b"job", b"leader"), (job.value, leader.value))
        self.assertEqual(b"here", self.result(client.get("R")).value)
        self.result(job.finish())

    async def first_leader(self):
        return await anext(self.client.election("E").observe())

    def test_watch_that_starts_in_the_future_waits(self):
        waiting = self.client.watch("a", revision=3).next()
        self.cluster.advance(1)
        self.cluster.crash("m1")
        self.cluster.heal()
        self.cluster.advance(6)
        for value in "12":
            self.result(self.client.put("a", value))
        self.assertEqual(b"2", self.result(waiting).kv.value)

    def test_lagging_member_ends_no_watch_even_if_the_read_fails_at_first(self):
        channel, open_stream = self.client.channel, self.client.channel.open
        self.back_up()
        mirror, watch, reads = self.client.mirror("a"), self.client.watch("a"), []

        def lag(received, response):
            response.header.revision = 1
            received(response)

        def open_lagging(path, received):
            return open_stream(path, (lambda one: lag(received, one)) if path == WATCH_PATH else received)

        self.cluster.advance(1)
        self.patch(channel, "open", open_lagging)
        patch = self.patch(channel, "call", lambda *_: reads.append(Deferred()) or reads[-1])
        self.cluster.crash("m1")
        self.cluster.heal()
        self.cluster.advance(6)
        self.assertEqual((2, False), (len(reads), mirror.is_connected))
        patch.restore()
        for read in reads:
            read.errback(errors.CallTimeoutError())
        self.cluster.advance(6)
        self.assertTrue(mirror.is_connected)
        self.result(self.client.put("a", "1"))
        self.assertEqual(b"1", self.result(watch.next()).kv.value)
