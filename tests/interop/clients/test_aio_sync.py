"""What the asyncio and blocking clients add: event loops, threads, signals, forks and cheap imports."""

import asyncio
import dataclasses
import gc
import inspect
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from textwrap import dedent
from urllib.request import urlopen

from twisted.internet import reactor
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase, TestCase

from tests.interop.servers import ENVIRONMENT, wait_until
from tests.service.support import config_of
from twistedetcd import EtcdClient, Key, aio, connect, errors, prefix, sync, txn
from twistedetcd.sync import jobs
from twistedetcd.testing.server import ServerMixin


class AsyncioTests(ServerMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client = aio.connect(self.etcd_server.url)
        self.addCleanup(lambda: asyncio.run(self.client.close()))

    def test_watch_outlives_event_loops_and_a_timeout_loses_no_event(self):
        watch = self.client.watch("a", revision=1)
        for value in (b"1", b"2"):
            self.assertRaises(TimeoutError, asyncio.run, asyncio.wait_for(watch.next(), 0.01))
            asyncio.run(self.client.put("a", value))
            self.assertEqual(value, asyncio.run(watch.next()).kv.value)

    def test_generator_arguments_run_in_the_callers_thread(self):
        puts = (txn.put(key, threading.current_thread().name) for key in "a")
        asyncio.run(self.client.txn([], then=puts))
        self.assertEqual(threading.current_thread().name, self.etcd_server.client.get("a").value.decode())

    def test_block_does_not_run_on_what_was_released(self):
        async def main():
            jobs = self.client.queue("Q")
            await jobs.put("job")
            for held in (await self.client.lock("L").acquire(), await jobs.take()):
                await held.release()
                with self.assertRaises(errors.LockLostError):
                    await held.__aenter__()

        asyncio.run(main())

    def test_block_does_not_finish_a_job_whose_finish_never_ran(self):
        async def main():
            async with aio.serve(config_of(self.mktemp())) as member:
                jobs = member.client.queue("Q")
                key = await jobs.put("a")
                async with jobs.take() as job:
                    with self.assertRaises(TimeoutError):
                        await asyncio.wait_for(job.finish(txn.put("done", "")), 0)
                self.assertEqual(key, (await jobs.take(timeout=0)).key)

        asyncio.run(main())

    def test_take_that_is_cancelled_after_its_claim_has_succeeded_counts_no_attempt(self):
        jobs, observer = self.client.queue("Q"), self.etcd_server.client

        async def main():
            await jobs.put("a")
            thread = self.client._get_client_session().thread
            taking = asyncio.create_task(jobs.take())
            await asyncio.sleep(0)
            with observer.watch(*prefix("Q/.queue/claims/"), revision=1) as claims:
                claims.next(timeout=30)  # this blocks the event loop, so the task cannot receive its job
            wait_until(lambda: not thread.running_jobs, "the take to end")
            taking.cancel()
            async with jobs.take() as job:
                self.assertEqual(1, job.attempts)

        asyncio.run(main())

    def test_embedded_member_keeps_its_data_and_raises_if_it_cannot_start(self):

        async def put(**changes):
            async with aio.serve(dataclasses.replace(config, **changes)) as member:
                return await member.client.put("a", "")

        config = config_of(self.mktemp())
        self.assertEqual([2, 3], [asyncio.run(put()), asyncio.run(put())])
        self.assertRaises(errors.MemberError, asyncio.run, put(listen_client_urls=self.etcd_server.urls))

    def test_key_range_mirror_still_receives_updates_after_its_iteration_is_cancelled(self):
        """This holds even while the exception is kept."""
        mirror = self.client.mirror("a")

        async def follow():
            await mirror.wait_synced()
            async with asyncio.timeout(0.05):
                async for event in mirror:
                    self.fail(event)

        self.kept = self.assertRaises(TimeoutError, asyncio.run, follow())
        for key in "aaa":
            self.etcd_server.client.put(key, "")
        wait_until(lambda: [one.version for one in mirror.records.values()] == [3], "the third version")

    def test_mirror_loses_no_event_of_a_batch_between_loops_and_yields_none_after_cancel(self):
        for key in "abcd":
            self.etcd_server.client.put(f"batch/{key}", "")

        async def main():
            async with self.client.mirror("batch/", "batch0") as mirror:
                keys = [(await anext(aiter(mirror))).kv.key for _ in range(2)]
                async for event in mirror:
                    keys.append(event.kv.key)
                    mirror.cancel()
            return keys

        self.assertEqual([b"batch/a", b"batch/b", b"batch/c"], asyncio.run(main()))

    def test_slow_loop_over_a_mirror_lets_other_tasks_run_within_a_batch(self):
        self.etcd_server.client.txn([], [txn.put(f"slow/{key}", "") for key in "abc"])

        async def main():
            steps = []
            async with self.client.mirror(*prefix("slow/")) as mirror:
                events = aiter(mirror)
                for _ in range(3):
                    await anext(events)
                    steps.append("event")
                    asyncio.get_running_loop().call_soon(steps.append, "other")
                    time.sleep(0.01)
                return steps[:5]

        self.assertEqual(["event", "other", "event", "other", "event"], asyncio.run(main()))

    def test_poll_without_a_wait_gets_the_events_that_a_mirror_has_ready(self):
        self.etcd_server.client.txn([], [txn.put(f"polled/{key}", "") for key in "abc"])

        async def main():
            async with self.client.mirror(*prefix("polled/")) as mirror:
                events = aiter(mirror)
                keys = [(await anext(events)).kv.key]
                for _ in range(2):
                    await asyncio.sleep(0.01)
                    async with asyncio.timeout(0):
                        keys.append((await anext(events)).kv.key)
                return keys

        self.assertEqual([b"polled/a", b"polled/b", b"polled/c"], asyncio.run(main()))

    def test_lock_is_released_if_its_task_is_cancelled_just_after_acquiring(self):
        lock = self.client.lock("L")

        async def main():
            task = asyncio.create_task(lock.acquire())
            await asyncio.sleep(0)
            wait_until(lambda: lock.held, "the acquisition")
            task.cancel()
            return await asyncio.wait_for(lock.acquire(), 30)

        self.assertFalse(asyncio.run(main()).is_lost)

    def test_neither_a_lost_block_nor_a_timed_out_task_releases_the_holders_lock(self):
        lock = self.client.lock("L")

        async def time_out():
            try:
                await asyncio.wait_for(lock.acquire(), 0.01)
            finally:
                await lock.release()

        async def main():
            lost = AsyncExitStack()
            await (await lost.enter_async_context(lock)).lease.revoke()
            async with lock as held:
                with self.assertRaises(errors.LockLostError):
                    await lost.aclose()
                with self.assertRaises(TimeoutError):
                    await asyncio.create_task(time_out())
                self.assertTrue((await self.client.txn([held.guard], [])).succeeded)

        asyncio.run(main())

    def test_lost_lock_cancels_dependent_work_and_raises_on_exit(self):

        async def main():
            async with self.client.lock("L") as held:
                working = asyncio.create_task(held.lease.during(asyncio.Event().wait()))
                await held.lease.revoke()
                with self.assertRaises(errors.SessionExpiredError):
                    await working

        self.assertRaises(errors.LockLostError, asyncio.run, main())

    def test_ended_lease_starts_no_work_even_with_eager_tasks(self):
        started = []

        async def work():
            started.append("work")

        class Awaitable:
            def __await__(self):
                return work().__await__()

        async def main():
            lease = await self.client.lease(600)
            await lease.revoke()
            scheduled = asyncio.create_task(work())
            asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
            for pending in (scheduled, work(), Awaitable()):
                with self.assertRaises(errors.SessionExpiredError):
                    await lease.during(pending)
            self.assertTrue(scheduled.cancelled())

        asyncio.run(main())
        self.assertEqual([], started)


class BlockingTests(ServerMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client = sync.connect(self.etcd_server.url)
        self.addCleanup(self.client.close)

    def test_generator_arguments_may_use_the_client(self):
        self.client.put("a", "1")
        unchanged = (Key(key).value == self.client.get(key).value for key in "a")
        self.assertTrue(self.client.txn(unchanged, []).succeeded)
        self.assertFalse(self.client.txn((Key(key).version == 0 for key in "a"), []).succeeded)

    def test_mirror_yields_no_event_of_a_batch_after_its_client_is_closed(self):
        self.client.txn([], [txn.put(f"closed/{key}", "") for key in "ab"])
        events = iter(self.client.mirror(*prefix("closed/")))
        events.next(30)
        self.client.close()
        self.assertRaises(errors.ClientClosedError, events.next, 30)

    def test_loop_that_begins_within_a_batch_holds_the_mirror_back_and_gets_every_change(self):
        self.client.txn([], [txn.put(f"resumed/{key}", "") for key in "ab"])
        mirror = self.client.mirror(*prefix("resumed/"))
        iter(mirror).next(30)
        events = iter(mirror)
        self.assertEqual(b"resumed/b", events.next(30).kv.key)
        for value in "12":
            self.client.put("resumed/c", value)
        replica = mirror._get_process_mirror_state().reactor_mirror._replica
        wait_until(lambda: replica.is_held_back or len(mirror.records) > 2, "the first change")
        self.assertEqual([b"resumed/a", b"resumed/b"], list(mirror.records))
        self.assertEqual([b"1", b"2"], [events.next(30).kv.value for _ in range(2)])

    def test_waiting_loop_gets_events_of_a_batch_that_another_loop_has_requested(self):
        mirror = self.client.mirror(*prefix("shared/"))
        mirror.wait_synced()
        idle, waiting = iter(mirror), iter(mirror)
        self.assertRaises(errors.CallTimeoutError, idle.next, 0)
        with ThreadPoolExecutor(1) as pool:
            event = pool.submit(waiting.next, 30)
            wait_until(lambda: waiting._item_queue._pending_batch_read is not None, "the second loop")
            self.client.txn([], [txn.put(f"shared/{key}", "") for key in "ab"])
            self.assertEqual(b"shared/a", event.result().kv.key)

    def test_threads_that_share_a_lock_exclude_each_other(self):
        client, lock = self.client, self.client.lock("L")
        client.put("n", "0")

        def increment(_):
            with lock:
                client.put("n", str(int(client.get("n").value) + 1))

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(increment, range(40)))
        self.assertEqual(b"40", client.get("n").value)

    def test_leaving_a_lost_lock_raises_even_before_a_keepalive_notices(self):
        with self.assertRaises(errors.LockLostError), self.client.lock("L") as held:
            self.client.delete(held.key)

    def test_block_does_not_run_on_what_was_released(self):
        client = self.client
        client.queue("Q").put("job")
        holders = client.lock("L").acquire(), client.election("E").campaign("v"), client.queue("Q").take()
        for held in (*holders, client.semaphore("S", 1).acquire()):
            held.release()
            self.assertRaises(errors.LockLostError, held.__enter__)

    def test_lock_timeout_raises_timeout_error_and_leaves_the_queue(self):
        with self.client.lock("L"):
            self.assertRaises(TimeoutError, self.client.lock("L").acquire, timeout=0.05)
        wait_until(lambda: not self.client.range(*prefix("L")).count, "an empty queue")

    def test_neither_a_lost_block_nor_a_timed_out_thread_releases_the_holders_lock(self):
        lock, lost = self.client.lock("L"), ExitStack()
        lost.enter_context(lock).lease.revoke()
        with lock as held, ThreadPoolExecutor(1) as pool:
            self.assertRaises(errors.LockLostError, lost.close)
            self.assertRaises(TimeoutError, pool.submit(lock.acquire, 0.01).result)
            pool.submit(lock.release).result()
            self.assertTrue(self.client.txn([held.guard], []).succeeded)

    def test_timeout_of_zero_takes_only_what_is_available(self):
        with self.client.lock("L").acquire(timeout=0), self.client.election("E").campaign("me", timeout=0):
            self.assertRaises(TimeoutError, self.client.lock("L").acquire, timeout=0)
            self.assertRaises(TimeoutError, self.client.election("E").campaign, "you", timeout=0)
            self.assertEqual(b"me", self.client.election("E").leader().value)
        with self.client.mirror("a") as mirror:
            mirror.wait_synced(timeout=0)

    def test_closing_a_client_wakes_waiting_threads(self):
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.client.watch("a").next)
            self.client.close()
            self.assertRaises(errors.ClientClosedError, waiting.result, 30)

    def test_garbage_collected_streams_release_their_watchers(self):

        def watchers(count):
            gc.collect()
            with urlopen(self.etcd_server.url + "/metrics") as page:
                return b"\netcd_debugging_mvcc_watcher_total %d" % count in page.read()

        streams = [self.client.watch("a"), iter(self.client.mirror("a")), self.client.election("a").observe()]
        for index in range(3):
            self.assertRaises(TimeoutError, streams[index].next, 0.01)
        wait_until(lambda: watchers(3), "three watchers")
        streams.clear()
        wait_until(lambda: watchers(0), "no watchers")

    def test_wait_times_out_after_the_wall_clock_is_set_back(self):
        """On some builds of Python, the timeout of a lock then comes much too late."""
        lease, watch, wait = self.client.lease(600), self.client.watch("a"), jobs._Completion.wait

        def wait_too_long(done, timeout=None):
            self.assertTrue(wait(done, 30))
            return True

        self.patch(jobs._Completion, "wait", wait_too_long)
        for timed_wait in (lease.wait_ended, watch.next):
            self.assertRaises(errors.CallTimeoutError, timed_wait, 0.01)
        self.client.put("a", "1")
        self.assertEqual(b"1", watch.next().kv.value)
        self.assertFalse(lease.is_over)

    def test_timeout_may_be_negative_or_longer_than_poll_can_wait(self):
        watch = self.client.watch("a")
        self.assertRaises(errors.CallTimeoutError, watch.next, -1)
        writer = threading.Timer(0.05, self.client.put, ("a", "1"))
        writer.start()
        self.addCleanup(writer.join)
        self.assertEqual(b"1", watch.next(timeout=365 * 86400).kv.value)


class BlockingCoroutineTests(ServerMixin, SynchronousTestCase):
    """The code of a coroutine function would run only after the lock or transaction has ended."""

    async def write(self, target):
        target.put("a", "")

    def test_lock_refuses_a_coroutine_function_and_is_released(self):
        client = self.etcd_server.client
        for function in (self.write, lambda target: self.write(target)):
            self.assertRaisesRegex(TypeError, "use twistedetcd.aio", client.lock("L").run, function, client)
        self.assertEqual(0, client.range(*prefix("")).count)

    def test_atomically_refuses_a_coroutine_function(self):
        self.assertRaisesRegex(
            TypeError, "use twistedetcd.aio", self.etcd_server.client.atomically, self.write
        )


class TwistedTests(ServerMixin, TestCase):
    async def test_twisted_client_rejects_calls_from_other_threads(self):
        await deferLater(reactor, 0)
        async with connect(self.etcd_server.url) as client:
            calls = [client.status, client.lock("L").acquire, client.watch("a").next, client.close]
            calls.append((await client.lease(60)).revoke)
            with ThreadPoolExecutor() as pool:
                for call in calls:
                    self.assertRaises(errors.WrongThreadError, pool.submit(call).result)

    def test_twisted_asyncio_and_blocking_clients_have_the_same_documented_methods(self):
        for name in {name for name in dir(EtcdClient) if name[0] != "_"} - {"pause"}:
            methods = [getattr(kind, name) for kind in (EtcdClient, aio.Client, sync.Client)]
            self.assertEqual(1, len({tuple(inspect.signature(one).parameters) for one in methods}), name)
            self.assertTrue(all(one.__doc__ for one in methods), name)
            self.assertEqual(f"Client.{name}", getattr(sync.Client, name).__qualname__.removeprefix("Base"))


class ProcessTests(SynchronousTestCase):
    def python(self, program, *arguments):
        path = Path(self.mktemp()).absolute().with_name("test_program.py")
        path.write_text(dedent(program))
        command = [sys.executable, *arguments, path]
        ran = subprocess.run(
            command, capture_output=True, text=True, timeout=60, cwd=path.parent, env=ENVIRONMENT
        )
        self.assertEqual((0, ""), (ran.returncode, ran.stderr), ran.stdout)

    def test_blocking_client_survives_fork_and_ctrl_c_and_leaves_no_global_state(self):
        """A forked child reconnects without its parent's lock."""
        self.python(
            """
            import os, signal, sys, threading
            from twistedetcd import TLSOptions, sync
            from twistedetcd.testing.server import temporary_member

            signal.signal(signal.SIGINT, signal.default_int_handler)
            with temporary_member() as member, sync.connect(iter([member.url])) as client:
                lock, mirror = client.lock("L"), client.mirror("a")
                with lock:
                    if not os.fork():
                        member.client.put("a", "child")
                        client.put("b", f"{lock.try_acquire()} {mirror.records[b'a'].value.decode()}")
                        client.close()
                        os._exit(0)
                    os.wait()
                assert client.get("b").value == b"False child"
                timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGINT))
                try:
                    timer.start()
                    client.watch("b").next()
                except KeyboardInterrupt:
                    timer.join()
                assert lock.try_acquire()
            url = "https://127.0.0.1:0"
            with temporary_member(auto_tls=True, listen_client_urls=url, advertise_client_urls=url) as member:
                with sync.connect(member.url, tls=TLSOptions(skip_verify=True)) as client:
                    client.put("a", "")
            assert "twisted.internet.reactor" not in sys.modules
            assert threading.active_count() == 1, threading.enumerate()
        """,
            "-Wignore::DeprecationWarning",
        )

    def test_process_that_ends_after_a_failed_or_interrupted_wait_leaves_no_key(self):
        self.python(
            """
            import asyncio, os, signal, threading
            import twistedetcd.client.client, twistedetcd.client.timed_wait
            twistedetcd.client.client.LEASE_REVOKE_TIMEOUT_SECONDS = 30  # for a busy machine
            twistedetcd.client.timed_wait.OVERTIME_SECONDS_MAX = 30
            from twistedetcd import aio, prefix, sync
            from twistedetcd.testing.server import temporary_member

            def interrupt_once_queued():
                def interrupt():
                    with client.watch(*prefix(""), revision=revision + 1) as watch:
                        watch.next()
                    signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
                threading.Thread(target=interrupt).start()

            async def campaign_and_close():
                async with aio.connect(member.url) as own:
                    await own.election("L").campaign("")

            signal.signal(signal.SIGINT, signal.default_int_handler)
            with temporary_member() as member, sync.connect(member.url) as client:
                aio_slots = aio.connect(member.url).semaphore("S", 1)
                held = client.lock("L").acquire(), client.semaphore("S", 1).acquire()
                for wait, error in [
                    (lambda: client.lock("L").acquire(0.05), TimeoutError),
                    (lambda: client.election("L").campaign("", 0.2), TimeoutError),
                    (lambda: asyncio.run(aio_slots.acquire(0.05)), TimeoutError),
                    (lambda: client.lock("L").acquire(), KeyboardInterrupt),
                    (lambda: client.semaphore("S", 1).acquire(), KeyboardInterrupt),
                    (lambda: asyncio.run(campaign_and_close()), KeyboardInterrupt),
                ]:
                    revision = client.range("a").header.revision
                    if not os.fork():
                        try:
                            if error is KeyboardInterrupt:
                                interrupt_once_queued()
                            wait()
                        except error:
                            os._exit(0)
                        finally:
                            os._exit(1)
                    assert os.wait()[1] == 0
                    assert client.range(*prefix("")).count == len(held), wait.__code__
        """,
            "-Wignore::DeprecationWarning",
        )

    def test_importing_a_client_loads_neither_tls_nor_yaml_nor_bcrypt(self):
        self.python("""
            import sys
            from twistedetcd import aio, sync
            assert not {"OpenSSL", "cryptography", "yaml", "bcrypt"} & set(sys.modules)
            sync.connect().close()
            assert "yaml" not in sys.modules
        """)

    def test_importing_the_package_or_a_client_does_not_load_the_server(self):
        self.python("""
            import sys, twistedetcd
            assert "twisted" not in sys.modules
            from twisted.scripts.twistd import ServerOptions
            assert "etcd" in [command[0] for command in ServerOptions().subCommands]
            assert not {"google.protobuf", "lmdb", "twistedetcd.peers"} & set(sys.modules)
            from twistedetcd import aio, connect, sync
            assert "twistedetcd.server" not in sys.modules
        """)

    def test_pytest_fixture_provides_a_reachable_member(self):
        self.python(
            """
            from urllib.request import urlopen

            def test_health(etcd_server):
                assert b"true" in urlopen(etcd_server.url + "/health").read()
                assert etcd_server.client.get("a") is None
        """,
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            "--assert=plain",  # Rewriting the assertions of the installed plugins takes seconds.
        )
