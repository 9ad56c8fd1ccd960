"""Cooperative scheduling of long-running work."""

from random import Random
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.errors import EtcdError, StoppedError
from twistedetcd.interfaces import Work
from twistedetcd.server.scheduler import (
    PAUSED_READS_MAX,
    RUNNING_READS_MAX,
    TRIAL_SLICES_MAX,
    TURNS_PER_INSPECTION,
    Scheduler,
)
from twistedetcd.util.work import begin


class SchedulerTests(SynchronousTestCase):
    """Long-running tasks take turns, pause between slices, and can be aborted."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.log: list[Any] = []

    def work(self, name: str, slices: int, error: Exception | None = None) -> Any:
        """Yield ``slices`` times, then return ``name`` or raise ``error``."""
        for number in range(slices):
            self.log.append((name, number))
            yield
        if error is not None:
            raise error
        return name

    def test_scheduled_tasks_start_asynchronously_and_run_round_robin(self) -> None:
        slices = Scheduler(self.clock, 1.0)
        first, second = slices.run(self.work("a", 2)), slices.run(self.work("b", 1))
        self.assertEqual([], self.log)
        self.clock.pump([1.0] * 5)
        self.assertEqual([("a", 0), ("b", 0), ("a", 1)], self.log)
        self.assertEqual("a", self.successResultOf(first))
        self.assertEqual("b", self.successResultOf(second))
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_failing_task_does_not_affect_other_tasks(self) -> None:
        slices = Scheduler(self.clock)
        bad, good = slices.run(self.work("a", 1, EtcdError("x"))), slices.run(self.work("b", 3))
        self.clock.pump([0] * 9)
        self.failureResultOf(bad, EtcdError)
        self.assertEqual("b", self.successResultOf(good))

    def test_tasks_beyond_the_running_limit_start_in_order_of_arrival(self) -> None:
        slices = Scheduler(self.clock, running_max=2)
        tasks = [slices.run(self.work(name, 2)) for name in "abcd"]
        self.clock.pump([0] * 12)
        self.assertEqual(["a", "b", "c", "d"], [self.successResultOf(work) for work in tasks])
        order = "".join(name for name, _ in self.log)
        self.assertEqual("ababcdcd", order)

    def test_stop_fails_running_tasks_and_rejects_new_ones(self) -> None:
        slices = Scheduler(self.clock, 1.0)
        tasks = [slices.run(self.work(name, 3)) for name in "abc"]
        self.clock.pump([1.0] * 2)
        slices.stop()
        for work in [*tasks, slices.run(self.work("d", 1))]:
            self.failureResultOf(work, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())
        self.assertEqual([("a", 0), ("b", 0)], self.log)


class CancelTests(SynchronousTestCase):
    """A caller that no longer needs a result cancels its task."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.slices = Scheduler(self.clock, pause_seconds=1.0, running_max=2)
        self.done: list[str] = []

    def run_work(self, name: str, slices: int = 2) -> Deferred[str]:
        return self.slices.run(self.work(name, slices))

    def work(self, name: str, slices: int) -> Work[str]:
        try:
            for _ in range(slices):
                yield
            return name
        finally:
            self.done.append(name)

    def turns(self, count: int) -> None:
        self.clock.pump([1.0] * count)

    def test_cancelled_task_is_closed_at_once_and_others_continue(self) -> None:
        one, two = self.run_work("one"), self.run_work("two")
        self.turns(2)
        one.cancel()
        self.failureResultOf(one, CancelledError)
        self.assertEqual(["one"], self.done)
        self.turns(6)
        self.assertEqual("two", self.successResultOf(two))

    def test_waiting_task_takes_the_slot_of_a_cancelled_task(self) -> None:
        tasks = [self.run_work(name) for name in ("one", "two", "three", "four")]
        tasks[2].cancel()
        self.failureResultOf(tasks[2], CancelledError)
        tasks[0].cancel()
        self.failureResultOf(tasks[0], CancelledError)
        self.turns(6)
        self.assertEqual(["two", "four"], [self.successResultOf(tasks[at]) for at in (1, 3)])

    def test_errback_may_cancel_another_task_during_stop(self) -> None:
        one, two = self.run_work("one"), self.run_work("two")
        one.addErrback(lambda _: two.cancel())
        self.slices.stop()
        self.failureResultOf(two, CancelledError)

    def test_cancelling_the_last_task_leaves_the_scheduler_idle_but_usable(self) -> None:
        one = self.run_work("one")
        one.cancel()
        self.failureResultOf(one, CancelledError)
        self.assertEqual([], self.clock.getDelayedCalls())
        two = self.run_work("two")
        self.turns(6)
        self.assertEqual("two", self.successResultOf(two))


class FairnessTests(SynchronousTestCase):
    """Clients' reads share the turns by connection."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.slices = Scheduler(self.clock, pause_seconds=1.0)
        self.open = self.open_max = 0

    def work(self, slices: int) -> Work[int]:
        self.open += 1
        self.open_max = max(self.open, self.open_max)
        try:
            for _ in range(slices):
                yield
            return slices
        finally:
            self.open -= 1

    def read(self, connection: object, slices: int, is_inspection: bool = False) -> Deferred[int]:
        return self.slices.read(
            begin(self.work(slices)), connection, lambda: self.work(slices), is_inspection
        )

    def turns_until(self, done: Deferred[int]) -> int:
        turns = 0
        while not done.called:
            self.assertTrue(self.clock.getDelayedCalls(), "the scheduler is idle with unfinished work")
            self.clock.advance(1)
            turns += 1
        return turns

    def test_connection_with_many_reads_gets_no_more_reactor_turns_than_one_with_a_single_read(self) -> None:
        """Another connection's read starts at once, however long it is."""
        for _ in range(48):
            self.read("heavy", 1000)
        self.assertLessEqual(self.turns_until(self.read("light", 50)), 4 * 50)

    def test_short_read_finishes_promptly_while_long_reads_fill_the_concurrency_limit(self) -> None:
        """It finishes while other connections, or its own, occupy every slot."""
        for connection in range(48):
            self.read(connection % 24, 100_000)
        self.clock.pump([1] * 48 * 2 * TRIAL_SLICES_MAX)
        for connection in ("new", 0):
            self.assertLessEqual(self.turns_until(self.read(connection, 3)), 2 * 4)

    def test_first_long_read_of_a_connection_does_not_wait_for_the_backlog_of_others(self) -> None:
        """A connection's first long read does not wait for the backlog of the others."""
        heavy = [
            self.read(connection % RUNNING_READS_MAX, 30) for connection in range(20 * RUNNING_READS_MAX)
        ]
        self.turns_until(self.read("light", 30))
        self.assertLess(sum(read.called for read in heavy), 4 * RUNNING_READS_MAX)

    def test_number_of_open_reads_is_bounded_and_every_read_finishes(self) -> None:
        reads = [self.read(connection, 20) for connection in range(200)]
        for read in reads:
            self.turns_until(read)
            self.assertEqual(20, self.successResultOf(read))
        self.assertLessEqual(self.open_max, RUNNING_READS_MAX + PAUSED_READS_MAX + 2)

    def test_diagnostic_key_scans_have_lower_priority_than_client_reads_but_still_finish(self) -> None:
        """Applications get most turns, and inspection gets the rest."""
        scans = [self.read(connection, 20, is_inspection=True) for connection in range(4)]
        self.assertLessEqual(self.turns_until(self.read("application", 70)), 80)
        self.read("application", 100_000)
        self.assertLessEqual(self.turns_until(scans[-1]), 4 * 20 * TURNS_PER_INSPECTION)

    def test_internal_server_task_is_not_starved_by_client_reads_or_hash_computations(self) -> None:
        for connection in range(100):
            self.read(connection, 1000)
            self.slices.run(self.work(1000), "hashes")
        self.assertLessEqual(self.turns_until(self.slices.run(self.work(4))), 6 * 5)

    @extended
    def test_random_reads_and_cancellations_leave_no_read_open(self) -> None:
        for seed in range(20):
            random, reads = Random(seed), []
            self.setUp()
            for _ in range(100):
                connection, slices = random.randrange(12), random.randrange(1, 30)
                if random.random() < 0.3:
                    reads.append(self.slices.read(self.work(slices), connection))
                else:
                    reads.append(self.read(connection, slices, random.random() < 0.3))
                reads[-1].addErrback(lambda failure: failure.trap(CancelledError, StoppedError))
                if random.random() < 0.3:
                    random.choice(reads).cancel()
                self.clock.pump([1] * random.randrange(10))
            if seed % 2:
                self.slices.stop()
            for read in reads:
                self.turns_until(read)
            self.assertEqual((0, []), (self.open, self.clock.getDelayedCalls()))


class BulkWorkTests(SynchronousTestCase):
    """Bulk work gets a share of the reactor's time, however long its turns are."""

    def setUp(self):
        self.now = 0.0
        self.clock = Clock()
        self.patch(self.clock, "seconds", lambda: self.now)
        self.scheduler = Scheduler(self.clock)
        self.slice_count = 0

    def work(self, slice_seconds):
        while True:
            self.now += slice_seconds
            self.slice_count += 1
            yield

    def count_slices_in_turn(self, other_work_seconds):
        self.now += other_work_seconds
        self.slice_count = 0
        call = self.clock.calls.pop()
        call.called = True
        call.func(*call.args)
        return self.slice_count

    def test_bulk_work_runs_as_long_as_the_other_work_did(self):
        self.scheduler.run(self.work(1 / 256), is_bulk=True)
        self.assertEqual(1, self.count_slices_in_turn(0))
        self.assertEqual(8, self.count_slices_in_turn(8 / 256))

    def test_other_work_runs_one_slice_per_turn(self):
        self.scheduler.run(self.work(1 / 256))
        self.assertEqual(1, self.count_slices_in_turn(8 / 256))

    def test_bulk_work_runs_one_slice_per_turn_if_the_clock_stands_still(self):
        self.scheduler.run(self.work(0), is_bulk=True)
        self.assertEqual(1, self.count_slices_in_turn(8 / 256))

    def test_inspection_runs_the_slices_of_two_milliseconds_however_long_the_other_work_took(self):
        self.scheduler.read(self.work(1 / 2048), is_inspection=True)
        self.assertEqual(5, self.count_slices_in_turn(0))
        self.assertEqual(5, self.count_slices_in_turn(1))

    def test_inspection_runs_one_slice_per_turn_if_that_waits_for_the_disk(self):
        self.scheduler.read(self.work(1 / 64), is_inspection=True)
        self.assertEqual(1, self.count_slices_in_turn(1))
