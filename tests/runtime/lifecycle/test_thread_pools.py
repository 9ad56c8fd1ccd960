"""The thread pool that runs fsyncs and backend commits."""

from functools import partial
from threading import Barrier, Event, current_thread
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.threads import refuse_threads
from twistedetcd.runtime.lifecycle.thread_pools import ThreadPoolService


class ThreadPoolTests(SynchronousTestCase):
    def run_all(self, threads, jobs):
        calls = []
        reactor = SimpleNamespace(callFromThread=lambda *call: calls.append(partial(*call)))
        pool = ThreadPoolService(reactor, "test", threads)
        results = [pool.run(jobs[0])]
        pool.startService()
        results += map(pool.run, jobs[1:])
        pool.stopService()
        self.assertEqual((len(jobs), False), (pool.in_flight, any(one.called for one in results)))
        for call in calls:
            call()
        self.assertEqual(0, pool.in_flight)
        return results

    def test_single_thread_runs_jobs_in_order_and_survives_a_failure(self):
        """The thread has exited once the pool has stopped."""
        take = iter(range(2)).__next__
        first, failed, second, thread = self.run_all(1, [take, lambda: 1 // 0, take, current_thread])
        self.assertEqual([0, 1], [self.successResultOf(first), self.successResultOf(second)])
        self.failureResultOf(failed, ZeroDivisionError)
        self.assertFalse(self.successResultOf(thread).is_alive())

    def test_pool_runs_as_many_jobs_at_once_as_it_has_threads(self):
        results = self.run_all(3, [Barrier(3, timeout=60).wait] * 3)
        self.assertEqual({0, 1, 2}, set(map(self.successResultOf, results)))


class RefusedThreadTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.clock.callFromThread = lambda *call: None
        self.pool = ThreadPoolService(self.clock, "test", threads=2)
        self.pool.startService()
        self.addCleanup(self.pool.stopService)

    def test_job_behind_a_long_one_gets_its_thread_when_the_shortage_ends(self):
        has_run = Event()
        self.addCleanup(has_run.set)
        shortage = refuse_threads(self)
        self.pool.run(has_run.wait)
        self.pool.run(has_run.set)
        self.clock.advance(1)
        shortage.restore()
        self.clock.advance(1)
        self.assertTrue(has_run.wait(60))

    def test_join_runs_the_jobs_that_got_no_thread(self):
        self.pool.join()
        refuse_threads(self)
        has_run = Event()
        self.pool.run(has_run.set)
        self.pool.join()
        self.assertTrue(has_run.is_set())
        self.assertEqual([], self.clock.getDelayedCalls())
