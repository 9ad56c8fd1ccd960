"""Every cell of the table of why the apply backlog waits."""

from enum import Enum

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import TIMEOUT_SECONDS, MemberHarness
from tests.state_table import read_state_table
from twistedetcd.apply import request as kinds
from twistedetcd.errors import StoppedError, TimeoutError
from twistedetcd.pb.rpc_pb2 import PutRequest, TxnRequest
from twistedetcd.server import apply_loop
from twistedetcd.util.turn_share import BUSY_SHARE_SECONDS

Reason = Enum("Reason", "LARGE_ENTRY SNAPSHOT HOLD SHARE SLICE LONG_REST SHORT_REST")
TABLE = read_state_table(apply_loop, Reason)
VALUE = bytes(10_000)
ENTRIES_PER_SLICE = 3


class Backlog:
    """A member whose committed transactions wait for the given reason."""

    def __init__(self, reason):
        self.running = MemberHarness().start()
        self.loop = self.running.member.apply_loop
        self.is_entry_unfinished = reason is Reason.LARGE_ENTRY
        self.is_held = reason is Reason.HOLD
        self.uses_up_share = reason in (Reason.SHARE, Reason.LONG_REST, Reason.SHORT_REST)
        self.loop._must_hold = lambda index: self.is_held
        self.applier = self.loop._applier
        self.loop._applier = self

        follows_snapshot = reason in (Reason.SLICE, Reason.LONG_REST, Reason.SHORT_REST)
        if follows_snapshot or reason is Reason.SNAPSHOT:
            self.loop.pause()
        slice_count = 1 if reason is Reason.SHORT_REST else 4
        request = TxnRequest(success=[{"request_put": PutRequest(key=b"k", value=VALUE)}])
        calls = [self.running.propose(kinds.TXN, request) for _ in range(slice_count * ENTRIES_PER_SLICE)]
        self.running.one_turn()
        if follows_snapshot:
            self.resume()
        self.calls = [call for call in calls if call.outcome is None]

    def apply(self, request, entry):
        if self.is_entry_unfinished:
            return self.apply_over_many_turns(request, entry)
        if self.uses_up_share:
            self.loop.turn_share.spend(BUSY_SHARE_SECONDS)
        return self.applier.apply(request, entry)

    def apply_over_many_turns(self, request, entry):
        while self.is_entry_unfinished:
            yield
        return self.applier.apply(request, entry)

    def served_count(self):
        return sum(isinstance(call.outcome, bytes) for call in self.calls)

    def next_turn(self):
        self.running.one_turn()

    def poll(self):
        self.is_held = False
        self.running.clock.rightNow += apply_loop.HOLD_POLL_SECONDS
        self.next_turn()

    def entry_end(self):
        self.is_entry_unfinished = False
        self.next_turn()

    def resume(self):
        self.loop.resume(self.loop.index, self.loop.term)


class TableTests(SynchronousTestCase):
    def setUp(self):
        self.patch(apply_loop, "BACKLOG_SLICE_BYTES", ENTRIES_PER_SLICE * len(VALUE))
        self.patch(apply_loop, "POSTPONED_BYTES_MAX", ENTRIES_PER_SLICE * len(VALUE))

    def test_backlog_waits_until_the_event_that_resumes_it(self):
        for reason in Reason:
            backlog = Backlog(reason)
            for event in (backlog.next_turn, backlog.poll, backlog.entry_end, backlog.resume):
                event()
                if backlog.served_count():
                    break
            self.assertEqual(TABLE[reason, "resumed_by"], event.__name__, reason)
            backlog.running.end_turn()
            self.assertEqual(len(backlog.calls), backlog.served_count(), reason)

    def test_calls_time_out_unless_only_the_share_delays_them(self):
        outcomes = {"fails": (TimeoutError.code, TimeoutError.message), "ignored": None}
        for reason in Reason:
            backlog = Backlog(reason)
            # Without a turn, which would resume the backlog.
            backlog.running.clock.rightNow += 2 * TIMEOUT_SECONDS
            backlog.running.member._expire_overdue_requests()
            expected = outcomes[TABLE[reason, "timeout"]]
            self.assertEqual({expected}, {call.outcome for call in backlog.calls}, reason)

    def test_graceful_stop_serves_only_what_the_share_delays(self):
        for reason in Reason:
            backlog = Backlog(reason)
            cell = TABLE[reason, "stop"]
            self.assertEqual(cell != "none", backlog.loop.has_postponed_entries, reason)
            backlog.loop.apply_postponed_entries()  # as the stop would, but before the next turn
            self.successResultOf(backlog.running.member.stop())
            expected = {"none": 0, "slice": ENTRIES_PER_SLICE, "all": len(backlog.calls)}[cell]
            self.assertEqual(expected, backlog.served_count(), reason)
            for call in backlog.calls[expected:]:
                self.assertEqual((StoppedError.code, StoppedError.message), call.outcome, reason)
