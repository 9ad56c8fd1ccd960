"""etcdserverpb.Watch as a client sees it: the response to each request, and its timing."""

import gc
import re
from typing import Any

from tests.api.calls import APICase, FakeStream
from tests.api.metric_samples import samples
from tests.tiers import extended
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics import Metrics
from twistedetcd.api.rpc import watch as module
from twistedetcd.api.rpc.watch import WatchOptions
from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code, StoppedError
from twistedetcd.mvcc import catchup, watch_merge
from twistedetcd.mvcc import watch as mvcc_watch
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)

PATH = b"/etcdserverpb.Watch/Watch"
HAS_LEADER = (b"hasleader", b"true")
PROGRESS_SECONDS = 10.0


def events(response: Any) -> list[tuple[str, bytes, int]]:
    """The events of a response, in brief."""
    return [
        (Event.EventType.Name(event.type), event.kv.key, event.kv.mod_revision) for event in response.events
    ]


class Watcher:
    """A client with one stream."""

    def __init__(self, case: WatchCase, *headers: tuple[bytes, bytes]) -> None:
        self.fake = FakeStream(*headers)
        call: Any = self.fake
        stream = case.methods[PATH].stream
        assert stream is not None
        self._case = case
        self.receiver: Any = stream(call)

    def send(self, request: WatchRequest) -> None:
        self.receiver.message_received(request.SerializeToString())

    def create(self, key: bytes = b"a", **fields: Any) -> None:
        self.send(WatchRequest(create_request=WatchCreateRequest(key=key, **fields)))

    def cancel(self, watch_id: int) -> None:
        self.send(WatchRequest(cancel_request=WatchCancelRequest(watch_id=watch_id)))

    def progress(self) -> None:
        self.send(WatchRequest(progress_request=WatchProgressRequest()))

    def received(self) -> list[Any]:
        """Run a few reactor turns and return the responses since the previous call."""
        for _ in range(5):
            self._case.running.end_turn()
        return [WatchResponse.FromString(message) for message in self.fake.messages()]

    def open(self, window: int | None = None) -> None:
        if self.fake.open(window):
            self.receiver.writable()


class WatchCase(APICase):
    """A member whose clients watch."""

    def setUp(self) -> None:
        super().setUp()
        self.methods = methods(
            self.member, 3, WatchOptions(fragment_bytes=1000, progress_seconds=PROGRESS_SECONDS)
        )
        self.watcher = Watcher(self)

    def txn(self, *operations: Any) -> None:
        self.running.propose(kinds.TXN, rpc_pb2.TxnRequest(success=operations))
        self.running.end_turn()

    def delete(self, key: bytes) -> None:
        self.running.propose(kinds.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key))
        self.running.end_turn()

    def compact(self, revision: int) -> None:
        self.running.propose(kinds.COMPACTION, rpc_pb2.CompactionRequest(revision=revision))
        self.running.end_turn()


def put(key: bytes, value: bytes = b"v") -> Any:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))


class CreateTests(WatchCase):
    def rejection_reason(self, **fields: Any) -> str:
        """Create a watch that is rejected while the stream stays open; return the reason."""
        self.watcher.create(**fields)
        [response] = self.watcher.received()
        self.assertEqual((-1, True, True), (response.watch_id, response.created, response.canceled))
        self.assertEqual(self.running.store.revision, response.header.revision)
        self.assertIsNone(self.watcher.fake.status)
        reason: str = response.cancel_reason
        return reason

    def test_watch_creation_is_confirmed_and_followed_by_later_events(self) -> None:
        self.put(b"a")
        self.watcher.create()
        [created] = self.watcher.received()
        term = self.member.applied_term
        header = rpc_pb2.ResponseHeader(cluster_id=8, member_id=7, revision=2, raft_term=term)
        self.assertEqual(WatchResponse(header=header, created=True), created)
        self.put(b"a")
        [response] = self.watcher.received()
        self.assertEqual(([("PUT", b"a", 3)], 3), (events(response), response.header.revision))
        self.assertEqual((0, False), (response.watch_id, response.created))

    def test_watch_id_zero_gets_the_next_unused_id_and_others_are_kept(self) -> None:
        for watch_id in (0, 2, 0, 0, -5, 0):
            self.watcher.create(watch_id=watch_id)
        self.assertEqual([0, 2, 1, 3, -5, 4], [response.watch_id for response in self.watcher.received()])
        self.watcher.cancel(3)
        self.watcher.create()
        self.watcher.create(watch_id=3)
        self.assertEqual([3, 5, 3], [response.watch_id for response in self.watcher.received()])
        self.put(b"a")
        self.assertEqual({0, 1, 2, 3, 4, 5, -5}, {response.watch_id for response in self.watcher.received()})

    def test_invalid_watch_is_rejected_with_a_reason_and_others_continue(self) -> None:
        self.watcher.create(watch_id=7)
        self.watcher.received()
        self.assertEqual("mvcc: watcher range is empty", self.rejection_reason(key=b"b", range_end=b"a"))
        self.assertEqual("mvcc: watcher range is empty", self.rejection_reason(key=b"b", range_end=b"b"))
        self.assertEqual(
            "mvcc: duplicate watch ID provided on the WatchStream",
            self.rejection_reason(key=b"b", watch_id=7),
        )
        self.assertEqual(
            "etcdserver: mvcc: required revision has been compacted", self.rejection_reason(start_revision=-1)
        )
        # Of two errors, the first is reported.
        self.assertEqual(
            "etcdserver: mvcc: required revision has been compacted",
            self.rejection_reason(start_revision=-1, key=b"b", range_end=b"a", watch_id=7),
        )
        self.assertEqual(
            "mvcc: watcher range is empty", self.rejection_reason(key=b"b", range_end=b"a", watch_id=7)
        )
        self.put(b"a")
        self.assertEqual([7], [response.watch_id for response in self.watcher.received()])

    def test_watch_with_too_many_filters_is_rejected(self) -> None:
        filters = [WatchCreateRequest.NOPUT] * module.FILTERS_MAX
        self.assertEqual("etcdserver: request is too large", self.rejection_reason(filters=[*filters, 0]))
        self.watcher.create(filters=filters)
        self.assertEqual([False], [response.canceled for response in self.watcher.received()])

    def test_watch_treats_empty_key_as_zero_byte_and_zero_end_as_unbounded(self) -> None:
        self.watcher.create(b"", watch_id=1)
        self.watcher.create(b"", range_end=b"\0", watch_id=2)
        self.watcher.create(b"b", range_end=b"c", watch_id=3)
        self.watcher.create(b"b", range_end=b"\0", watch_id=4)
        self.watcher.received()
        for key in (b"\0", b"a", b"b", b"c"):
            self.put(key)
        delivered: dict[int, list[bytes]] = {1: [], 2: [], 3: [], 4: []}
        for response in self.watcher.received():
            delivered[response.watch_id] += [key for _, key, _ in events(response)]
        self.assertEqual({1: [b"\0"], 2: [b"\0", b"a", b"b", b"c"], 3: [b"b"], 4: [b"b", b"c"]}, delivered)

    def test_watch_from_a_compacted_revision_is_created_then_cancelled(self) -> None:
        for _ in range(4):
            self.put(b"a")
        self.compact(4)
        self.watcher.create(start_revision=3)
        created, compacted = self.watcher.received()
        self.assertEqual((True, False, 5), (created.created, created.canceled, created.header.revision))
        self.assertEqual((0, False, True), (compacted.watch_id, compacted.created, compacted.canceled))
        self.assertEqual(4, compacted.compact_revision)
        self.assertEqual(
            (0, 7, ""), (compacted.header.revision, compacted.header.member_id, compacted.cancel_reason)
        )
        self.watcher.create(start_revision=4)
        _, response = self.watcher.received()
        self.assertEqual([("PUT", b"a", 4), ("PUT", b"a", 5)], events(response))

    def test_compacted_watch_keeps_its_id_and_blocks_progress_until_cancelled(self) -> None:
        for _ in range(3):
            self.put(b"a")
        self.compact(3)
        self.watcher.create(start_revision=2)
        self.watcher.received()
        self.assertEqual("mvcc: watcher range is empty", self.rejection_reason(key=b"b", range_end=b"a"))
        self.watcher.create()
        self.watcher.progress()
        self.assertEqual([1], [response.watch_id for response in self.watcher.received()])
        self.watcher.cancel(0)
        self.watcher.progress()
        canceled, progress = self.watcher.received()
        self.assertEqual((0, True, 4), (canceled.watch_id, canceled.canceled, canceled.header.revision))
        self.assertEqual(-1, progress.watch_id)

    def test_compacted_watch_is_freed_although_its_client_never_cancels_it(self) -> None:
        for _ in range(3):
            self.put(b"a")
        self.compact(3)
        self.watcher.create(key=b"never cancelled", start_revision=2, progress_notify=True, watch_id=7)
        self.assertEqual(3, self.watcher.received()[-1].compact_revision)
        keys = [one.key for one in gc.get_objects() if type(one) is mvcc_watch.Watch]
        self.assertNotIn(b"never cancelled", keys)
        self.assertIn("duplicate watch ID", self.rejection_reason(watch_id=7))
        self.watcher.cancel(7)
        self.assertEqual([(7, True)], [(one.watch_id, one.canceled) for one in self.watcher.received()])

    def test_watch_replays_history_only_when_given_a_start_revision(self) -> None:
        self.put(b"b")
        self.put(b"a")
        self.watcher.create(start_revision=3)
        self.watcher.create()
        self.put(b"b")
        received = self.watcher.received()
        self.assertEqual([[("PUT", b"a", 3)]], [events(one) for one in received if not one.created])

    def test_empty_watch_message_is_ignored_and_unparsable_one_ends_the_stream(self) -> None:
        self.watcher.receiver.message_received(b"")
        self.assertEqual([], self.watcher.received())
        self.watcher.receiver.message_received(b"\xff")
        status = self.watcher.fake.status
        assert status is not None
        self.assertEqual(Code.INTERNAL, status[0])
        self.assertEqual(0, self.member.streams.count(module.STREAM_KIND))


class EventTests(WatchCase):
    def test_events_of_one_txn_arrive_in_order_in_one_response(self) -> None:
        """A delete event has only the key and the revision."""
        self.put(b"aa")
        self.watcher.create(range_end=b"b", prev_kv=True)
        self.watcher.received()
        delete = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"aa"))
        self.txn(put(b"ab"), delete, put(b"b"))
        [response] = self.watcher.received()
        created, deleted = response.events
        self.assertEqual([("PUT", b"ab", 3), ("DELETE", b"aa", 3)], events(response))
        self.assertEqual((b"", 0, 0), (deleted.kv.value, deleted.kv.create_revision, deleted.kv.version))
        self.assertEqual((b"aa", 2), (deleted.prev_kv.key, deleted.prev_kv.mod_revision))
        self.assertFalse(created.HasField("prev_kv"))

    def test_watch_filters_drop_matching_events_and_unknown_filters_are_ignored(self) -> None:
        self.watcher.create(filters=[WatchCreateRequest.NOPUT])
        self.watcher.create(filters=[WatchCreateRequest.NODELETE])
        self.watcher.create(filters=[WatchCreateRequest.NODELETE, WatchCreateRequest.NOPUT])
        raw = WatchRequest(create_request=WatchCreateRequest(key=b"a")).SerializeToString()
        self.watcher.receiver.message_received(raw[:1] + bytes((raw[1] + 2,)) + raw[2:] + b"\x28\x07")
        self.watcher.received()
        self.put(b"a")
        self.delete(b"a")
        delivered = [(response.watch_id, events(response)[0][0]) for response in self.watcher.received()]
        self.assertEqual([(0, "DELETE"), (1, "PUT"), (3, "DELETE"), (3, "PUT")], sorted(delivered))

    def test_large_watch_response_is_fragmented_between_events_on_request(self) -> None:
        self.watcher.create(range_end=b"b", fragment=True)
        self.watcher.create(range_end=b"b")
        self.watcher.received()
        operations = [put(b"a%d" % number, bytes(200)) for number in range(8)]
        self.txn(*operations)
        received = self.watcher.received()
        fragments = [response for response in received if response.watch_id == 0]
        self.assertGreater(len(fragments), 1)
        self.assertEqual(
            [True] * (len(fragments) - 1) + [False], [response.fragment for response in fragments]
        )
        self.assertTrue(all(len(response.SerializeToString()) < 1000 for response in fragments))
        whole = [event for response in fragments for event in response.events]
        self.assertEqual([operation.request_put.key for operation in operations], [e.kv.key for e in whole])
        [other] = [response for response in received if response.watch_id == 1]
        self.assertEqual((8, False), (len(other.events), other.fragment))

    def test_single_large_event_is_never_fragmented(self) -> None:
        self.watcher.create(fragment=True)
        self.watcher.received()
        self.put(b"a", bytes(5000))
        [response] = self.watcher.received()
        self.assertFalse(response.fragment)


class HeaderTests(WatchCase):
    """A client can resume after the revision in the header of its last events."""

    def headers_and_revisions(self, watch_id: int, responses: list[Any]) -> list[tuple[int, list[int]]]:
        return [
            (response.header.revision, [event.kv.mod_revision for event in response.events])
            for response in responses
            if response.watch_id == watch_id
        ]

    def test_each_part_of_a_backlog_names_the_revision_that_it_completes(self) -> None:
        def revision_of(write: Any, *arguments: Any) -> int:
            write(*arguments)
            return self.member.store.revision

        # The backlog has two parts of three revisions.  Each ends with a key that is not watched.
        self.patch(mvcc_watch, "CATCH_UP_REVISIONS_MAX", 3)
        two_keys = revision_of(self.txn, put(b"a"), put(b"a1"))
        overwritten = revision_of(self.put, b"a")
        first_end = revision_of(self.put, b"other")
        deleted = revision_of(self.delete, b"a")
        recreated = revision_of(self.put, b"a")
        second_end = revision_of(self.put, b"other")
        self.watcher.create(range_end=b"b", start_revision=two_keys)
        self.watcher.create(range_end=b"b", start_revision=overwritten)
        self.watcher.create(range_end=b"b", start_revision=two_keys, filters=[WatchCreateRequest.NOPUT])

        received = self.watcher.received()
        everything, later, deletions = (self.headers_and_revisions(one, received) for one in range(3))
        created, second_part = (second_end, []), (second_end, [deleted, recreated])
        self.assertEqual([created, (first_end, [two_keys, two_keys, overwritten]), second_part], everything)
        self.assertEqual([created, (first_end, [overwritten]), second_part], later)
        self.assertEqual([created, (second_end, [deleted])], deletions)

    def test_fragments_of_a_backlog_carry_the_header_of_their_whole_response(self) -> None:
        self.patch(catchup, "CATCH_UP_BATCH_BYTES_MAX", 1500)
        for _ in range(4):
            self.put(b"a", bytes(600))
        self.watcher.create(start_revision=2, fragment=True)
        received = self.watcher.received()[1:]
        self.assertEqual([True, False, True, False], [response.fragment for response in received])
        self.assertEqual([(3, [2]), (3, [3]), (5, [4]), (5, [5])], self.headers_and_revisions(0, received))


class CancelTests(WatchCase):
    """The end of a watch, and of a stream."""

    def test_watch_cancellation_is_confirmed_once_and_stops_events(self) -> None:
        self.watcher.create()
        self.watcher.received()
        self.put(b"b")
        self.watcher.cancel(0)
        self.watcher.cancel(0)
        self.put(b"a")
        [response] = self.watcher.received()
        self.assertEqual(
            (0, True, False, 2),
            (response.watch_id, response.canceled, response.created, response.header.revision),
        )
        self.assertEqual(0, self.running.watches.count)

    def test_half_closed_watch_stream_still_receives_events(self) -> None:
        self.watcher.create()
        self.watcher.receiver.half_closed()
        self.put(b"a")
        self.assertEqual(2, len(self.watcher.received()))

    @extended
    def test_ended_watch_streams_leave_no_watches_or_timers(self) -> None:
        for number in range(200):
            watcher = Watcher(self)
            for start in (0, 1, 1 << 50):
                watcher.create(start_revision=start, progress_notify=number % 3 == 0)
            if number % 2:
                watcher.cancel(number % 3)
            self.put(b"a")
            if number % 5:
                watcher.received()
            watcher.receiver.cancelled()
        for _ in range(5):
            self.running.end_turn()
        watches = self.running.watches
        self.assertEqual(
            (0, 0, 1),
            (watches.count, watches.lagging_watch_count, self.member.streams.count(module.STREAM_KIND)),
        )
        self.assertIsNone(self.running.store.changes)
        periodic_jobs = "_purge|ClockDriftMonitor|KeyComparison|Sampler|WarningList"
        later = [
            call
            for call in self.running.clock.calls
            if call.time > 5.0 and not re.search(periodic_jobs, str(call))
        ]
        self.assertEqual([], later)

    def test_watch_stream_fails_when_the_member_stops(self) -> None:
        self.watcher.create()
        self.member.stop()
        self.assertEqual((StoppedError.code, StoppedError.message), self.watcher.fake.status)


class ProgressTests(WatchCase):
    """Progress notifications."""

    def test_progress_request_gets_one_response_for_all_watches(self) -> None:
        """A stream without watches gets none."""
        self.watcher.progress()
        self.assertEqual([], self.watcher.received())
        self.watcher.create()
        self.watcher.create(b"b")
        self.put(b"c")
        self.watcher.received()
        self.watcher.progress()
        [response] = self.watcher.received()
        self.assertEqual((-1, 2, []), (response.watch_id, response.header.revision, events(response)))
        self.assertEqual((False, False), (response.created, response.canceled))

    def test_repeated_progress_requests_check_each_watch_only_once(self) -> None:
        for _ in range(30):
            self.watcher.create()
        self.watcher.received()
        checked: list[Any] = []
        is_current = module.WatchStream._is_watch_caught_up
        self.patch(
            module.WatchStream,
            "_is_watch_caught_up",
            lambda stream, watched: checked.append(watched) or is_current(stream, watched),
        )
        for _ in range(100):
            self.watcher.progress()
        self.assertEqual([-1] * 100, [response.watch_id for response in self.watcher.received()])
        self.assertEqual(30, len(checked))
        self.watcher.create(start_revision=9)
        self.watcher.received()
        for _ in range(100):
            self.watcher.progress()
        self.assertEqual([], self.watcher.received())
        self.assertGreater(200, len(checked))
        self.watcher.cancel(30)
        self.watcher.progress()
        self.assertEqual([30, -1], [response.watch_id for response in self.watcher.received()])

    def test_progress_is_withheld_while_a_watch_lags_or_starts_in_the_future(self) -> None:
        self.put(b"a")
        self.watcher.create(start_revision=1)
        self.watcher.progress()
        self.assertEqual([False, False], [response.watch_id == -1 for response in self.watcher.received()])
        self.watcher.create(start_revision=4)
        self.watcher.progress()
        self.put(b"a")
        self.watcher.progress()
        self.assertEqual([False, False], [response.watch_id == -1 for response in self.watcher.received()])
        self.put(b"a")
        self.watcher.progress()
        *_, last = self.watcher.received()
        self.assertEqual((-1, 4), (last.watch_id, last.header.revision))

    def test_progress_request_is_dropped_while_the_client_is_not_reading(self) -> None:
        self.watcher.create()
        self.watcher.received()
        self.watcher.open(100)
        self.put(b"a", bytes(module.UNREAD_EVENT_BYTES_MAX + 1000))
        self.watcher.progress()
        self.watcher.open()
        self.assertEqual([1], [len(response.events) for response in self.watcher.received()])

    def test_idle_watch_with_progress_notify_gets_periodic_notifications(self) -> None:
        self.watcher.create(progress_notify=True)
        self.watcher.create(b"b", progress_notify=True)
        self.watcher.create(b"c")
        self.watcher.create(b"d", progress_notify=True, start_revision=10)
        self.watcher.received()
        self.put(b"b")
        self.assertEqual([1], [response.watch_id for response in self.watcher.received()])
        self.running.pump(0.1)
        for number in range(1, 4):
            self.put(b"x")
            self.running.pump(PROGRESS_SECONDS)
            delivered = [
                (response.watch_id, response.header.revision) for response in self.watcher.received()
            ]
            # The second one had an event in the first interval.
            self.assertEqual(
                [(0, number + 2)] if number == 1 else [(0, number + 2), (1, number + 2)], delivered
            )

    def test_progress_interval_is_measured_from_the_start_of_the_stream(self) -> None:
        """As with etcd, a watch that comes late does not wait for a whole interval."""
        self.running.pump(PROGRESS_SECONDS - 1)
        self.watcher.create(progress_notify=True)
        self.assertEqual(1, len(self.watcher.received()))
        self.running.pump(1.1)
        [response] = self.watcher.received()
        self.assertEqual((False, 0), (response.created, response.watch_id))


class MetricsTests(WatchCase):
    def test_metrics_count_watch_streams_watches_slow_watches_and_events(self) -> None:
        self.watcher.create()
        self.watcher.create(b"a")
        Watcher(self)
        self.put(b"a")
        self.watcher.received()
        self.watcher.open(10)
        self.put(b"a", bytes(module.UNREAD_EVENT_BYTES_MAX))
        self.put(b"a")
        found = samples(Metrics(self.member).text())
        for name, value in (
            ("watch_stream_total", 2),
            ("watcher_total", 2),
            ("slow_watcher_total", 2),
            ("events_total", 3),
        ):
            self.assertEqual(value, found[f"etcd_debugging_mvcc_{name}"], name)


@extended
class SlowClientTests(WatchCase):
    """A client that does not read."""

    def test_slow_watcher_gets_every_event_in_order_with_bounded_buffering(self) -> None:
        self.watcher.create()
        self.watcher.create(range_end=b"b", prev_kv=True)
        other = Watcher(self)
        other.create()
        self.watcher.received()
        self.watcher.open(10)
        for _ in range(40):
            self.put(b"a", bytes(50_000))
        self.assertEqual(41, len(other.received()))
        queue = self.watcher.fake.queue
        assert queue is not None
        self.assertLess(queue.bytes, 2 * module.UNREAD_EVENT_BYTES_MAX)
        delivered: dict[int, list[int]] = {0: [], 1: []}
        while not self.watcher.fake.open(100_000) or self.running.watches.lagging_watch_count:
            self.watcher.open(100_000)
            for response in self.watcher.received():
                delivered[response.watch_id] += [event.kv.mod_revision for event in response.events]
        for response in self.watcher.received():
            delivered[response.watch_id] += [event.kv.mod_revision for event in response.events]
        self.assertEqual({0: list(range(2, 42)), 1: list(range(2, 42))}, delivered)

    def test_each_lagging_watch_is_notified_of_compaction_exactly_once(self) -> None:
        for number in range(800):
            self.watcher.create(watch_id=number + 1, prev_kv=True)
        self.watcher.received()
        self.watcher.open(10)
        for _ in range(20):
            self.put(b"a", bytes(1000))
        self.compact(21)
        delivered: dict[int, list[int]] = {number + 1: [] for number in range(800)}
        compacted: dict[int, int] = {}
        for _ in range(100):
            self.watcher.open(100_000)
            for response in self.watcher.received():
                self.assertNotIn(response.watch_id, compacted)
                delivered[response.watch_id] += [event.kv.mod_revision for event in response.events]
                if response.canceled:
                    compacted[response.watch_id] = response.compact_revision
        self.assertTrue(compacted)
        for watch_id, revisions in delivered.items():
            self.assertEqual(list(range(2, 2 + len(revisions))), revisions)
            self.assertEqual(watch_id in compacted, len(revisions) < 20, (watch_id, revisions))
        self.assertEqual({21}, set(compacted.values()))

    def test_watch_client_that_sends_but_never_reads_is_disconnected(self) -> None:
        self.watcher.open(0)
        for _ in range(100_000):
            if self.watcher.fake.done:
                break
            self.watcher.create(b"b", range_end=b"a")
        status = self.watcher.fake.status
        assert status is not None
        self.assertEqual(Code.RESOURCE_EXHAUSTED, status[0])


class RequireLeaderTests(WatchCase):
    """``hasleader``."""

    def lose_leader(self) -> None:
        self.patch(self.member.streams, "has_leader", lambda: False)

    def test_watch_requiring_a_leader_is_rejected_when_there_is_none(self) -> None:
        self.lose_leader()
        watcher = Watcher(self, HAS_LEADER)
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: no leader"), watcher.fake.status)
        watcher.receiver.cancelled()

    def test_watch_requiring_a_leader_ends_after_three_leaderless_election_timeouts(self) -> None:
        watcher = Watcher(self, HAS_LEADER)
        watcher.create()
        self.running.pump(5.0)
        self.lose_leader()
        self.running.pump(2.0)
        self.assertIsNone(watcher.fake.status)
        self.running.pump(1.1)
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: no leader"), watcher.fake.status)
        self.assertIsNone(self.watcher.fake.status)
        self.assertEqual(0, self.running.watches.count)

    def test_brief_loss_of_the_leader_does_not_end_a_watch_stream(self) -> None:
        watcher = Watcher(self, HAS_LEADER)
        streams = self.member.streams
        for _ in range(5):
            streams.has_leader = lambda: False
            self.running.pump(1.5)
            streams.has_leader = lambda: True
            self.running.pump(1.5)
        self.assertIsNone(watcher.fake.status)


class SplitTests(WatchCase):
    """Another key causes a backlog, in which the watched key changes at revisions 3 and 5."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(mvcc_watch, "EVENT_DELIVERIES_PER_SLICE", 1)
        self.watcher.create()

    def receive_backlog(self) -> list[tuple[int, int, list[int]]]:
        """Return the watch ID, the header's revision and the events' revisions of each response."""
        for key in (b"busy", b"a", b"busy", b"a", b"busy"):
            self.member.store.put(key, b"")
        self.member.watches.publish()
        responses = self.watcher.received()
        self.watcher.open()
        return [
            (response.watch_id, response.header.revision, [revision for *_, revision in events(response)])
            for response in responses + self.watcher.received()
            if response.events
        ]

    def test_quiet_watches_get_one_response_per_revision(self) -> None:
        self.watcher.create()
        self.assertEqual([(0, 3, [3]), (1, 3, [3]), (0, 5, [5]), (1, 5, [5])], self.receive_backlog())

    def test_client_that_is_behind_gets_one_response(self) -> None:
        self.watcher.open(0)
        self.watcher.progress()
        self.assertEqual([(0, 5, [3, 5])], self.receive_backlog())

    def test_split_never_overfills_the_buffer_of_the_stream(self) -> None:
        self.patch(module, "UNREAD_EVENT_BYTES_MAX", 50)
        self.assertEqual([(0, 5, [3, 5])], self.receive_backlog())

    def test_remote_stream_that_is_not_grpc_pays_for_its_conversion(self) -> None:
        self.patch(watch_merge, "SPLIT_COST_MAX", 3 * watch_merge.CODING_COST)  # enough for a gRPC watch
        self.assertEqual([(0, 5, [3, 5])], self.receive_backlog())

    def test_in_process_client_gets_one_response(self) -> None:
        self.patch(module, "is_remote", lambda call: False)
        self.watcher = Watcher(self)
        self.watcher.create()
        self.assertEqual([(0, 5, [3, 5])], self.receive_backlog())
