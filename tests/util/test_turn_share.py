"""One kind of work gets a share of each turn, and the rest waits in order."""

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.turn_share import (
    CARRIED_SECONDS_MAX,
    JOB_OVERHEAD_BYTES,
    SHARE_SECONDS,
    WAITING_BYTES_MAX,
    TurnShare,
)


class TurnShareTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.share = TurnShare(self.clock)
        self.done = []

    def submit(self, name, size_bytes=0):
        """Submit a job that takes half a share. The first letter of its name is its client."""

        def run(_=None):
            self.done.append(name)
            self.share.spend(SHARE_SECONDS / 2)

        return self.share.wait(name[0], size_bytes).addCallback(run) if self.share.must_wait() else run()

    def next_turn(self):
        """Return the jobs that run in the next turn."""
        self.done = []
        call = self.clock.calls.pop()
        call.func(*call.args)
        return self.done

    def test_jobs_beyond_the_share_run_in_later_turns_and_in_order(self):
        for number in range(5):
            self.submit(f"a{number}")
        self.assertEqual(["a0", "a1"], self.done)
        self.assertEqual([["a2", "a3"], ["a4"], []], [self.next_turn() for _ in range(3)])
        self.assertEqual([], self.clock.calls)

    def test_share_grows_with_the_other_work_of_a_turn_up_to_its_limit(self):
        self.share = TurnShare(self.clock, seconds_max=0.095)
        for number in range(30):
            self.submit(f"a{number}")
        for other_seconds, job_count in ((0, 2), (0.045, 5), (10, 10), (0, 2)):
            self.clock.rightNow += other_seconds
            self.assertEqual(job_count, len(self.next_turn()))

    def test_clients_are_served_in_rotation(self):
        self.share.spend(SHARE_SECONDS)
        for name in ("a0", "a1", "a2", "b0"):
            self.submit(name)
        self.assertEqual(["a0", "b0"], self.next_turn())

    def test_small_job_starts_no_timer_but_small_jobs_add_up(self):
        self.share.spend(CARRIED_SECONDS_MAX / 2)
        self.assertEqual([], self.clock.calls)
        for _ in range(1000):
            self.share.spend(SHARE_SECONDS / 1000)
        self.assertTrue(self.share.must_wait())

    def test_job_in_each_turn_never_waits(self):
        for _ in range(100):
            self.share.spend(SHARE_SECONDS / 10)
            self.assertFalse(self.share.must_wait())
            self.clock.advance(0)

    def test_job_runs_at_once_while_the_waiting_jobs_hold_too_much_memory(self):
        self.share.spend(SHARE_SECONDS)
        self.submit("a0", WAITING_BYTES_MAX - JOB_OVERHEAD_BYTES)
        self.submit("b0")
        self.assertEqual(["b0"], self.done)

    def test_cancelled_job_never_runs_and_frees_its_memory_at_once(self):
        self.share.spend(SHARE_SECONDS)
        job = self.submit("a0", WAITING_BYTES_MAX)
        job.cancel()
        self.failureResultOf(job, CancelledError)
        self.assertTrue(self.share.must_wait())
        self.assertEqual([], self.next_turn())

    def test_share_that_is_no_longer_needed_runs_all_waiting_jobs_in_the_next_turn(self):
        for number in range(5):
            self.submit(f"a{number}")
        self.share.is_needed = lambda: False
        self.submit("a5")
        self.assertEqual(["a2", "a3", "a4", "a5"], self.next_turn())

    def test_lifted_share_runs_every_job_and_keeps_no_timer_until_it_is_restored(self):
        for number in range(5):
            self.submit(f"a{number}")
        self.share.lift()
        self.submit("a5")
        self.assertEqual(6, len(self.done))
        self.assertEqual([], self.clock.calls)
        self.share.restore()
        self.share.spend(SHARE_SECONDS)
        self.assertTrue(self.share.must_wait())
