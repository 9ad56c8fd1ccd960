"""The recipes' rules for lost responses, waiting, outages, crowds, long queues and closing."""

import gc
from contextlib import AsyncExitStack

from twisted.internet.defer import Deferred, fail, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import errors, prefix, txn
from twistedetcd.client.recipes import job_queue
from twistedetcd.testing.cluster import ClusterMixin


class RecipeTests(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.result = self.cluster.client(), self.cluster.result
        self.jobs = self.client.queue("Q")

    def keys(self, start=""):
        return [one.key for one in self.result(self.cluster.client().range(*prefix(start))).kvs]

    def record_calls(self, client, method):
        """Return a list that collects the results of a client's method."""
        results, call = [], getattr(client, method)

        def record(result):
            results.append(result)
            return result

        self.patch(client, method, lambda *args, **options: call(*args, **options).addCallback(record))
        return results

    def test_claim_and_finish_take_effect_once_if_their_responses_are_lost(self):
        keys, send, seen = [self.result(self.jobs.put(value)) for value in "ab"], self.client.txn, []

        async def lose_first_response(conditions, *branches):
            response = await send(conditions, *branches)
            if conditions and conditions not in seen:
                seen.append(conditions)
                raise errors.CallTimeoutError
            return response

        self.patch(self.client, "txn", lambda *parts: Deferred.fromCoroutine(lose_first_response(*parts)))
        job = self.result(self.jobs.take())
        self.assertEqual([job.guard.key], self.keys("Q/.queue/claims/"))
        self.result(job.finish(txn.put("done", "")))
        self.assertEqual((2, [keys[1], b"done"]), (len(seen), self.keys()))
        self.assertEqual(1, self.result(self.client.get("done")).version)

    def time_out_next_conditional_txn(self):
        """Return a list that receives the transaction, which is not sent, so that a test can send it late."""
        delayed, send = [], self.client.txn

        def delay_first(conditions, *branches):
            if delayed or not conditions:
                return send(conditions, *branches)
            delayed.extend([conditions, *branches])
            return deferLater(self.client.clock, 2, fail, errors.CallTimeoutError())

        self.patch(self.client, "txn", delay_first)
        return delayed

    def test_late_attempt_of_an_update_does_not_overwrite_the_next_update(self):
        registration = self.result(self.client.register("a", "1"))
        delayed = self.time_out_next_conditional_txn()
        for value in "23":
            self.assertTrue(self.result(registration.update(value)))
        self.cluster.advance(1)
        self.result(self.client.txn(*delayed))
        self.cluster.advance(1)
        self.assertEqual(b"3", self.result(self.client.get("a")).value)

    def test_late_first_put_of_a_registration_does_not_overwrite_an_update(self):
        attempts, send = [], self.client.put

        def time_out_first(*arguments):
            attempts.append(arguments)
            return fail(errors.CallTimeoutError()) if len(attempts) == 1 else send(*arguments)

        self.patch(self.client, "put", time_out_first)
        registration = self.result(self.client.register("a", "1"))
        self.assertTrue(self.result(registration.update("2")))
        self.assertRaises(errors.LeaseNotFoundError, self.result, send(*attempts[0]))
        self.assertEqual(b"2", self.result(self.client.get("a")).value)
        self.assertTrue(registration.is_registered)

    def test_late_restoration_of_a_registration_does_not_overwrite_an_update(self):
        registration = self.result(self.client.register("a", "1"))
        rival = self.result(self.client.register("a", "rival"))
        self.assertFalse(self.result(registration.update("2")))
        delayed = self.time_out_next_conditional_txn()
        self.result(rival.close())
        self.cluster.advance(3)
        self.assertTrue(self.result(registration.update("3")))
        self.cluster.advance(1)
        self.result(self.client.txn(*delayed))
        self.assertEqual(b"3", self.result(self.client.get("a")).value)

    def test_registration_corrects_a_late_restoration_that_follows_a_second_deletion(self):
        registration = self.result(self.client.register("a", "1"))
        delayed = self.time_out_next_conditional_txn()
        self.result(self.client.delete("a"))
        self.cluster.advance(3)
        self.assertTrue(self.result(registration.update("2")))
        self.cluster.advance(1)
        _, late = self.result(gatherResults([self.client.delete("a"), self.client.txn(*delayed)]))
        self.assertTrue(late.succeeded)
        self.cluster.advance(1)
        self.assertEqual(b"2", self.result(self.client.get("a")).value)

    def test_registration_keeps_a_value_that_the_application_puts_with_its_lease(self):
        registration = self.result(self.client.register("a", "1"))
        self.result(self.client.put("a", "2", registration.lease.id))
        self.cluster.advance(1)
        self.assertEqual(b"2", self.result(self.client.get("a")).value)

    @extended
    def test_late_attempt_of_a_lost_claim_does_not_hold_a_second_job(self):
        self.result(self.jobs.put("a"))
        delayed = self.time_out_next_conditional_txn()
        taking = self.jobs.take()
        self.cluster.advance(1)
        rival = self.result(self.cluster.client().queue("Q").take())
        self.result(self.jobs.put("b"))
        job = self.result(taking)
        self.result(rival.lease.revoke())
        self.result(self.client.txn(*delayed).addErrback(lambda why: why.trap(errors.LeaseNotFoundError)))
        self.assertEqual([job.guard.key], self.keys("Q/.queue/claims/"))
        self.result(job.finish())

    def test_block_does_not_finish_a_job_whose_own_finish_was_rejected(self):
        async def consume():
            async with self.jobs.take() as job:
                with self.assertRaises(errors.DuplicateKeyError):
                    await job.finish(txn.put("a", ""), txn.put("a", ""))

        key = self.result(self.jobs.put("a"))
        self.result(consume())
        self.assertEqual(key, self.result(self.jobs.take(timeout=1)).key)

    def test_block_does_not_finish_a_job_whose_finish_had_invalid_arguments(self):
        async def consume():
            async with self.jobs.take() as job:
                self.assertRaises(TypeError, job.finish, "done")

        key = self.result(self.jobs.put("a"))
        self.result(consume())
        self.assertEqual(key, self.result(self.jobs.take(timeout=1)).key)

    def test_rejected_finish_outside_a_block_returns_the_job(self):
        self.result(self.jobs.put("a"))
        job = self.result(self.jobs.take())
        self.assertRaises(errors.DuplicateKeyError, self.result, job.finish([txn.put("a", "")] * 2))
        self.assertEqual(2, self.result(self.jobs.take(timeout=1)).attempts)

    def test_job_that_kills_its_consumers_is_moved_after_max_attempts(self):
        key, _ = (self.result(self.jobs.put(value)) for value in "ab")
        for attempts in (1, 2):
            job = self.result(self.client.queue("Q", 3, max_attempts=2).take())
            self.assertEqual((key, attempts), (job.key, job.attempts))
            job.lease.stop()
            self.cluster.advance(5)
        self.assertEqual(b"b", self.result(self.client.queue("Q", max_attempts=2).take()).value)
        self.assertEqual(b"a", self.result(self.client.get(key.replace(b"jobs", b"failed"))).value)
        self.assertEqual(1, self.result(self.jobs.size()))

    @extended
    def test_only_a_dropped_job_that_is_still_claimed_warns(self):
        gc.collect()
        self.flushWarnings()
        _, key = (self.result(self.jobs.put(value)) for value in "ab")
        self.result(self.result(self.jobs.take()).finish())
        self.result(self.jobs.take())
        self.cluster.advance(1)
        gc.collect()
        [warning] = self.flushWarnings()
        self.assertIs(ResourceWarning, warning["category"])
        self.assertIn(repr(key), warning["message"])

    @extended
    def test_polling_writes_once_and_a_reserved_place_neither_delays_a_job_nor_stays(self):
        revisions = set()
        for _ in range(5):
            self.assertRaises(errors.WaitTimeoutError, self.result, self.client.queue("Q").take(timeout=2))
            revisions.add(self.result(self.client.range("a")).header.revision)
            self.cluster.advance(5)
        self.assertEqual(1, len(revisions))
        behind = self.cluster.client().queue("Q").take()
        self.cluster.advance(1)
        self.result(self.jobs.put("a"))
        self.result(self.result(behind, 1).finish())
        self.assertRaises(errors.WaitTimeoutError, self.result, self.jobs.take(timeout=1))
        self.cluster.advance(31)
        self.assertEqual([], self.keys())

    def test_take_behind_a_dead_consumer_claims_a_free_job_at_its_timeout(self):
        self.result(self.client.put("Q/.queue/waiting/1", ""))
        taking = self.jobs.take(timeout=2)
        self.cluster.advance(1)
        self.result(self.jobs.put("a"))
        self.assertEqual(b"a", self.result(taking).value)

    def test_timeout_during_a_successful_attempt_does_not_report_it_as_unavailable(self):
        send = self.client.txn

        def delay_writes(conditions, *branches):
            def delay(response):
                return deferLater(self.cluster.clock, 0.5 if conditions else 0, lambda: response)

            return send(conditions, *branches).addCallback(delay)

        self.result(self.jobs.put("a"))
        self.patch(self.client, "txn", delay_writes)
        for wait in (self.jobs.take, self.client.lock("L").acquire, self.client.semaphore("S", 1).acquire):
            self.assertFalse(self.result(wait(timeout=0.1)).is_lost)

    def test_wait_that_ends_in_an_outage_names_the_outage(self):
        lock, slots = self.client.lock("L"), self.client.semaphore("S", 1)
        self.result(gatherResults([lock.acquire(), slots.acquire()]))
        waits = (self.jobs.take, lock.acquire, self.client.lock("L").acquire, slots.acquire)
        started = [wait(timeout=3) for wait in waits]
        self.cluster.advance(1)
        self.cluster.crash("m1")
        started += [wait(timeout=seconds) for wait in waits for seconds in (0, 3)]
        self.cluster.advance(13)
        for waiting in started:
            error = self.failureResultOf(waiting, TimeoutError).value
            self.assertNotIsInstance(error, errors.WaitTimeoutError)
            self.assertRegex(str(error), "no quorum|cannot connect")

    def test_release_that_failed_in_an_outage_is_retried_until_the_client_closes(self):
        closing = self.cluster.client()
        held = [
            self.result(client.lock(name).acquire()) for client, name in ((self.client, "A"), (closing, "B"))
        ]
        keys = [one.key for one in held]
        self.cluster.crash("m1")
        releases = [one.release() for one in held]
        self.cluster.advance(20)
        for release in releases:
            self.failureResultOf(release, errors.EtcdError)
        self.result(closing.close())
        self.cluster.heal()
        self.cluster.advance(15)
        self.assertEqual(keys[1:], self.keys())

    @extended
    def test_crowd_of_consumers_costs_few_more_raft_entries_per_job_than_one(self):
        async def consume(jobs):
            for _ in range(4):
                await (await jobs.take()).finish()

        self.result(gatherResults([self.jobs.put("") for _ in range(200)]))
        before = self.result(self.client.status()).raftIndex
        self.result(gatherResults([Deferred.fromCoroutine(consume(self.jobs)) for _ in range(50)]))
        self.assertLessEqual(self.result(self.client.status()).raftIndex - before, 6 * 200)

    @extended
    def test_semaphore_waiter_reads_only_its_neighbors_and_passes_a_long_holder(self):
        semaphore, responses = self.client.semaphore("S", 2), self.record_calls(self.client, "txn")
        self.result(semaphore.acquire())
        self.result(
            gatherResults([semaphore.acquire().addCallback(lambda held: held.release()) for _ in range(20)])
        )
        self.assertEqual(5, max(len(one.responses[-1].response_range.kvs) for one in responses))

    def test_only_as_many_tries_of_a_client_write_as_slots_are_free(self):
        semaphore = self.client.semaphore("S", 2)
        held = self.result(gatherResults([semaphore.try_acquire() for _ in range(2)]))
        before = self.result(self.client.status()).raftIndex
        self.assertEqual(
            [None] * 50, self.result(gatherResults([semaphore.try_acquire() for _ in range(50)]))
        )
        self.assertRaises(
            errors.WaitTimeoutError, self.result, self.client.semaphore("S", 9).acquire(timeout=0)
        )
        self.assertEqual(before, self.result(self.client.status()).raftIndex)
        self.result(held[0].release())
        crowd = self.result(gatherResults([semaphore.try_acquire() for _ in range(50)]))
        self.assertEqual(1, len(list(filter(None, crowd))))
        self.assertEqual(before + 3, self.result(self.client.status()).raftIndex)

    @extended
    def test_overlapping_tries_get_all_free_slots(self):
        for step in range(20):
            semaphore, tries = self.client.semaphore(f"S{step}", 3), []
            for _ in range(3):
                tries.append(semaphore.try_acquire())
                self.cluster.advance(step / 2000)
            self.assertNotIn(None, self.result(gatherResults(tries)))

    @extended
    def test_block_that_moved_to_another_exit_stack_releases_its_own_slot(self):
        semaphore = self.client.semaphore("S", 2)

        async def enter():
            async with AsyncExitStack() as stack:
                return await stack.enter_async_context(semaphore), stack.pop_all()

        (_, first), (second, _) = self.result(enter()), self.result(enter())
        self.result(first.aclose())
        self.assertEqual([second.key], self.keys())

    def test_registration_restores_the_value_of_an_update_that_found_it_replaced(self):
        first, second = (self.result(self.client.register("a", value)) for value in "12")
        self.assertFalse(self.result(first.update("3")))
        self.assertEqual(b"2", self.result(self.client.get("a")).value)
        self.result(second.close())
        self.cluster.advance(1)
        self.assertEqual(b"3", self.result(self.client.get("a")).value)
        self.assertRaises(RuntimeError, self.result, second.update("4"))

    def test_closing_client_claims_no_job_with_a_lease_that_it_will_not_revoke(self):
        self.result(self.jobs.put("a"))
        revocation, lease = Deferred(), self.result(self.client.lease(60))
        self.patch(lease, "revoke", lambda: revocation)
        closing, taking = self.client.close(), self.jobs.take()
        self.assertRaises(errors.ClientClosedError, self.result, taking)
        revocation.callback(None)
        self.result(closing)
        self.assertEqual([], self.keys("Q/.queue/claims/"))

    def test_one_job_wakes_only_the_first_two_consumers_and_closing_fails_the_rest(self):
        clients, takes = [self.cluster.client() for _ in range(4)], []
        for client in clients:
            takes.append(client.queue("Q").take())
            self.cluster.advance(1)
        calls = [self.record_calls(client, "call") for client in clients]
        self.result(self.jobs.put("a"))
        self.assertEqual(b"a", self.result(takes[0]).value)
        self.cluster.advance(1)
        self.assertEqual([True, True, False, False], [bool(each) for each in calls])
        for client, take in zip(clients[1:], takes[1:], strict=True):
            self.result(client.close())
            self.failureResultOf(take, errors.ClientClosedError)

    @extended
    def test_long_queue_stays_in_order_and_is_counted_once_per_horizon(self):
        self.patch(job_queue, "HORIZON_JOBS", 10)
        keys = [self.result(self.jobs.put("")) for _ in range(30)]
        reads = self.record_calls(self.client, "range")
        for key in keys:
            job = self.result(self.jobs.take())
            self.assertEqual(key, job.key)
            self.result(job.finish())
        self.assertEqual([30, 30, 21, 21, 12, 12], [read.count for read in reads if read.count > 10])
        self.assertEqual([], self.keys())

    def test_semaphore_admits_waiters_in_order_of_arrival(self):
        semaphore, waiters = self.client.semaphore("S", 2), []
        for _ in range(4):
            waiters.append(semaphore.acquire())
            self.cluster.advance(1)
        self.result(self.successResultOf(waiters[1]).release())
        self.result(waiters[2])
        self.assertRaises(AssertionError, self.result, waiters[3], 1)

    def test_unidentified_exits_release_no_slot_until_all_blocks_have_ended(self):
        semaphore = self.client.semaphore("S", 2)

        async def call(method, *arguments):
            await method(*arguments)

        for _ in range(2):
            self.result(call(semaphore.__aenter__))
        self.assertRaises(RuntimeError, self.result, call(semaphore.__aexit__, None, None, None))
        self.assertEqual(2, len(self.keys()))
        self.result(call(semaphore.__aexit__, None, None, None))
        self.assertEqual([], self.keys())

    def test_replaced_registration_returns_after_its_successor_and_closing_removes_it(self):
        first, second = (self.result(self.client.register("a", value)) for value in "12")
        self.cluster.advance(1)
        self.assertEqual((False, True), (first.is_registered, second.is_registered))
        self.result(second.close())
        self.cluster.advance(1)
        self.assertEqual(b"1", self.result(self.client.get("a")).value)
        self.result(self.client.close())
        self.assertEqual([], self.keys())

    @extended
    def test_mirror_is_disconnected_during_an_outage_and_a_ttl_expires(self):
        revision, mirror = self.result(self.client.put("a", "", ttl_seconds=30)), self.client.mirror("a")
        self.result(mirror.synced)
        self.cluster.crash("m1")
        self.cluster.advance(2)
        self.assertEqual((revision, False), (mirror.revision, mirror.is_connected))
        self.cluster.heal()
        self.cluster.advance(40)
        self.assertEqual((revision + 1, True, {}), (mirror.revision, mirror.is_connected, mirror.records))
