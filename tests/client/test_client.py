"""The high-level client, against an in-process member with a fake clock."""

import copy
import threading
import weakref
from collections.abc import Callable, Coroutine
from typing import Any
from unittest import mock

from twisted.internet import reactor
from twisted.internet.defer import CancelledError, Deferred, fail, gatherResults
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer
from zope.interface.verify import verifyObject

from tests.garbage import stop_collector
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.methods import methods
from twistedetcd.client.channel import connect
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.lease import Lease
from twistedetcd.client.retry import UnansweredError
from twistedetcd.client.txn import Key, delete, get, prefix, put
from twistedetcd.client.watch import Watch, WatchStream
from twistedetcd.errors import (
    CompactedError,
    EmptyKeyError,
    EtcdError,
    LeaseNotFoundError,
    PermissionDeniedError,
    RequestTooLargeError,
    StoppedError,
)
from twistedetcd.interfaces import IChannel, IEtcdClient
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.protocols.tls import TLSOptions
from twistedetcd.util.monotonic import seconds_since_boot

LEASE_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"


class ClientCase(SynchronousTestCase):
    """One member."""

    def setUp(self) -> None:
        self.running = MemberHarness().start()
        self.running.pump(0.2)
        self.channel = InProcessChannel(methods(self.running.member, 128), self.running.clock)
        self.client = EtcdClient(self.channel, self.running.clock)

    def result[T](self, pending: Deferred[T] | Coroutine[Any, Any, T], seconds: float = 1.0) -> T:
        """Advance the clock for up to ``seconds``, and return the result."""
        done = pending if isinstance(pending, Deferred) else Deferred.fromCoroutine(pending)
        for _ in range(round(seconds * 100)):
            if done.called and not done.paused:
                break
            self.running.pump(0.01)
        result: T = self.successResultOf(done)
        return result

    def error_of(self, pending: Deferred[Any], error_class: type[Exception]) -> Any:
        """Advance the clock until the Deferred fails, and return its error."""
        for _ in range(100):
            if pending.called:
                break
            self.running.pump(0.01)
        return self.failureResultOf(pending, error_class).value


class KeyTests(ClientCase):
    """Keys and transactions."""

    def test_client_provides_the_etcd_client_interface(self) -> None:
        verifyObject(IEtcdClient, self.client)

    def test_in_process_fast_path_gives_the_same_results_as_the_general_path(self) -> None:
        running = self.running
        channel = InProcessChannel(methods(running.member, 128), running.clock, member=running.member)
        client = EtcdClient(channel, running.clock)
        self.result(client.put(b"a", b"1"))
        record = self.result(self.client.get(b"a"))
        self.assertEqual(record, self.result(client.get(b"a")))
        self.assertEqual([record], list(self.result(client.range(b"a")).kvs))
        self.assertIsNone(self.result(client.get(b"b")))
        puts = [client.put(b"a", b"%d" % number) for number in range(3)]
        revisions = [self.result(put) for put in puts]
        self.assertEqual([record.mod_revision + 1 + number for number in range(3)], revisions)
        self.assertEqual(revisions[-1], self.result(self.client.get(b"a")).mod_revision)
        self.error_of(client.put(b"a", b"", lease=1), LeaseNotFoundError)
        self.error_of(client.put(b"a", bytes(2 << 20)), RequestTooLargeError)
        for call in (client.get, lambda key: client.put(key, b"")):
            self.error_of(call(b""), EmptyKeyError)
            cancelled = call(b"a")
            cancelled.cancel()
            self.failureResultOf(cancelled, CancelledError)
        waiting = [client.get(b"a"), client.put(b"a", b"")]
        closing = client.close()
        for call in waiting:
            self.error_of(call, StoppedError)
        self.result(closing)
        self.error_of(client.get(b"a"), StoppedError)
        self.error_of(client.put(b"a", b""), StoppedError)
        self.running.pump(0.1)
        self.assertEqual({}, channel.calls_in_flight)

    def test_keys_can_be_put_read_listed_and_deleted(self) -> None:
        client = self.client
        self.assertIsNone(self.result(client.get(b"a")))
        first = self.result(client.put(b"a", b"1"))
        self.assertEqual(first + 1, self.result(client.put(b"a", b"2")))
        record = self.result(client.get(b"a"))
        assert record is not None
        self.assertEqual((b"2", first), (record.value, record.create_revision))
        earlier = self.result(client.get(b"a", revision=first))
        assert earlier is not None
        self.assertEqual(b"1", earlier.value)
        for number in range(5):
            self.result(client.put(b"jobs/%d" % number, b"x"))
        page = self.result(client.range(*prefix(b"jobs/"), limit=3, keys_only=True))
        self.assertEqual([b"jobs/0", b"jobs/1", b"jobs/2"], [kv.key for kv in page.kvs])
        self.assertEqual((True, 5), (page.more, page.count))
        self.assertEqual(6, self.result(client.range(b"a", b"")).count)
        self.assertEqual(5, self.result(client.delete(*prefix(b"jobs/"))))
        self.assertEqual(0, self.result(client.delete(b"jobs/1")))

    def test_prefix_range_handles_empty_prefixes_and_trailing_ff_bytes(self) -> None:
        for start, expected in (
            (b"a", (b"a", b"b")),
            (b"a\xff", (b"a\xff", b"b")),
            (b"\xff\xff", (b"\xff\xff", b"")),
            (b"", (b"\0", b"")),
        ):
            self.assertEqual(expected, prefix(start))

    def test_server_errors_and_wrong_argument_types_raise_specific_errors(self) -> None:
        self.error_of(self.client.put(b"", b"1"), EmptyKeyError)
        lease: Any = self.result(self.client.lease(60))
        lease_hint = f"pass its id, {lease.id}"
        for wrong, hint in (
            (lambda: Key(b"a").value == 1, "must be str or bytes"),
            (lambda: Key(b"a").version < b"1", "a version must be a number"),
            (lambda: Key(b"a").lease == lease, lease_hint),
            (lambda: Key(b"a").value >= b"1", "only be compared with ==, !=, < or >"),
            (lambda: self.client.txn([Key(b"a")], []), "expects conditions, such as"),
            (lambda: self.client.txn([True], []), "expects conditions, such as"),
            (lambda: self.client.txn(True, []), "expects a list of conditions"),
            (lambda: self.client.txn([], [Key(b"a").version == 0]), "expects requests, such as"),
            (lambda: put(b"a", b"1", lease), lease_hint),
            (lambda: self.client.put(b"a", b"1", lease), lease_hint),
        ):
            self.assertIn(hint, str(self.assertRaises(TypeError, wrong)))
        self.result(self.client.put(b"a", b"1"))
        self.result(self.client.put(b"a", b"2"))
        self.result(self.client.compact(3))
        self.error_of(self.client.get(b"a", revision=2), CompactedError)

    def test_conditions_support_less_or_equal_and_greater_or_equal(self) -> None:
        """etcd has no such comparisons, so the client emulates them."""
        self.result(self.client.put(b"a", b"1"))
        version = Key(b"a").version
        for condition in (version <= 1, version >= 1):
            self.assertTrue(self.result(self.client.txn([condition], [])).succeeded)
        for condition in (version <= 0, version >= 2):
            self.assertFalse(self.result(self.client.txn([condition], [])).succeeded)

    def test_txn_runs_the_branch_that_its_conditions_select(self) -> None:
        missing = [Key(b"a").version == 0]
        taken = self.result(self.client.txn(missing, [put(b"a", b"1"), put(b"b", b"2")], [get(b"a")]))
        self.assertTrue(taken.succeeded)
        again = self.result(self.client.txn(missing, [put(b"a", b"1")], [get(b"a")]))
        self.assertEqual((False, b"1"), (again.succeeded, again.responses[0].response_range.kvs[0].value))
        revision = taken.header.revision
        for condition, holds in (
            (Key(b"a").value == b"1", True),
            (Key(b"a").value != b"1", False),
            (Key(b"a").value < b"2", True),
            (Key(b"a").mod_revision > revision, False),
            (Key(b"a").create_revision == revision, True),
            (Key(b"a").lease == 0, True),
            (Key(*prefix(b"")).version == 1, True),
            (Key(*prefix(b"nothing/")).version == 0, True),
        ):
            self.assertEqual(holds, self.result(self.client.txn([condition], [])).succeeded, condition)
        self.result(self.client.txn([], [delete(*prefix(b""))]))
        self.assertEqual(0, self.result(self.client.range(*prefix(b""))).count)

    def test_atomically_reruns_the_function_after_a_conflicting_write(self) -> None:
        calls: list[bytes | None] = []

        async def count(txn: Any) -> int:
            before = await txn.get(b"n")
            calls.append(before)
            if len(calls) == 1:
                await self.client.put(b"n", b"5")
            number = int(before or b"0") + 1
            txn.put(b"n", b"%d" % number)
            assert await txn.get(b"n") == b"%d" % number
            return number

        self.assertEqual(6, self.result(self.client.atomically(count)))
        self.assertEqual([None, b"5"], calls)


class ArgumentTests(ClientCase):
    def test_conditions_and_operations_may_come_from_generators(self) -> None:
        for expected in (b"then", b"otherwise"):
            response = self.client.txn(
                (Key(key).version == 0 for key in "ab"),
                (put(key, "then") for key in "ab"),
                (put(key, "otherwise") for key in "ab"),
            )
            self.assertEqual(expected == b"then", self.result(response).succeeded)
            self.assertEqual(
                [expected] * 2, [kv.value for kv in self.result(self.client.range("a", "c")).kvs]
            )

    def test_conditions_have_no_truth_value(self) -> None:
        version = Key("a").version
        for wrong in (
            lambda: 0 < version < 5,
            lambda: version > 0 and version != 5,
            lambda: version == 0 or version > 5,
            lambda: not version > 0,
            lambda: version in (1, 2),
        ):
            self.assertIn("list each condition", str(self.assertRaises(TypeError, wrong)))

    def test_tls_options_keep_names_from_a_generator(self) -> None:
        names: Any = iter(["a"])
        self.assertEqual(TLSOptions(allowed_cns=("a",)), TLSOptions(allowed_cns=names))

    def test_peer_urls_may_be_any_iterable_or_one_string(self) -> None:
        urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
        with mock.patch.object(self.client, "call") as call:
            for given in (iter(urls), dict.fromkeys(urls).keys(), ",".join(urls)):
                self.client.add_member(given)
                self.assertEqual(urls, list(call.call_args.args[1].peerURLs))


class CopyTests(ClientCase):
    def test_shallow_copy_shares_the_connection_or_the_records(self):
        self.result(copy.copy(self.client).put("k", "v"))
        mirror = self.client.mirror("k")
        self.addCleanup(mirror.cancel)
        self.result(mirror.wait_synced())
        self.assertEqual(b"v", copy.copy(mirror).records[b"k"].value)


class PrefixTests(ClientCase):
    """Prefixed clients."""

    def test_prefixed_client_reaches_no_keys_outside_its_prefix(self) -> None:
        """Responses omit the prefix."""
        shop = self.client.prefixed(b"shop/")
        for key in (b"a", b"shop", b"shop/", b"shop0", b"z"):
            self.result(self.client.put(key, b"others"))
        watch = shop.watch(*prefix(b""))
        self.result(shop.put(b"1", b"one"))
        found = self.result(
            shop.txn(
                [Key(b"1").value == b"one", Key(*prefix(b"")).version == 1],
                [get(*prefix(b"")), get(b"0", b"2"), put(b"2", b"two"), delete(b"1")],
            )
        )
        self.assertTrue(found.succeeded)
        seen = [[record.key for record in part.response_range.kvs] for part in found.responses[:2]]
        self.assertEqual([[b"1"], [b"1"]], seen)
        events = [self.result(watch.next()) for _ in range(3)]
        self.assertEqual([b"1", b"2", b"1"], [event.kv.key for event in events if event])
        self.assertEqual(1, self.result(shop.delete(*prefix(b""))))
        self.assertEqual(5, self.result(self.client.range(*prefix(b""))).count)
        for wrong in (1, None):
            self.assertRaises(TypeError, self.client.prefixed, wrong)
        for empty_key_call in (shop.get(b""), shop.put(b"", b""), shop.txn([], [delete(b"")])):
            self.error_of(empty_key_call, EmptyKeyError)

    def test_prefixed_client_prefixes_lock_keys_and_closes_without_closing_its_parent(self) -> None:
        shop = self.client.prefixed(b"shop/")
        lock = self.result(shop.lock(b"L").acquire())
        self.assertTrue(self.result(self.client.lock(b"L").try_acquire()))
        assert lock.lease is not None
        request = LeaseTimeToLiveRequest(ID=lock.lease.id, keys=True)
        time_to_live = self.result(shop.channel.call("/etcdserverpb.Lease/LeaseTimeToLive", request))
        self.assertEqual([lock.key], list(time_to_live.keys))
        self.assertIsNotNone(self.result(self.client.get(b"shop/" + lock.key)))
        waiting = shop.watch(b"a").next()
        self.result(shop.close())
        self.error_of(waiting, StoppedError)
        self.error_of(shop.get(b"a"), StoppedError)
        self.result(self.client.put(b"a", b"1"))

    def test_prefixed_client_grants_only_keys_under_its_prefix(self) -> None:
        self.result(self.client.add_role("r"))
        inner = self.client.prefixed("shop/").prefixed("a/")
        for outside in (
            prefix(""),
            prefix("a/"),
            prefix("shop/"),
            ("shop/a/", ""),
            ("shop/a/", "shop/b"),
            ("shop/b",),
        ):
            self.error_of(inner.grant_permission("r", "read", *outside), ValueError)
        self.assertEqual([], list(self.result(self.client.role_permissions("r"))))
        for inside in (prefix("shop/a/"), prefix("shop/a/b"), ("shop/a/key",)):
            self.result(inner.grant_permission("r", "read", *inside))
        self.result(self.client.prefixed("").grant_permission("r", "read", *prefix("")))
        self.assertEqual(4, len(self.result(self.client.role_permissions("r"))))


class WatchTests(ClientCase):
    """Watches and mirrors."""

    def test_watch_delivers_each_event_once_from_the_requested_revision(self) -> None:
        self.result(self.client.put(b"a", b"1"))
        self.result(self.client.put(b"a", b"2"))
        watch = self.client.watch(b"a", revision=2, prev_kv=True)
        self.assertEqual([b"1", b"2"], [self.next(watch).kv.value for _ in range(2)])
        waiting = watch.next()
        self.running.pump(0.1)
        self.assertNoResult(waiting)
        self.result(self.client.delete(b"a"))
        event = self.result(waiting)
        assert event is not None
        self.assertEqual((Event.DELETE, b"2"), (event.type, event.prev_kv.value))
        watch.cancel()
        self.assertIsNone(self.result(watch.next()))
        seen: list[bytes] = []
        others = self.client.watch(*prefix(b"b"))
        consuming = others.each(lambda event: seen.append(event.kv.key))
        self.result(others.begun)
        for key in (b"b1", b"c", b"b2"):
            self.result(self.client.put(key, b""))
        others.cancel()
        self.result(consuming)
        self.assertEqual([b"b1", b"b2"], seen)

    def next(self, watch: Any) -> Any:
        return self.result(watch.next())

    def test_duplicate_event_fails_the_watch(self) -> None:
        channel = _ManualChannel()
        watch = Watch(channel, Clock(), WatchCreateRequest(key=b"a", start_revision=5))
        responses = [
            WatchResponse(events=[{"kv": {"key": b"a", "mod_revision": number}}]) for number in (6, 6)
        ]
        for response in responses:
            channel.received(response)
        self.assertEqual(6, self.successResultOf(watch.next()).kv.mod_revision)
        error = self.failureResultOf(watch.next(), EtcdError).value
        self.assertEqual("watch events out of order: got revisions 6 to 6 after 6", str(error))

    def test_unread_watch_buffers_a_bounded_number_of_bytes_and_misses_nothing(self) -> None:
        self.patch(__import__("twistedetcd.client.watch", fromlist=["x"]), "BUFFERED_BYTES_MAX", 5000)
        watch = self.client.watch(b"k")
        self.result(watch.begun)
        for in_batches in (False, True, False):
            revisions = [self.result(self.client.put(b"k", bytes(1000))) for _ in range(20)]
            self.assertEqual(5, len(watch._watch_stream._buffered_events))
            events: list[Event] = []
            while len(events) < len(revisions):
                events += self.result(watch.batch()) if in_batches else [self.next(watch)]
            self.assertEqual(revisions, [event.kv.mod_revision for event in events])
            self.running.pump(0.5)

    def test_slow_watch_consumer_uses_bounded_memory_and_misses_nothing(self) -> None:
        self.patch(__import__("twistedetcd.client.watch", fromlist=["x"]), "BUFFERED_EVENTS_MAX", 10)
        watch = self.client.watch(b"k")
        self.result(watch.begun)
        for number in range(100):
            self.result(self.client.put(b"k", b"%d" % number))
        self.assertLess(len(watch._watch_stream._buffered_events), 20)
        self.assertEqual(
            [b"%d" % number for number in range(100)], [self.next(watch).kv.value for _ in range(100)]
        )

    def test_watch_rejected_by_the_server_raises_the_matching_error(self) -> None:
        channel = _ManualChannel()
        watch = Watch(channel, Clock(), WatchCreateRequest(key=b"a"))
        reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        channel.received(WatchResponse(canceled=True, cancel_reason=reason))
        self.failureResultOf(watch.next(), PermissionDeniedError)

    def test_backlog_reaches_many_in_process_watches_in_small_responses(self) -> None:
        responses: list[WatchResponse] = []
        for _ in range(50):
            call = self.channel.open("/etcdserverpb.Watch/Watch", responses.append)
            call.send(WatchRequest(create_request={"key": b"k"}), lasts=True)
        self.result(gatherResults([self.client.put(b"k", b"v") for _ in range(200)]))
        self.running.pump(0.1)
        self.assertEqual(50 * 200, sum(len(response.events) for response in responses))
        self.assertIn(max(len(response.events) for response in responses), range(2, 30))

    def test_cancelling_a_key_range_mirror_before_its_initial_load_ends_iteration(self) -> None:
        mirror = self.client.mirror(*prefix(b""))
        waiting = Deferred.fromCoroutine(mirror.__anext__())
        mirror.cancel()
        self.error_of(waiting, StopAsyncIteration)

    def test_compaction_fails_a_watch_but_a_key_range_mirror_reloads_and_yields_changes(self) -> None:
        for number in range(5):
            self.result(self.client.put(b"k", b"%d" % number))
        self.result(self.client.compact(5))
        watch = self.client.watch(b"k", revision=2)
        self.error_of(watch.next(), CompactedError)
        mirror = self.client.mirror(*prefix(b"k"))
        first = self.result(mirror.__anext__())
        self.assertEqual((b"4", Event.PUT), (first.kv.value, first.type))
        # The mirror's watch is interrupted, and the changes that it misses are compacted.
        [stream] = [one for one in self.client._resources_to_close if isinstance(one, WatchStream)]
        stream._close_stream()
        self.result(self.client.delete(b"k"))
        self.result(self.client.put(b"k2", b"new"))
        self.result(self.client.compact(self.running.store.revision))
        real_range = self.client.range
        range_functions = [lambda *args: fail(UnansweredError("nobody"))] * 3 + [real_range] * 2
        self.patch(self.client, "range", lambda *args: range_functions.pop(0)(*args))  # the first reads fail
        stream._open_stream()
        changes = [self.result(mirror.__anext__()) for _ in range(2)]
        self.assertEqual(
            [(Event.DELETE, b"k"), (Event.PUT, b"k2")], [(change.type, change.kv.key) for change in changes]
        )
        self.assertEqual({b"k2"}, {*mirror.records})
        mirror.cancel()


@implementer(IChannel)
class _ManualChannel:
    """A channel whose latest stream gets a response only when the test calls ``received``."""

    closed = False

    def __init__(self) -> None:
        self.calls: list[Any] = []

    def open(self, path: str, received: Callable[[Any], None]) -> Any:
        self.received = received
        self.calls.append(mock.Mock(ended=Deferred()))
        return self.calls[-1]


class LeaseTests(ClientCase):
    """Leases, locks and elections."""

    def test_lease_is_kept_alive_until_revoking_it_deletes_its_keys(self) -> None:
        lease = self.result(self.client.lease(5))
        self.result(self.client.put(b"a", b"1", lease.id))
        self.running.pump(30)
        self.assertIsNotNone(self.result(self.client.get(b"a")))
        self.assertNoResult(lease.ended)
        self.result(lease.revoke())
        self.assertIsNone(self.result(self.client.get(b"a")))
        self.successResultOf(lease.ended)
        self.result(lease.revoke())

    def test_lease_revoked_by_another_client_ends_at_the_next_renewal(self) -> None:
        lease = self.result(self.client.lease(6))
        other = self.result(self.client.lease(6))
        other.id = lease.id
        self.result(other.revoke())
        self.running.pump(2.1)
        self.successResultOf(lease.ended)
        self.error_of(self.client.put(b"a", b"1", lease.id), LeaseNotFoundError)

    def test_client_uses_a_monotonic_clock_and_leaves_no_thread_after_close(self) -> None:
        before = set(threading.enumerate())
        client = EtcdClient(connect(reactor, ["127.0.0.1:1"]), reactor)
        self.assertAlmostEqual(seconds_since_boot(), client.clock.seconds(), places=0)
        self.successResultOf(client.close())
        self.assertEqual(before, set(threading.enumerate()))

    def test_lease_ttl_counts_from_when_the_keepalive_was_sent(self) -> None:
        """The next keepalive is due a third of the TTL later."""
        clock, channel = Clock(), _ManualChannel()
        lease = Lease(channel, clock, 1, 9)
        clock.advance(0.9)
        channel.received(LeaseKeepAliveResponse(ID=1, TTL=9))
        clock.advance(2)
        self.assertEqual([1], [call.send.call_count for call in channel.calls])
        clock.pump([0.1] * 60)
        self.assertNoResult(lease.ended)
        clock.advance(0.2)
        self.successResultOf(lease.ended)

    def test_unanswered_keepalive_is_retried_on_a_new_stream(self) -> None:
        clock, channel = Clock(), _ManualChannel()
        lease = Lease(channel, clock, 1, 9)
        clock.pump([0.25] * 26)
        self.assertEqual(5, len(channel.calls))
        self.assertEqual([True] * 4 + [False], [call.ended.called for call in channel.calls])
        channel.received(LeaseKeepAliveResponse(ID=1, TTL=9))
        clock.pump([0.5] * 15)
        self.assertNoResult(lease.ended)

    def test_a_late_renewal_of_a_long_lease_is_accepted(self) -> None:
        """Thousands of leases take seconds to renew after a pause; retrying each second would starve them."""
        clock, channel = Clock(), _ManualChannel()
        lease = Lease(channel, clock, 1, 45, requested_at=-15)
        clock.pump([1] * 5)
        self.assertEqual([False], [call.ended.called for call in channel.calls])
        channel.received(LeaseKeepAliveResponse(ID=1, TTL=45))
        clock.pump([1] * 39)
        self.assertNoResult(lease.ended)

    def test_client_that_was_blocked_waits_for_the_keepalive_response_before_retrying(self) -> None:
        clock, channel = Clock(), _ManualChannel()
        lease = Lease(channel, clock, 1, 9)
        clock.advance(5)
        self.assertEqual([False], [call.ended.called for call in channel.calls])
        clock.pump([0.25] * 4)
        self.assertEqual([True, False], [call.ended.called for call in channel.calls])
        self.assertNoResult(lease.ended)

    def test_retries_become_more_frequent_as_expiry_nears(self) -> None:
        clock, channel = Clock(), _ManualChannel()
        Lease(channel, clock, 1, 45, requested_at=-15)
        clock.pump([0.125] * 80)
        self.assertEqual(2, len(channel.calls))
        clock.pump([0.125] * 128)
        before = len(channel.calls)
        clock.pump([0.125] * 24)
        self.assertEqual(before + 3, len(channel.calls))

    def test_lock_has_one_holder_and_skips_cancelled_waiters(self) -> None:
        first = self.result(self.client.lock(b"L").acquire())
        self.assertFalse(self.result(self.client.lock(b"L").try_acquire()))
        cancelled = self.client.lock(b"L").acquire()
        second = self.client.lock(b"L").acquire()
        self.running.pump(1)
        self.assertNoResult(second)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        held = self.result(self.client.txn([Key(first.key).create_revision != 0], []))
        self.assertTrue(held.succeeded)
        self.result(first.release())
        taken = self.result(second)
        self.assertTrue(taken.key.startswith(b"L/"))
        self.result(taken.release())
        free = self.client.lock(b"L")
        self.assertTrue(self.result(free.try_acquire()))
        self.result(free.release())
        self.assertEqual(0, self.result(self.client.range(*prefix(b"L"))).count)

    def test_tasks_sharing_one_lock_object_exclude_each_other(self) -> None:
        lock = self.client.lock(b"L")
        self.assertTrue(self.result(lock.try_acquire()))
        self.assertFalse(self.result(lock.try_acquire()))
        cancelled, second = lock.acquire(), lock.acquire()
        self.running.pump(0.5)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.assertNoResult(second)
        self.result(lock.release())
        self.result(second)
        self.assertFalse(self.result(self.client.lock(b"L").try_acquire()))
        self.result(lock.release())
        self.result(lock.release())  # it is not held any more
        self.assertEqual(0, self.result(self.client.range(*prefix(b"L"))).count)

    @extended
    def test_lock_can_be_reacquired_after_its_lease_is_lost(self) -> None:
        lock = self.client.lock(b"L")
        for _ in range(2):
            self.result(lock.acquire())
            assert lock.lease is not None
            self.result(self.client.channel.call(LEASE_REVOKE, LeaseRevokeRequest(ID=lock.lease.id)))
            self.result(lock.lease.ended, 60.0)
        self.assertTrue(self.result(lock.try_acquire()))

    def test_election_observer_sees_each_leader_and_proclaimed_value(self) -> None:
        election = self.client.election(b"E")
        observing = election.observe()
        next_leader = Deferred.fromCoroutine(observing.__anext__())  # type: ignore[arg-type]
        leading = self.result(election.campaign(b"one"))
        self.assertEqual(b"one", self.result(next_leader).value)
        waiting = self.client.election(b"E").campaign(b"two")
        next_leader = Deferred.fromCoroutine(observing.__anext__())  # type: ignore[arg-type]
        self.running.pump(0.5)
        self.assertNoResult(waiting)
        self.result(leading.proclaim(b"still one"))
        self.assertEqual(b"still one", self.result(next_leader).value)
        self.result(leading.resign())
        self.result(waiting)
        self.assertEqual(b"two", self.result(observing.__anext__()).value)  # type: ignore[arg-type]

    def test_internal_watch_that_meets_a_compaction_is_freed_without_the_collector(self) -> None:
        for _ in range(3):
            revision = self.result(self.client.put(b"a", b"1"))
        self.result(self.client.compact(revision))
        stop_collector(self)

        async def wait_for_change() -> weakref.ref[Watch]:
            with self.client._watch_after(1, b"a") as watch:
                await watch.next()
                self.fail("the watch began before the compaction")
            return weakref.ref(watch)

        self.assertIsNone(self.result(wait_for_change())())

    def test_closing_a_waiting_coroutine_releases_its_lock(self) -> None:

        async def lead() -> None:
            async with self.client.lock(b"held"), await self.client.lease(5):
                watch = self.client.watch(b"a")
                try:
                    await watch.next()
                finally:
                    watch.cancel()

        leading = lead()
        done = Deferred.fromCoroutine(leading)
        self.running.pump(1)
        leading.close()
        self.assertNoResult(done)
        self.running.pump(1)
        self.failureResultOf(done, RuntimeError)  # raised by Python for a closed coroutine
        self.assertEqual(0, self.result(self.client.range(*prefix(b"held"))).count)

    def test_closing_the_client_ends_its_watches_locks_and_leases(self) -> None:
        lease = self.result(self.client.lease(60))
        watch = self.client.watch(b"a")
        waiting, locked = watch.next(), self.client.lock(b"L")
        self.running.pump(0.1)
        self.result(self.client.close())
        self.error_of(waiting, StoppedError)
        self.error_of(locked.acquire(), StoppedError)
        self.successResultOf(lease.ended)

    def test_closing_a_client_releases_its_locks_including_prefixed_ones(self) -> None:
        other = EtcdClient(
            InProcessChannel(methods(self.running.member, 128), self.running.clock), self.running.clock
        )
        self.result(self.client.lock(b"L").acquire())
        releasing = self.result(self.client.prefixed(b"p/").lock(b"L").acquire()).release()
        self.result(self.client.close())
        self.successResultOf(releasing)
        for name in (b"L", b"p/L"):
            self.assertTrue(self.result(other.lock(name).try_acquire()))
