"""One suite for the Twisted, asyncio and blocking clients, against twistedetcd and against etcd."""

import asyncio
import inspect
import pickle
import shutil
import signal
from contextlib import asynccontextmanager
from functools import wraps
from itertools import product
from pathlib import Path
from typing import ClassVar

from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from tests.interop.servers import our_server, reference_etcd
from twistedetcd import Key, aio, connect, errors, prefix, sync, txn
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import AlarmRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest
from twistedetcd.testing.server import ServerMixin


async def done(result):
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def using(manager):
    if hasattr(manager, "__enter__"):
        with manager as value:
            yield value
    else:
        async with manager as value:
            yield value


def reader(iterable):
    """Return a function that waits for the next item, or ``None`` at the end."""
    iterator, step = (iter(iterable), next) if hasattr(iterable, "__iter__") else (aiter(iterable), anext)
    return lambda: done(step(iterator, None))


def revoke(client, lease):
    """Revoke a lease without the knowledge of the client that renews it."""
    return done(client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=lease.id)))


def finish(coroutine):
    """Run a coroutine that only makes blocking calls."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the blocking client returned an awaitable")


def on_all_clients(rule):
    """Run a rule on each client in turn, with one server and separate namespaces."""

    async def run(self, connector):
        self.connect = connector
        async with using(connector(self.url)) as self.root:
            await rule(self, self.root.prefixed(f"{connector.__module__}/"))

    @wraps(rule)
    def test(self):
        finish(run(self, sync.connect))
        asyncio.run(run(self, aio.connect))
        return Deferred.fromCoroutine(run(self, connect))

    return test


class ClientSuite:
    @on_all_clients
    async def test_key_operations_encode_strings_and_raise_typed_errors(self, client):
        revision = await done(client.put("é", "ü"))
        record = await done(client.get("é".encode()))
        self.assertEqual(("ü".encode(), revision), (record.value, record.mod_revision))
        self.assertTrue((await done(client.txn([Key("é").value == "ü"], [txn.delete("é")]))).succeeded)
        self.assertIsNone(await done(client.get("é")))
        await done(client.compact(revision + 1))
        with self.assertRaises(errors.CompactedError):
            await done(client.get("é", revision=revision))
        with self.assertRaises(errors.CompactedError):
            await reader(client.watch("é", revision=revision))()
        with self.assertRaises(TypeError):
            await done(client.put("a", 1))
        await done(self.root.close())
        with self.assertRaises(errors.ClientClosedError):
            await done(client.get("a"))

    @on_all_clients
    async def test_all_pages_of_a_scan_come_from_one_revision(self, client):
        await done(client.txn([], [txn.put(key, key) for key in "abcde"]))
        read = reader(client.scan(*prefix(""), page_size=2))
        self.assertEqual(b"a", (await read()).key)
        self.assertEqual(5, await done(client.delete(*prefix(""))))
        self.assertEqual(b"bcde", b"".join([(await read()).value for _ in range(4)]))
        self.assertIsNone(await read())

    @on_all_clients
    async def test_watch_and_mirror_deliver_in_order_until_closed(self, client):
        """A mirror's records advance by whole revisions."""
        await done(client.put("a", "0"))
        async with using(client.watch("a", "z")) as watch, using(client.mirror("a", "z")) as mirror:
            self.assertEqual([b"a"], list(mirror.records))
            watched, mirrored = reader(watch), reader(mirror)
            self.assertEqual(b"0", (await mirrored()).kv.value)
            await done(client.txn([], [txn.put("a", "1"), txn.put("b", "2")]))
            self.assertEqual([b"1", b"2"], [(await watched()).kv.value for _ in range(2)])
            self.assertEqual(b"1", (await mirrored()).kv.value)
            self.assertEqual(b"2", mirror.records[b"b"].value)
        self.assertEqual([None, None], [await watched(), await mirrored()])

    @on_all_clients
    async def test_atomically_retries_after_a_compaction_and_a_conflict(self, client):
        seen = []

        async def copy(transaction):
            seen.append(await done(transaction.get("a")))
            if len(seen) < 3:
                revision = await done(client.put("a", str(len(seen))))
            if len(seen) == 1:
                await done(client.compact(revision))
            await done(transaction.get("b"))
            transaction.put("b", seen[-1])

        await done(client.atomically((lambda t: finish(copy(t))) if self.connect is sync.connect else copy))
        self.assertEqual([None, b"1", b"2"], seen)
        self.assertEqual(b"2", (await done(client.get("b"))).value)

    @on_all_clients
    async def test_atomically_gives_a_ttl_that_later_puts_keep_and_touch_renews(self, client):
        leases = []
        for _ in range(2):
            await done(client.atomically(lambda t: t.put("a", "", ttl_seconds=600, keep_ttl=True)))
            leases.append((await done(client.get("a"))).lease)
        self.assertEqual([leases[0]] * 2, leases)
        self.assertIs(True, await done(client.touch("a")))
        await done(client.atomically(lambda t: t.put("a", "")))
        self.assertEqual([False, False], [await done(client.touch(key)) for key in "ab"])

    @on_all_clients
    async def test_pickling_for_another_process_says_to_connect_in_the_child(self, client):
        handles = [client, client.lock("L"), client.mirror("m"), client.election("E")]
        handles += [client.queue("Q"), client.semaphore("S", limit=1)]
        for handle in handles:
            with self.assertRaisesRegex(TypeError, "connect in the child"):
                pickle.dumps(handle)

    @on_all_clients
    async def test_former_lock_holder_fails_guarded_txns_and_cannot_release_the_new_holder(self, client):
        lock = client.lock("L")
        first = await done(lock.acquire())
        self.assertFalse(await done(lock.try_acquire()))
        await revoke(client, first.lease)
        async with using(client.lock("L")) as second:
            await done(lock.release())
            self.assertLess(first.token, second.token)
            for held in (first, second):
                written = await done(client.txn([held.guard], [txn.put("a", "")]))
                self.assertEqual(held is second, written.succeeded)
        self.assertTrue(await done(lock.try_acquire()))

    @on_all_clients
    async def test_context_manager_exit_revokes_the_lease_or_resigns_leadership(self, client):
        """Observers also see what a leader proclaims."""
        async with using(client.lease(60)) as lease:
            await done(client.put("a", "", lease.id))
        self.assertEqual((True, None), (lease.is_over, await done(client.get("a"))))
        election = client.election("E")
        observed = reader(election.observe())
        async with using(election.campaign("one")) as leading:
            self.assertEqual(b"one", (await observed()).value)
            await done(leading.proclaim("two"))
            self.assertEqual(b"two", (await observed()).value)
        self.assertIsNone(await done(election.leader()))

    @on_all_clients
    async def test_client_manages_alarms_defragments_and_saves_snapshots(self, client):
        [member] = await done(client.members())
        self.assertEqual(member.ID, (await done(client.status())).leader)
        raised = AlarmRequest(action="ACTIVATE", memberID=member.ID, alarm="NOSPACE")
        await done(client.call("/etcdserverpb.Maintenance/Alarm", raised))
        [alarm] = await done(client.alarms())
        await done(client.disarm(alarm))
        self.assertEqual([], await done(client.alarms()))
        await done(client.put("a", "in the snapshot"))
        await done(client.defragment())
        path = Path(self.mktemp())
        await done(client.snapshot(path))
        self.assertIn(b"in the snapshot", path.read_bytes())
        self.assertEqual([path], list(path.parent.iterdir()))

    @on_all_clients
    async def test_client_manages_users_and_roles_and_renews_a_stale_watch_token(self, client):
        for name in ("ann", "root"):
            await done(client.add_user(name, "secret"))
            await done(client.add_role(name))
            await done(client.grant_role(name, name))
        async with using(whole := self.connect(self.url)):  # ``client`` is confined to a prefix
            await done(whole.grant_permission("ann", "readwrite", "a"))
        await done(client.enable_auth())
        ann, root = (self.connect(self.url, user=name, password="secret") for name in ("ann", "root"))
        async with using(ann), using(root):
            revision = await done(ann.put("a", "1"))
            await done(root.change_password("ann", "secret"))
            self.assertEqual(b"1", (await reader(ann.watch("a", revision=revision))()).kv.value)
            with self.assertRaises(errors.PermissionDeniedError):
                await reader(ann.watch("b"))()
            await done(root.disable_auth())
        self.assertEqual([b"a"], [one.key for one in await done(client.role_permissions("ann"))])
        await done(client.revoke_permission("ann", "a"))
        await done(client.revoke_role("ann", "ann"))
        self.assertEqual([], await done(client.user_roles("ann")))
        for name in await done(client.users()):
            await done(client.delete_user(name))
            await done(client.delete_role(name))
        self.assertEqual([], await done(client.roles()))

    @on_all_clients
    async def test_reads_sort_and_count_and_writes_return_previous_values(self, client):
        self.assertIsNone(await done(client.swap("b", "1")))
        await done(client.put("a", "2"))
        newest = await done(client.range("a", "z", limit=1, sort_by="create_revision", descending=True))
        counted = await done(client.range("a", "z", count_only=True))
        self.assertEqual((b"a", 2, []), (newest.kvs[0].key, counted.count, list(counted.kvs)))
        async with using(client.watch("a", "z", only="delete")) as watch:
            self.assertEqual(b"1", (await done(client.swap("b", "3"))).value)
            self.assertEqual([(b"a", b"2")], [(one.key, one.value) for one in await done(client.pop("a"))])
            self.assertEqual(b"a", (await reader(watch)()).kv.key)
        async with using(client.mirror("b")) as mirror:
            self.assertEqual((counted.header.revision + 2, True), (mirror.revision, mirror.is_connected))

    @on_all_clients
    async def test_key_with_a_ttl_keeps_its_lease_after_the_client_closes(self, client):
        await done(client.put("a", "", ttl_seconds=60))
        inner = client.prefixed("inner/")
        await done(inner.put("a", "", ttl_seconds=60))
        await done(inner.close())
        request = LeaseTimeToLiveRequest(ID=(await done(client.get("inner/a"))).lease)
        self.assertEqual(
            60, (await done(client.call("/etcdserverpb.Lease/LeaseTimeToLive", request))).grantedTTL
        )
        with self.assertRaises(ValueError):
            await done(client.put("a", "", ttl_seconds=0))

    @on_all_clients
    async def test_registration_returns_after_its_lease_is_revoked_and_ends_with_its_block(self, client):
        async with (
            using(client.register("a", "1")) as registration,
            using(client.watch("a", only="put")) as watch,
        ):
            self.assertTrue(await done(registration.update("2")))
            await revoke(client, registration.lease)
            values = [(await reader(watch)()).kv.value for _ in range(2)]
            self.assertEqual([b"2"] * 3, [*values, registration.value])
        self.assertEqual((None, False), (await done(client.get("a")), registration.is_registered))

    @on_all_clients
    async def test_semaphore_admits_up_to_the_lowest_limit_and_blocks_release_their_own_slot(self, client):
        semaphore = client.semaphore("S", limit=2)
        async with using(semaphore) as first:
            async with using(semaphore) as second:
                self.assertIsNone(await done(client.semaphore("S", limit=5).try_acquire()))
                with self.assertRaises(errors.WaitTimeoutError):
                    await done(semaphore.acquire(timeout=0.02))
                await done((await done(client.semaphore("S/other", limit=1).acquire(timeout=0))).release())
            for held in (first, second):
                self.assertEqual(held is first, (await done(client.txn([held.guard], []))).succeeded)

    @on_all_clients
    async def test_queue_returns_failed_jobs_and_lets_only_the_current_claim_finish(self, client):
        jobs = client.queue("Q")
        keys = [await done(jobs.put(value)) for value in "abc"]
        with self.assertRaises(ZeroDivisionError):
            async with using(jobs.take(timeout=5)):
                raise ZeroDivisionError
        paused = await done(jobs.take())
        await revoke(client, paused.lease)
        async with using(jobs.take(timeout=0)) as job, using(await done(jobs.take())) as second:
            self.assertEqual(keys[:2], [job.key, second.key])
            with self.assertRaises(errors.JobLostError):
                await done(paused.finish(txn.put("stale", "")))
            await done(job.finish(txn.put("done", job.value)))
        async with using(jobs.take()) as job:
            self.assertEqual(b"c", job.value)
        with self.assertRaises(errors.WaitTimeoutError):
            await done(jobs.take(timeout=0))
        left = (await done(client.range(*prefix("")))).kvs
        self.assertEqual([(b"done", b"a")], [(one.key, one.value) for one in left])
        with self.assertRaises(errors.WaitTimeoutError):
            await done(jobs.take(timeout=0.02))

    @on_all_clients
    async def test_lock_runs_a_function_and_its_timeout_reports_a_holder(self, client):
        lock = client.lock("L")
        async with using(lock.acquire(timeout=5)):
            for waiter, timeout in product((lock, client.lock("L")), (0, 0.02)):
                with self.assertRaises(errors.WaitTimeoutError):
                    await done(waiter.acquire(timeout=timeout))
        with self.assertRaises(ZeroDivisionError):
            await done(lock.run(divmod, 1, 0))
        self.assertEqual(1, (await done(lock.run(client.range, "L/", end="L0"))).count)
        self.assertTrue(await done(lock.try_acquire()))

    @on_all_clients
    async def test_job_adds_successors_after_a_rejected_finish_and_attempts_are_limited(self, client):
        jobs = client.queue("Q", max_attempts=1)
        await done(jobs.put("a"))
        async with using(jobs.take()) as job:
            with self.assertRaises(errors.TooManyOpsError):
                await done(job.finish(txn.put(str(number), "") for number in range(200)))
            await done(job.finish([await done(jobs.prepare_put(value)) for value in "bc"]))
        self.assertEqual(2, await done(jobs.size()))
        await done((await done(jobs.take())).release())
        async with using(jobs.take()) as job:
            self.assertEqual((b"c", 1), (job.value, job.attempts))
        [failed] = (await done(client.range(*prefix("Q/")))).kvs
        self.assertEqual((True, b"b"), (failed.key.startswith(b"Q/.queue/failed/"), failed.value))

    @on_all_clients
    async def test_mirror_catches_up_with_created_and_deleted_keys(self, client):
        mirror = client.mirror(*prefix("m/"))
        await done(mirror.wait_synced(timeout=60))
        self.assertTrue(await done(client.create("m/a", "1")))
        self.assertTrue(await done(client.create("m/b", "1", ttl_seconds=600)))
        self.assertFalse(await done(client.create("m/a", "2", ttl_seconds=600)))
        await done(client.delete("m/b"))
        await done(client.put("elsewhere", ""))
        await done(mirror.catch_up())
        self.assertEqual({b"m/a": b"1"}, {key: record.value for key, record in mirror.records.items()})

    @on_all_clients
    async def test_campaign_times_out_behind_a_leader(self, client):
        async with using(client.election("E").campaign("me", timeout=60)):
            with self.assertRaises(errors.WaitTimeoutError):
                await done(client.election("E").campaign("you", timeout=0.01))

    @on_all_clients
    async def test_job_is_delayed_and_a_failed_job_is_requeued(self, client):
        jobs = client.queue("Q", max_attempts=2)
        for value in "ab":
            await done(jobs.put(value))
        async with using(jobs.take()) as job:
            await done(job.release(delay_seconds=600))
        for _ in range(2):
            async with using(jobs.take()) as job:
                with self.assertRaises(ValueError):
                    await done(job.release(delay_seconds=-1))
        with self.assertRaises(errors.WaitTimeoutError):
            await done(jobs.take(timeout=0))
        [failed] = await done(jobs.failed())
        self.assertTrue(await done(jobs.requeue(failed.key)))
        async with using(jobs.take()) as job:
            self.assertEqual((b"b", 1), (job.value, job.attempts))


class OurMemberTests(ClientSuite, ServerMixin, TestCase):
    # Otherwise the member could clear the alarm that a test raises before that test has seen it.
    etcd_options: ClassVar = {"quota_auto_disarm": False}

    @property
    def url(self):
        return self.etcd_server.url


class EtcdTests(ClientSuite, TestCase):
    def setUp(self):
        self.server = our_server(self.mktemp(), program=[reference_etcd()])
        self.addCleanup(self.server.clean_up)
        self.start()

    def start(self):
        flags = "--heartbeat-interval=10", "--election-timeout=100", "--bcrypt-cost=4"
        self.url = self.server.start(*flags).endpoint

    @on_all_clients
    async def test_watch_raises_and_mirror_reloads_after_the_store_was_emptied(self, client):
        for key in "abbbb":
            await done(client.put(key, "old"))
        async with using(client.watch("c")) as watch, using(client.mirror("a")) as mirror:
            mirrored = reader(mirror)
            self.assertEqual(b"old", (await mirrored()).kv.value)
            self.server.stop(signal.SIGKILL)
            shutil.rmtree(self.server.data)
            self.start()
            with self.assertRaises(errors.CompactedError):
                await reader(watch)()
            self.assertEqual(Event.DELETE, (await mirrored()).type)
            await done(client.put("a", "new"))
            self.assertEqual(b"new", (await mirrored()).kv.value)
