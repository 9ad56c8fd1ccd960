"""Shared locks, elections, mirrors and STM under cancellation, stalls, compaction and outages of days."""

import contextlib
import os

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import if_long, sample
from twistedetcd import prefix, txn
from twistedetcd.errors import CompactedError, EtcdError
from twistedetcd.testing.clock import MachineClock
from twistedetcd.testing.cluster import CLIENT_SIDE_NAME, SimulatedCluster

FIRST_SEED = int(os.environ.get("SEED", "1"))
FAULTS = ["crash", "pause", "isolate", "cut off", "stall", "days"]
PAIR = prefix("pair/")


class Run:
    """Two application processes, whose tasks share their objects, and three members."""

    def __init__(self, seed):
        self.cluster = cluster = SimulatedCluster(3, seed=seed)
        self.random = cluster.world.random("application")
        self.machines = [MachineClock(cluster.clock) for _ in range(2)]
        self.clients = [cluster.client(clock=machine) for machine in self.machines]
        self.holders = {"lock": [], "election": []}
        self.writes = {"lock": [], "election": []}
        self.increments, self.watched, self.leaders, self.copy = [], [], [], {}
        self.is_stopping = False

    def sleep(self, client, max_seconds):
        return deferLater(client.clock, self.random.uniform(0, max_seconds))

    async def repeat(self, client, step, *arguments):
        """Repeat a step, sometimes cancelling it after anything from 0.1 ms to 3 s."""
        while not self.is_stopping:
            running = Deferred.fromCoroutine(step(client, *arguments))
            if self.random.random() < 0.4:
                client.clock.callLater(10 ** self.random.uniform(-4, 0.5), running.cancel)
            with contextlib.suppress(EtcdError, CancelledError):
                await running
            await self.sleep(client, 2)

    async def hold(self, client, name, shared):
        async with shared if name == "lock" else await shared.campaign("leader") as held:
            assert all(other.lease.is_over for other in self.holders[name]), "two holders"
            self.holders[name].append(held)
            for _ in range(2):
                written = await client.txn([held.guard], [txn.put("by " + name, "")])
                if written.succeeded:
                    self.writes[name].append((written.header.revision, held.token))
                await self.sleep(client, self.random.choice([0.1, 0.1, 0.1, 4]))
                assert not held.is_released, "released by another task"

    async def increment(self, client):
        async def increment_pair(transaction):
            first = await transaction.get("pair/a")
            await self.sleep(client, 0.2)
            assert first == await transaction.get("pair/b"), "a torn read"
            number = int(first or 0) + 1
            for key in ("pair/a", "pair/b"):
                transaction.put(key, str(number))
            return number

        try:
            self.increments.append(await client.atomically(increment_pair))
        except CompactedError as error:
            raise AssertionError("atomically did not survive a compaction") from error

    async def compact(self, client):
        await self.sleep(client, 4)
        await client.compact(await client.put("noise", ""))

    async def watch(self, client):
        """Expect every increment exactly once, unless the watch reports a compaction."""
        while True:
            with contextlib.suppress(EtcdError):
                response = await client.range("pair/a")
                self.watched.append(int(response.kvs[0].value) if response.kvs else 0)
                async for event in client.watch("pair/a", revision=response.header.revision + 1):
                    assert int(event.kv.value) == self.watched[-1] + 1, "a lost or repeated event"
                    self.watched.append(int(event.kv.value))

    async def follow(self, mirror):
        async for event in mirror:
            self.copy[event.kv.key] = event.kv
            assert mirror.records[b"pair/a"].value == mirror.records[b"pair/b"].value, "a torn mirror"

    async def observe(self, election):
        async for leader in election.observe():
            self.leaders.append(leader)

    def inject(self, fault):
        cluster, name = self.cluster, self.random.choice(self.cluster.names)
        if fault in ("crash", "pause"):
            getattr(cluster, fault)(name)
        elif fault in ("isolate", "cut off"):
            cluster.partition([name if fault == "isolate" else CLIENT_SIDE_NAME])
        elif fault == "stall":
            self.random.choice(self.machines).pause()
        else:
            for name in cluster.names:
                cluster.crash(name)
            # The applications run for a moment each day; test_failures has an outage with every retry.
            for _ in range(3):
                cluster.advance(1)
                for machine in self.machines:
                    machine.pause()
                cluster.advance(86400)
                for machine in self.machines:
                    machine.resume()
        cluster.advance(self.random.uniform(0, 7))
        for machine in self.machines:
            machine.resume()
        cluster.heal()
        cluster.advance(self.random.uniform(1, 4))


class SimulationTests(SynchronousTestCase):
    def simulate(self, seed):
        run = Run(seed)
        cluster, (one, two) = run.cluster, run.clients
        idle, steps = one.mirror(*PAIR), [run.repeat(one, run.compact)]
        for client in run.clients:
            shared = {"lock": client.lock("L", 3), "election": client.election("E", 3)}
            steps += [run.repeat(client, run.hold, *item) for item in shared.items() for _ in range(2)]
            steps.append(run.repeat(client, run.increment))
        readers = [run.watch(one), run.follow(two.mirror(*PAIR)), run.observe(shared["election"])]
        workers, readers = ([Deferred.fromCoroutine(each) for each in group] for group in (steps, readers))
        cluster.advance(3)
        for fault in run.random.sample(FAULTS, 4):
            run.inject(fault)
        run.is_stopping = True
        for worker in workers:
            cluster.result(worker, 120)
        cluster.advance(20)  # a keepalive ping may be needed to notice a dead connection
        self.assertTrue(cluster.result(shared["lock"].try_acquire()))
        cluster.result(shared["election"].campaign("last"))
        cluster.result(run.increment(one))
        cluster.advance(1)

        for writes in run.writes.values():
            tokens = [token for _, token in sorted(writes)]
            self.assertTrue(tokens)
            self.assertEqual(sorted(tokens), tokens)
        self.assertEqual(len(set(run.increments)), len(run.increments))
        for reader in readers:
            self.assertNoResult(reader)
            reader.cancel()
        stored = {record.key: record for record in cluster.result(one.range(*PAIR)).kvs}
        self.assertEqual((stored, stored), (idle.records, run.copy))
        self.assertEqual((run.increments[-1], b"last"), (run.watched[-1], run.leaders[-1].value))
        for reader in readers:
            self.failureResultOf(reader, CancelledError)
        cluster.close()

    def run_seeds(self, count):
        for seed in range(FIRST_SEED, FIRST_SEED + count):
            try:
                self.simulate(seed)
            except Exception as error:
                raise self.failureException(f"SEED={seed}: {error!r}") from error

    @sample
    def test_lock_holders_never_overlap_and_watchers_miss_no_events(self):
        """Fenced writes are also in token order."""
        self.run_seeds(1)

    @if_long
    def test_lock_election_and_mirror_invariants_hold_for_200_seeds(self):
        self.run_seeds(200)
