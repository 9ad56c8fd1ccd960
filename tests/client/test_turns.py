"""The queue in which the retries of `atomically` wait."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.turns import Turn, patience_seconds

SECONDS_EACH = 1.0


class PatienceTests(SynchronousTestCase):
    def test_patience_covers_an_attempt_or_the_backoff_for_each_call_up_to_a_limit_that_doubles(self):
        for calls_ahead, read_seconds, backoff_seconds, expected_seconds in [
            (1, 0.0, 0.005, 0.025),
            (2, 0.1, 0.005, 0.45),
            (1, 0.001, 0.32, 0.32),
            (1, 5.0, 0.005, 1.0),
            (300, 0.03, 0.005, 1.0),
            (300, 0.03, 0.01, 2.0),
        ]:
            self.assertAlmostEqual(
                expected_seconds, patience_seconds(calls_ahead, read_seconds, backoff_seconds)
            )


class QueueTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.queues = {}
        self.turns = []
        self.begun = []

    def tearDown(self):
        for turn in self.turns:
            turn.leave()
        self.assertEqual(({}, []), (self.queues, self.clock.getDelayedCalls()))

    def new_turn(self, seconds_each=SECONDS_EACH):
        self.turns.append(Turn(self.clock, self.queues, b"k", lambda calls_ahead: calls_ahead * seconds_each))
        return self.turns[-1]

    def join(self, name, seconds_each=SECONDS_EACH):
        turn = self.new_turn(seconds_each)
        Deferred.fromCoroutine(turn.wait()).addCallback(lambda _: self.begun.append(name))
        return turn

    def assert_begun(self, names, after_seconds=0):
        self.clock.advance(after_seconds)
        self.assertEqual(names, "".join(self.begun))

    def test_turn_passes_in_order_of_arrival(self):
        a, b, _ = map(self.join, "abc")
        self.assert_begun("a")
        a.leave()
        self.assert_begun("ab")
        b.leave()
        self.assert_begun("abc")

    def test_call_waits_a_limited_time_for_each_call_ahead(self):
        for name in "abc":
            self.join(name)
        self.assert_begun("a", after_seconds=SECONDS_EACH / 2)
        self.assert_begun("ab", after_seconds=SECONDS_EACH / 2)
        self.assert_begun("abc", after_seconds=SECONDS_EACH)

    def test_stuck_call_delays_the_whole_queue_only_once(self):
        _, b, _ = map(self.join, "abc")
        self.assert_begun("ab", after_seconds=SECONDS_EACH)
        b.leave()
        self.assert_begun("abc")

    def test_call_that_has_lost_the_turn_does_not_pass_it_on(self):
        a, _, _ = map(self.join, "abc")
        self.assert_begun("ab", after_seconds=SECONDS_EACH)
        a.leave()
        self.assert_begun("ab")

    def test_quick_call_passes_more_patient_calls(self):
        self.join("a")
        self.join("b", seconds_each=10 * SECONDS_EACH)
        self.join("c")
        self.assert_begun("ac", after_seconds=2 * SECONDS_EACH)

    def test_turn_skips_a_call_that_leaves_while_it_is_passed_on(self):
        holder, leaving = self.join("a"), self.new_turn()
        waiting = Deferred.fromCoroutine(leaving.wait())
        self.join("c")
        holder.leave()
        waiting.cancel()
        self.failureResultOf(waiting, CancelledError)
        leaving.leave()
        self.assert_begun("ac")

    def test_cancelled_read_does_not_affect_another_read_of_its_attempt(self):
        holder, turn = self.join("a"), self.new_turn()
        cancelled, other = (Deferred.fromCoroutine(turn.wait()) for _ in range(2))
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.assertNoResult(other)
        holder.leave()
        self.clock.advance(0)
        self.successResultOf(other)

    def test_read_after_its_attempt_has_ended_joins_no_queue(self):
        turn = self.new_turn()
        turn.leave()
        self.successResultOf(turn.wait())
        self.assertEqual({}, self.queues)
