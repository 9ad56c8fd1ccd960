"""The ``make-mirror`` command."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides, implementer

from tests.cli.ctl import STILL_RUNNING, CtlCase
from twistedetcd.cli.ctl import mirror, mirror_destination
from twistedetcd.cli.ctl.mirror import NEW_COPY_ADVICE
from twistedetcd.cli.ctl.mirror_destination import is_too_large, may_repeat_write
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.txn import put
from twistedetcd.errors import (
    CallTimeoutError,
    Code,
    EtcdError,
    NoLeaderError,
    NoSpaceError,
    PermissionDeniedError,
    RequestTooLargeError,
    StoppedError,
    TooManyRequestsError,
    UnansweredError,
    UnsentError,
    UnsentTimeoutError,
)
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.rpc_pb2 import RequestOp, StatusResponse, TxnResponse, WatchResponse

UNSENT = UnsentTimeoutError("connection refused")
UNANSWERED = UnansweredError("connection lost")
WAITING = "Waiting for the destination: connection refused"


def resume_advice(revision):
    return f"To resume, wait until the destination is healthy, and repeat the command with --rev={revision}"


class MirrorTests(CtlCase):
    """These tests mirror keys to another prefix of the same cluster."""

    def test_mirror_copies_existing_keys_then_changes_under_the_new_prefix(self) -> None:
        for number in range(5):
            self.run_ok(f"put a/{number} {number}")
        self.run_ok("put b 1")
        self.call_later(1.0, self.running.put, b"a/new")
        self.call_later(2.0, self.delete, b"a/1")
        self.process.seconds_max = 31.0
        result = self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --max-txn-ops=2")
        self.assertEqual((STILL_RUNNING, "7\n"), result[:2])
        self.assertEqual("0\n2\n3\n4\nv\n", self.run_ok("get copy/ --prefix --print-value-only"))

    def test_revision_that_changes_a_key_twice_is_mirrored_with_the_last_change(self) -> None:
        self.run_ok("put a/1 old")
        self.run_ok("put a/2 old")
        delete_all = RequestOp(request_delete_range={"key": b"a/", "range_end": b"\0"})
        changes = [put("a/0", "new"), delete_all, put("a/1", "new")]
        self.call_later(1.0, EtcdClient(self.process.channel, self.running.clock).txn, [], changes)
        result = self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=COPY/")
        self.assertEqual(STILL_RUNNING, result.status, result.errors)
        self.assertEqual("COPY/1\nnew\n", self.run_ok("get COPY/ --prefix"))

    def test_max_txn_ops_of_zero_means_no_limit(self) -> None:
        self.run_ok("put a/1 1")
        self.call_later(1.0, self.running.put, b"a/new")
        result = self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --max-txn-ops=0")
        self.assertEqual(STILL_RUNNING, result.status)
        self.assertEqual("1\nv\n", self.run_ok("get copy/ --prefix --print-value-only"))

    def test_mirror_with_start_revision_copies_only_later_changes(self) -> None:
        self.run_ok("put a/1 1")
        self.run_ok("put a/2 2")
        self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --rev=3")
        self.assertEqual("copy/2\n2\n", self.run_ok("get copy/ --prefix"))

    def test_mirror_rejects_missing_destination_and_conflicting_prefix_flags(self) -> None:
        self.assertEqual("make-mirror takes one destination argument", self.run_failing("make-mirror", 128))
        reason = self.run_failing("make-mirror a --no-dest-prefix --dest-prefix=b", 128)
        self.assertIn("cannot be set at the same time", reason)


class PolicyTests(SynchronousTestCase):
    def test_only_a_write_that_was_certainly_not_applied_is_repeated(self):
        for error, before_response, after_response in (
            (UnsentError("refused"), False, True),
            (UNSENT, False, True),
            (NoLeaderError(), True, True),
            (TooManyRequestsError(), True, True),
            (UNANSWERED, False, False),
            (CallTimeoutError("timeout"), False, False),
            (StoppedError(), False, False),
            (EtcdError.told(Code.UNAVAILABLE, "etcdserver: request timed out"), False, False),
            (EtcdError.told(Code.UNAVAILABLE, "etcdserver: leader changed"), False, False),
            (EtcdError.told(Code.UNAVAILABLE, "a proxy's 502"), False, False),
            (NoSpaceError(), False, False),
            (PermissionDeniedError(), False, False),
        ):
            decisions = (may_repeat_write(error, False), may_repeat_write(error, True))
            self.assertEqual((before_response, after_response), decisions, repr(error))

    def test_only_a_refusal_of_the_requests_size_is_too_large(self):
        for error, expected in (
            (RequestTooLargeError(), True),
            (
                EtcdError.told(Code.RESOURCE_EXHAUSTED, "grpc: received message larger than max (3 vs. 2)"),
                True,
            ),
            (EtcdError.told(Code.RESOURCE_EXHAUSTED, "grpc: trying to send message larger than max"), False),
            (NoSpaceError(), False),
            (UNANSWERED, False),
        ):
            self.assertEqual(expected, is_too_large(error), repr(error))


def fake_source(clock, **methods):
    channel = Mock(closed=False, clock=clock, **methods)
    directlyProvides(channel, IChannel)
    return channel


@implementer(IChannel)
class FakeDestination:
    """
    A channel that records transactions.

    Attributes:
        outcomes: What happens to the next attempts: an error, a Deferred, or ``None`` for success.
        transactions: The keys of each applied transaction.
    """

    closed = False

    def __init__(self):
        self.outcomes = []
        self.transactions = []
        self.attempt_count = 0
        self.revision = 10
        self.request_bytes_max = 10 << 20
        self.status_error = None

    def call(self, path, request, seconds=None):
        if path.endswith("Status"):
            return fail(self.status_error) if self.status_error else succeed(StatusResponse())
        self.attempt_count += 1
        outcome = self.outcomes.pop(0) if self.outcomes else None
        if isinstance(outcome, Deferred):
            return outcome
        if outcome is not None:
            return fail(outcome)
        if request.ByteSize() > self.request_bytes_max:
            return fail(RequestTooLargeError())
        keys = [change.request_put.key or change.request_delete_range.key for change in request.success]
        self.transactions.append(b"".join(keys).decode())
        self.revision += 1
        return succeed(TxnResponse(header={"revision": self.revision}))


class TwoClustersCase(CtlCase):
    """Keys are single letters.  The source's first write has revision 2."""

    def setUp(self):
        super().setUp()
        self.destination = FakeDestination()
        self.source = self.process.channel
        self.process.connect = lambda _, endpoints: (
            self.destination if endpoints == ["there"] else self.source
        )
        self.process.seconds_max = 3.0

    def write(self, keys, value=b"v"):
        """Write one revision."""
        EtcdClient(self.process.channel, self.running.clock).txn([], [put(key, value) for key in keys])
        self.running.pump(0.05)

    def mirror(self, flags=""):
        """Return the exit status, and the lines on standard error."""
        result = self.run_line(f"make-mirror there {flags}")
        return result.status, result.errors.splitlines()


class SizeTests(TwoClustersCase):
    def test_first_copy_is_cut_by_bytes_before_the_destination_refuses_it(self):
        self.patch(mirror_destination, "COPY_BATCH_BYTES_MAX", 1000)
        self.write("abcde", bytes(400))
        self.write("f", bytes(1200))
        self.mirror()
        self.assertEqual(["ab", "cd", "e", "f"], self.destination.transactions)

    def test_first_copy_reads_fewer_keys_at_a_time_if_they_are_large(self):
        self.patch(mirror, "PAGE_BYTES", 3500)
        self.write("abcdefghijklm", bytes(1000))
        self.call_later(0.0, self.running.put, b"z")
        self.mirror()
        self.assertEqual(["abcdefgh", "ijk", "lm", "z"], self.destination.transactions)

    def test_revision_above_the_batch_size_of_the_first_copy_stays_one_transaction(self):
        self.patch(mirror_destination, "COPY_BATCH_BYTES_MAX", 1000)
        self.write("abc", bytes(400))
        self.mirror("--rev=2")
        self.assertEqual(["abc"], self.destination.transactions)

    def test_batch_that_is_refused_as_too_large_is_halved_in_order(self):
        self.destination.request_bytes_max = 2500
        self.write("abcde", bytes(1000))
        for flags in ("", "--rev=2"):
            self.destination.transactions.clear()
            self.mirror(flags)
            self.assertEqual(["ab", "c", "de"], self.destination.transactions)

    def test_single_value_that_is_too_large_is_named(self):
        self.destination.request_bytes_max = 500
        self.write("a", bytes(1000))
        status, [advice, error] = self.mirror("--rev=2")
        self.assertEqual((1, resume_advice(2)), (status, advice))
        self.assertRegex(error, 'request is too large: .*--max-request-bytes for the key "a"')


class OutageTests(TwoClustersCase):
    def test_unsent_write_is_repeated_with_one_notice_for_each_outage(self):
        self.write("a")
        self.write("b")
        self.destination.outcomes = [UNSENT, UNSENT, None, UNSENT, UNSENT]
        self.assertEqual((STILL_RUNNING, [WAITING, WAITING, resume_advice(4)]), self.mirror("--rev=2"))
        self.assertEqual(["a", "b"], self.destination.transactions)

    def test_destination_that_has_never_responded_ends_the_command(self):
        self.write("a")
        self.destination.status_error = UNSENT
        self.destination.outcomes = [UNSENT]
        status, lines = self.mirror()
        self.assertEqual((1, "Error: context deadline exceeded"), (status, lines[-1]))
        self.assertNotIn("--rev", "".join(lines))

    def test_destination_that_was_down_only_at_the_start_is_waited_for_after_a_write(self):
        self.write("a")
        self.write("b")
        self.destination.status_error = UNSENT
        self.destination.outcomes = [None, UNSENT]
        self.mirror("--rev=2")
        self.assertEqual(["a", "b"], self.destination.transactions)

    def test_destination_that_shows_its_status_only_to_root_has_responded(self):
        self.write("a")
        self.destination.status_error = PermissionDeniedError()
        self.destination.outcomes = [UNSENT]
        self.mirror("--rev=2")
        self.assertEqual(["a"], self.destination.transactions)

    def test_write_of_unknown_outcome_is_never_repeated(self):
        self.write("a")
        self.write("b")
        self.destination.outcomes = [UNSENT, UNANSWERED]
        self.assertEqual((1, [WAITING, resume_advice(2), "Error: connection lost"]), self.mirror("--rev=2"))
        self.assertEqual(2, self.destination.attempt_count)

    def test_destination_that_returns_empty_needs_a_new_copy(self):
        self.write("a")
        self.call_later(1.0, setattr, self.destination, "revision", 1)
        self.call_later(1.5, self.running.put, b"b")
        status, [advice, error] = self.mirror()
        self.assertEqual((1, NEW_COPY_ADVICE), (status, advice))
        self.assertIn("destination's revision went back from 11 to 2", error)


class ResumeTests(TwoClustersCase):
    def script_watch(self, *responses):
        """Let the source's watch deliver these responses, half a second apart."""

        def open_watch(path, received):
            for number, response in enumerate(responses, 1):
                self.call_later(number / 2, received, response)
            return Mock(ended=Deferred())

        self.source = fake_source(self.running.clock, call=self.process.channel.call, open=open_watch)

    def test_interrupt_names_the_revision_after_the_copy_and_ends_by_its_signal(self):
        self.write("a")
        self.call_later(1.0, self.process.interrupt)
        self.assertEqual([resume_advice(3)], self.mirror()[1])
        self.assertTrue(self.process.has_exited_by_signal)

    def test_interrupt_names_the_revision_whose_write_is_in_flight(self):
        for key in "abc":
            self.write(key)
        self.destination.outcomes = [None, Deferred()]
        self.call_later(1.0, self.process.interrupt)
        self.assertEqual([resume_advice(3)], self.mirror("--rev=2")[1])

    def test_interrupt_while_the_source_is_down_names_the_same_revision_again(self):
        self.source = fake_source(self.running.clock, call=lambda *_: fail(UnsentError("refused")))
        self.call_later(1.0, self.process.interrupt)
        self.assertEqual([resume_advice(7)], self.mirror("--rev=7")[1])

    def test_revision_that_was_written_in_part_is_named(self):
        self.write("a")
        self.write("bcd")
        self.destination.outcomes = [None, None, UNANSWERED]
        self.assertEqual(resume_advice(3), self.mirror("--rev=2 --max-txn-ops=2")[1][0])
        self.assertEqual(["a", "bc"], self.destination.transactions)

    def test_named_revision_advances_while_only_other_keys_change(self):
        """An older one might have been compacted."""
        self.script_watch(WatchResponse(header={"revision": 50}))
        self.assertEqual([resume_advice(51)], self.mirror()[1])

    def test_named_revision_is_not_compacted_although_the_keys_have_been_idle(self):
        """A member's own progress notifications are ten minutes apart, and compactions often five."""
        self.patch(mirror, "PROGRESS_REQUEST_INTERVAL_SECONDS", 1.0)
        for seconds in (0.2, 0.4):
            self.call_later(seconds, self.running.put, b"other")
        self.assertEqual([resume_advice(4)], self.mirror("--prefix=idle")[1])

    def test_requested_progress_that_has_overtaken_events_skips_none(self):
        """Early releases of etcd 3.5 can respond to a progress request ahead of a watch's events."""
        self.patch(mirror, "PROGRESS_REQUEST_INTERVAL_SECONDS", 1.2)
        progress = WatchResponse(watch_id=-1, header={"revision": 50})
        events = WatchResponse(header={"revision": 50}, events=[{"kv": {"key": b"a", "mod_revision": 2}}])
        self.script_watch(progress, events)
        self.assertEqual((STILL_RUNNING, [resume_advice(3)]), self.mirror())
        self.assertEqual(["a"], self.destination.transactions)

    def test_requested_progress_does_not_count_once_its_stream_has_ended(self):
        self.patch(mirror, "PROGRESS_REQUEST_INTERVAL_SECONDS", 1.2)
        streams = []

        def open_watch(path, received):
            streams.append(Mock(ended=Deferred()))
            if len(streams) == 1:
                self.call_later(0.3, received, WatchResponse(watch_id=-1, header={"revision": 50}))
                self.call_later(0.4, streams[0].ended.errback, UNANSWERED)
            else:
                self.call_later(0.1, received, WatchResponse(created=True, header={"revision": 50}))
            return streams[-1]

        self.source = fake_source(self.running.clock, call=self.process.channel.call, open=open_watch)
        self.assertEqual([resume_advice(2)], self.mirror()[1])

    def test_compacted_source_needs_a_new_copy(self):
        for key in "abc":
            self.write(key)
        self.run_ok("compaction 4")
        status, [advice, error] = self.mirror("--rev=2")
        self.assertEqual((1, NEW_COPY_ADVICE), (status, advice))
        self.assertIn("compacted", error)

    def test_compaction_that_is_noticed_while_a_write_waits_needs_a_new_copy(self):
        event = {"kv": {"key": b"a", "mod_revision": 2}}
        self.script_watch(WatchResponse(events=[event]), WatchResponse(canceled=True, compact_revision=9))
        self.destination.outcomes = [Deferred()]
        self.call_later(2.0, self.process.interrupt)
        self.assertEqual([NEW_COPY_ADVICE], self.mirror()[1])

    def test_source_that_is_restored_before_the_watch_begins_needs_a_new_copy(self):
        self.write("a")
        restored = WatchResponse(created=True, header={"revision": 1})
        self.script_watch(restored)
        self.call_later(0.2, setattr, self.source, "call", lambda *_: succeed(restored))
        status, [advice, error] = self.mirror()
        self.assertEqual((1, NEW_COPY_ADVICE), (status, advice))
        self.assertIn("went back from 2 to 1", error)
        self.assertRegex(advice, "only copy.*save.*delete")

    def test_revision_that_the_source_has_not_reached_is_accepted_with_a_warning(self):
        self.write("a")
        self.assertEqual([resume_advice(3)], self.mirror("--rev=3")[1])
        status, [warning, _] = self.mirror("--rev=4")
        self.assertEqual(STILL_RUNNING, status)
        self.assertRegex(warning, "only at revision 2.*restored.*new copy")
