"""Which acquisition ``lock.release()`` ends among plain callbacks and under ``inlineCallbacks``."""

import gc
from contextvars import Context

from twisted.internet.defer import Deferred, DeferredList, inlineCallbacks, maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd import errors, prefix
from twistedetcd.client.lease import LEASE_REVOKE_RPC_PATH
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest
from twistedetcd.testing.cluster import ClusterMixin


class LockCallbackTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.lock = self.client.lock("L", 3)

    def keys(self):
        return [one.key for one in self.result(self.client.range(*prefix("L/"))).kvs]

    def sleep(self, seconds, then=None):
        return deferLater(self.cluster.clock, seconds, then)

    def release(self, _=None):
        return self.lock.release()

    def revoke_unnoticed(self, held):
        return self.client.call(LEASE_REVOKE_RPC_PATH, LeaseRevokeRequest(ID=held.lease.id))

    def test_block_does_not_run_on_what_was_released(self):
        client = self.client
        self.result(client.queue("Q").put("job"))
        waits = self.lock.acquire(), client.election("E").campaign("v"), client.queue("Q").take()
        for held in map(self.result, (*waits, client.semaphore("S", 1).acquire())):
            self.result(held.release())
            self.failureResultOf(Deferred.fromCoroutine(held.__aenter__()), errors.LockLostError)

    def test_release_warns_only_if_it_leaves_this_object_holding_the_lock(self):
        def warns():
            with captured_logs() as events:
                self.result(self.lock.release())
            return any("held.release()" in formatEvent(event) for event in events)

        other = self.result(self.client.lock("L", 3).acquire())
        self.assertFalse(self.result(self.lock.try_acquire()))
        self.assertFalse(warns())
        self.result(other.release())
        held = self.result(Context().run(self.lock.acquire))
        self.assertEqual((True, [held.key]), (warns(), self.keys()))
        self.result(held.release())
        self.assertEqual((False, []), (warns(), self.keys()))
        self.result(self.lock.acquire())
        self.assertEqual((False, []), (warns(), self.keys()))

    def test_holder_releases_while_a_caller_that_timed_out_waits_to_retry(self):
        def request():
            attempt = self.lock.acquire().addTimeout(2, self.cluster.clock)
            return attempt.addCallbacks(
                lambda _: self.sleep(3).addBoth(self.release), lambda _: self.sleep(5, request)
            )

        @inlineCallbacks
        def inline_request():
            while True:
                try:
                    yield self.lock.acquire(timeout=2)
                except TimeoutError:
                    yield self.sleep(5)
                else:
                    yield self.sleep(3)
                    return (yield self.lock.release())

        for start in (request, inline_request):
            self.result(DeferredList([start(), start()], fireOnOneErrback=True))
            self.assertEqual([], self.keys())

    def test_chain_that_acquires_again_after_each_loss_is_released_from_elsewhere(self):
        def lead(_=None):
            return self.lock.acquire().addCallback(wait_for_loss)

        def wait_for_loss(held):
            return held.lease.ended.addCallback(lambda _: None if held.is_released else lead())

        for release in (self.release, lambda: Context().run(self.release)):
            leading = lead()
            for _ in range(3):
                self.cluster.advance(1)
                self.result(self.lock.lease.revoke())
            self.cluster.advance(1)
            self.result(release())
            self.result(leading)
            self.assertEqual([], self.keys())

    def test_chain_releases_what_it_acquired_again_after_a_loss(self):
        def after_unnoticed_loss(held):
            return self.revoke_unnoticed(held).addCallback(lambda _: self.lock.acquire())

        def without_waiting_for_it(held):
            held.lease.ended.addCallback(lambda _: self.lock.acquire())
            return self.revoke_unnoticed(held).addCallback(lambda _: self.sleep(5))

        for acquire_again in (after_unnoticed_loss, without_waiting_for_it):
            self.result(self.lock.acquire().addCallback(acquire_again).addCallback(self.release))
            self.assertEqual([], self.keys())

    def test_inline_callbacks_task_releases_what_it_acquired_again_after_a_loss(self):
        @inlineCallbacks
        def work():
            yield self.revoke_unnoticed((yield self.lock.acquire()))
            yield self.lock.acquire()
            yield self.lock.release()

        self.result(work())
        self.assertEqual([], self.keys())

    def test_holder_releases_in_a_callback_of_its_own_second_attempt(self):
        def try_again(_=None):
            return self.lock.acquire(timeout=1).addErrback(self.release)

        for callback in (lambda _: try_again() and None, lambda _: self.sleep(1, try_again)):
            self.lock.acquire().addCallback(callback)
            self.cluster.advance(5)
            self.assertEqual([], self.keys())

    def test_code_that_a_failed_attempt_only_resumes_releases_the_holders_lock(self):
        self.result(self.lock.acquire())
        self.result(DeferredList([self.lock.acquire(timeout=1)], consumeErrors=True).addBoth(self.release))
        self.assertEqual([], self.keys())

    def test_holder_that_polls_again_still_sees_and_releases_its_lock(self):
        def tick(then):
            return self.result(self.lock.try_acquire().addCallback(then))

        keys = [tick(lambda _: self.lock.key) for _ in range(2)]
        self.assertEqual(self.keys() * 2, keys)
        tick(self.release)
        self.assertEqual([], self.keys())

    def test_callback_that_lost_the_lock_does_not_release_the_next_holders(self):
        for starts_after_loss in (False, True):
            for acquire in (self.lock.acquire, self.lock.try_acquire):
                first_work, second_work = Deferred(), Deferred()
                first = acquire().addCallback(lambda _, work=first_work: work).addBoth(self.release)
                self.cluster.advance(1)
                lease = self.lock.lease
                if starts_after_loss:
                    self.result(lease.revoke())
                second = self.lock.acquire().addCallback(lambda _, work=second_work: work)
                second.addBoth(self.release)
                self.result(lease.revoke())
                self.cluster.advance(1)
                [key] = self.keys()
                first_work.callback(None)
                self.result(first)
                self.assertEqual([key], self.keys())
                second_work.callback(None)
                self.result(second)
                self.assertEqual([], self.keys())

    def test_callback_that_lost_the_lock_does_not_release_a_caller_that_waited_behind_it(self):
        work = Deferred()
        first = self.lock.acquire().addCallback(lambda _: work).addBoth(lambda _: maybeDeferred(self.release))
        self.cluster.advance(1)
        lease, second = self.lock.lease, self.lock.acquire()
        self.result(lease.revoke())
        held = self.result(second)
        work.callback(None)
        self.result(first)
        self.assertEqual([held.key], self.keys())

    def test_callback_of_one_lock_releases_another_lock(self):
        other = self.client.lock("M")
        self.result(self.lock.acquire())
        held = self.result(other.acquire())
        self.result(other.acquire(timeout=1).addErrback(self.release))
        self.assertEqual(([], False), (self.keys(), held.is_released))

    @extended
    def test_unhandled_failure_of_an_attempt_is_logged(self):
        self.result(self.lock.acquire())
        self.lock.acquire(timeout=1)
        self.cluster.advance(5)
        gc.collect()
        self.assertEqual(1, len(self.flushLoggedErrors(errors.WaitTimeoutError)))

    def test_callback_that_timed_out_does_not_release_the_holders_lock(self):
        lock = self.lock
        held = self.result(lock.acquire())
        for delay in (lambda _: None, lambda _: deferLater(self.cluster.clock, 1)):
            impatient = lock.acquire(timeout=1).addBoth(delay).addBoth(lambda _: lock.release())
            self.result(impatient)
            self.assertEqual([held.key], self.keys())
        self.assertRaises(errors.WaitTimeoutError, self.result, lock.acquire(timeout=1))
        self.result(lock.release())
        self.assertEqual([], self.keys())

    def test_task_that_acquires_again_after_an_unnoticed_loss_releases_its_new_acquisition(self):
        lock = self.lock

        async def retry():
            held = await lock.acquire()
            await self.revoke_unnoticed(held)
            await lock.acquire()
            await lock.release()

        self.result(retry())
        self.assertEqual([], self.keys())

    def test_task_releases_its_acquisition_after_its_second_attempt_timed_out(self):
        lock = self.lock

        async def acquire_twice():
            await lock.acquire()
            with self.assertRaises(errors.WaitTimeoutError):
                await lock.acquire(timeout=1)
            await lock.release()

        self.result(acquire_twice())
        self.assertEqual([], self.keys())

    def test_callbacks_that_retry_after_a_timeout_release_what_the_retry_acquired(self):
        lock, clock = self.lock, self.cluster.clock
        other = self.result(self.cluster.client().lock("L").acquire())

        def acquire():
            return lock.acquire(timeout=1).addErrback(lambda _: deferLater(clock, 1, acquire))

        working = acquire().addBoth(lambda _: lock.release())
        self.cluster.advance(5)
        self.result(other.release())
        self.result(working)
        self.assertEqual([], self.keys())

    def test_callbacks_whose_retry_timed_out_too_do_not_release_the_holders_lock(self):
        lock = self.lock
        held = self.result(lock.acquire())

        async def retry_once():
            await retrying

        retrying = lock.acquire(timeout=1).addErrback(lambda _: lock.acquire(timeout=1))
        retrying.addBoth(lambda _: lock.release())
        self.result(retry_once())
        self.assertEqual([held.key], self.keys())
