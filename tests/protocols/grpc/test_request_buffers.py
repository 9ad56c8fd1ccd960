"""Unfinished messages are limited by slowing their senders."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import data, message
from tests.protocols.grpc.crowd import MESSAGE_BYTES_MAX, MIB, STREAM, WAIT, WRITE, CrowdCase
from tests.tiers import extended, if_long
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc import request_buffers
from twistedetcd.protocols.grpc.request_buffers import UnfinishedMessage, rejection_rank
from twistedetcd.protocols.http2.framing import FRAME_BYTES_MAX, REQUEST_WINDOW_BYTES


@extended
class RealSizeTests(CrowdCase):
    @if_long
    def test_a_thousand_of_the_largest_messages_are_served_although_the_network_pauses(self):
        callers = [self.crowd.call(MESSAGE_BYTES_MAX) for _ in range(1000)]
        for _ in range(5):
            self.run_for(0.4)
            self.crowd.is_frozen = True
            self.run_for(10)
            self.crowd.is_frozen = False
        self.assert_served(callers)
        self.assertEqual([], self.refusals)

    def test_bulk_load_whose_first_windows_would_exceed_the_ceiling_is_served(self):
        self.crowd.interleaves = False
        self.assert_served([self.crowd.call(300_000) for _ in range(3000)])
        self.assertLess(self.crowd.peak_request_bytes, 150 * MIB)

    def test_waiting_requests_of_a_few_frames_do_not_make_reading_pause(self):
        for _ in range(1500):
            self.crowd.call(20_000, path=WAIT)
        self.run_for(1)
        self.assertEqual("producing", self.crowd.transport.producerState)
        self.assert_served([self.crowd.call(10_000)], within_seconds=0.1)


class SmallBudgetTests(CrowdCase):
    """The budget holds four messages of 1 MiB, and the ceiling is 32 MiB."""

    def setUp(self):
        self.patch(request_buffers, "PARTIAL_BODY_BYTES_MAX", 4 * MIB)
        self.patch(request_buffers, "PORT_PARTIAL_BODY_BYTES_MAX", 8 * MIB)
        self.patch(request_buffers, "CALLS_BELOW_CEILING", 32)
        super().setUp()

    @extended
    def test_message_may_exceed_the_budget_and_blocks_no_other_while_it_arrives(self):
        self.factory.message_bytes_max = 40 * MIB
        crowd = self.connect()
        crowd.bytes_per_step = MIB // 8
        huge = crowd.call(40 * MIB)
        self.assert_served([crowd.call(MIB)])
        self.assertIsNone(huge.status)
        self.assert_served([huge])

    def test_stalled_senders_make_way_and_may_still_finish(self):
        stalled = [self.crowd.call(MIB, sends_at_most=MIB // 2) for _ in range(4)]
        stalled += [self.crowd.call(MIB, sends_at_most=REQUEST_WINDOW_BYTES) for _ in range(40)]
        self.assert_served([self.crowd.call(MIB)], within_seconds=1)
        for caller in stalled:
            caller.sends_at_most = inf
        self.crowd.senders += stalled
        self.assert_served(stalled)

    def test_senders_of_a_few_bytes_at_a_time_count_as_stalled(self):
        slow = [self.crowd.call(MIB, sends_at_most=100) for _ in range(4)]
        other = self.crowd.call(MIB)
        for _ in range(20):
            for caller in slow:
                caller.sends_at_most += 100
            self.crowd.senders += slow
            self.run_for(0.1)
        self.assertTrue(other.succeeded)

    def test_slow_network_is_not_taken_for_stalled_senders(self):
        self.crowd.bytes_per_step = 1
        self.assert_served([self.crowd.call(MIB) for _ in range(20)])
        self.assertLess(self.crowd.peak_request_bytes, 7 * MIB)

    def test_ceiling_rejects_the_longest_stalled_messages_but_no_tiny_one(self):
        renewal = self.crowd.call(11, path=STREAM, sends_at_most=9)
        stalled = [self.crowd.call(MIB, sends_at_most=MIB) for _ in range(40)]
        self.assert_served([self.crowd.call(MIB)])
        self.assertEqual(Code.RESOURCE_EXHAUSTED, stalled[0].status)
        self.assertEqual("grpc: too many unfinished messages on this connection", stalled[0].error)
        self.assertIsNone(stalled[-1].status)
        self.assertIsNone(renewal.status)
        self.assertEqual(["unfinished_requests" for one in stalled if one.status], self.refusals)
        self.assertLessEqual(self.crowd.peak_request_bytes, 32 * MIB)

    @extended
    def test_ceiling_of_the_port_bounds_many_connections(self):
        for _ in range(110):
            self.connect().call(MIB, sends_at_most=MIB)
        self.run_for(12)
        self.assert_served([self.crowd.call(MIB)], within_seconds=1)
        self.assertLessEqual(self.factory.buffers.requests.buffered_bytes, 96 * MIB)
        self.assertIn("unfinished_requests", self.refusals)

    def test_connections_wait_for_the_budget_of_the_port(self):
        callers = [self.connect().call(MIB, path=WAIT) for _ in range(12)]
        for count in (8, 4):
            self.run_for(2)
            self.assertEqual(count, len(self.waiting))
            while self.waiting:
                self.waiting.pop().reply(b"")
        self.assert_served(callers)

    def test_slow_handlers_delay_large_requests_for_a_while_but_never_small_ones(self):
        for _ in range(8):
            self.crowd.call(MIB, path=WAIT)
        self.run_for(8)
        self.assert_served([self.crowd.call(100_000)], within_seconds=0.1)
        self.assertEqual(4, len(self.waiting))
        self.run_for(4)
        self.assertEqual(8, len(self.waiting))

    def answer_slowly(self, seconds):
        """Answer one call a second, as a slow cluster does; return the most that were unanswered."""
        counts = []
        for _ in range(seconds):
            self.run_for(1)
            counts.append(len(self.waiting))
            self.waiting.pop(0).reply(b"")
        return max(counts)

    def test_requests_count_for_as_long_as_their_queue_moves(self):
        for _ in range(60):
            self.crowd.call(MIB // 4, path=WAIT)
        self.assertEqual(16, self.answer_slowly(25))

    def test_requests_count_while_other_connections_have_their_turns(self):
        for _ in range(20):
            self.crowd.call(MIB, path=WAIT)
        self.run_for(1)
        passed_over, self.waiting[:] = list(self.waiting), []
        other = self.connect()
        for _ in range(60):
            other.call(MIB // 4, path=WAIT)
        self.assertEqual(16, self.answer_slowly(25))
        self.assertEqual(4, len(passed_over))

    def test_handlers_that_wait_stop_counting_although_later_calls_are_answered(self):
        for _ in range(5):
            self.crowd.call(MIB, path=WAIT)
        other = self.connect()
        for _ in range(12):
            self.run_for(1)
            self.assert_served([other.call(MIB)])
        self.assertEqual(5, len(self.waiting))

    def start_waiting_calls(self, crowd, count):
        crowd.interleaves, crowd.bytes_per_step = False, 100_000
        return [crowd.call(100_000, path=WAIT) for _ in range(count)]

    def test_senders_of_requests_below_the_initial_window_are_slowed_too(self):
        self.start_waiting_calls(self.crowd, 200)
        self.assertLessEqual(self.answer_slowly(15), 2 * 32 + 2)

    def test_many_connections_with_requests_below_the_initial_window_are_slowed_too(self):
        for _ in range(12):
            self.start_waiting_calls(self.connect(), 25)
        self.assertLessEqual(self.answer_slowly(15), 64 + 32 + 2 * 12)
        self.assert_served([self.crowd.call(10_000)], within_seconds=0.1)

    def test_renewals_continue_when_the_window_shrinks_below_what_they_have_used(self):
        renewals = self.crowd.call(path=STREAM, sends_at_most=0)

        def renew(count):
            for _ in range(count):
                renewals.window -= 1005
                self.assertGreaterEqual(renewals.window, 0)
                self.crowd.protocol.dataReceived(data(renewals.id, message(bytes(1000)), end=False))
                self.run_for(0.04)

        renew(30)
        self.start_waiting_calls(self.crowd, 100)
        self.run_for(1)
        self.assertEqual(FRAME_BYTES_MAX, self.crowd.initial_window)
        renew(30)

    @extended
    def test_window_is_restored_after_a_burst_but_changes_at_most_once_a_second(self):
        for _ in range(12):
            self.assert_served([self.crowd.call(200_000) for _ in range(70)])
            self.run_for(0.3)
        self.assertLessEqual(self.crowd.settings_count, 2 + self.clock.seconds())
        self.assertEqual(FRAME_BYTES_MAX, self.crowd.initial_window)
        self.run_for(3)
        self.assertEqual(REQUEST_WINDOW_BYTES, self.crowd.initial_window)

    @extended
    def test_senders_whose_window_has_become_negative_survive_a_pause_of_the_network(self):
        self.crowd.interleaves = False
        callers = [self.crowd.call(MIB) for _ in range(60)]
        self.run_for(0.04)
        self.assertLess(min(caller.window for caller in callers), 0)
        self.crowd.is_frozen = True
        self.run_for(2)
        self.crowd.is_frozen = False
        self.assert_served(callers, within_seconds=2)

    @extended
    def test_large_writes_wait_while_their_responses_would_pile_up(self):
        for _ in range(70):
            self.crowd.call(MIB, MIB, path=WRITE, reads=False)
        self.assert_served([self.crowd.call(MIB, MIB, path=WRITE)])
        self.assertLess(self.crowd.peak_response_bytes, 54 * MIB)

    def test_paused_stream_gets_no_grant_and_has_its_initial_window_after_the_message(self):
        caller = self.crowd.call(MIB, path=STREAM)
        [stream] = self.streams
        stream.call.pause()
        self.run_for(2)
        self.assertEqual(REQUEST_WINDOW_BYTES, caller.sent)
        stream.call.resume()
        self.run_for(0.2)
        self.assertEqual(["message"], stream.events)
        self.assertEqual(REQUEST_WINDOW_BYTES, caller.window)


class RejectionOrderTests(SynchronousTestCase):
    def test_stalled_messages_come_first_then_formerly_stalled_ones_then_the_newest(self):
        table = [
            {"started_at": 2, "progressed_at": 3},
            {"started_at": 1, "progressed_at": 9.5},
            {"started_at": 1, "progressed_at": 10, "has_stalled": True},
            {"started_at": 9, "progressed_at": 9.6},
            {"started_at": 0, "progressed_at": inf},
        ]
        ranks = [rejection_rank(UnfinishedMessage(call=None, size=MIB, **row), now=10) for row in table]
        self.assertEqual(ranks, sorted(set(ranks)))
