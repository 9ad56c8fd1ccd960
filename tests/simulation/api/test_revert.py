"""Undo and revert beside concurrent writers and lock holders, on a simulated cluster."""

from random import Random

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import LONG, if_long
from twistedetcd.client.inspection import parse_dump, revert
from twistedetcd.client.txn import prefix, put
from twistedetcd.testing.cluster import SimulatedCluster

KEYS = prefix("app/")
ROUNDS = 12


class Scenario:
    """Two writers and three lock users run while an operator executes random plans."""

    def __init__(self, cluster, seed):
        self.cluster, self.random = cluster, Random(seed)
        self.is_running = True
        self.holders = self.acquisitions = 0
        self.executions = []
        self.violations = set()

    def sleep(self, seconds_max):
        return deferLater(self.cluster.clock, self.random.uniform(0, seconds_max))

    async def write(self, client):
        while self.is_running:
            keys = self.random.sample(
                [f"{folder}/{name}" for folder in ("app", "other") for name in "abcd"], 2
            )
            if self.random.random() < 0.3:
                await client.delete(keys[0])
            else:
                await client.txn([], [put(key, str(self.random.random())) for key in keys])
            await self.sleep(0.2)

    async def use_lock(self, client):
        while self.is_running:
            lock = client.lock("app/lock", 5)
            await lock.acquire()
            self.holders += 1
            self.acquisitions += 1
            if self.holders > 1:
                self.violations.add("two holders")
            await self.sleep(0.6)
            self.holders -= 1
            await lock.release()

    async def make_plan(self, client):
        await self.sleep(0.3)
        current = (await client.range("app/")).header.revision
        revision = self.random.randint(max(2, current - 15), current)
        kind = self.random.choice(("undo", "revert", "dump"))
        if kind == "undo":
            plan = await client.plan_undo(revision)
            changed = {
                change.key for change in await client.history(*prefix(""), since=revision, to=revision)
            }
            if not {write.key for write in plan.writes} <= changed:
                self.violations.add("undo plans a key of another revision")
            return plan
        pieces = []
        await client.dump(*KEYS, write=pieces.append, at=revision)
        plan = await client.plan_revert(
            *KEYS, to=parse_dump(b"".join(pieces)) if kind == "dump" else revision
        )
        if not all(write.key.startswith(b"app/") for write in plan.writes):
            self.violations.add("revert plans a key outside its range")
        return plan

    async def operate(self, client):
        """Execute plans after a delay, and record the revision of each transaction that they commit."""
        call = client.call

        def recording_call(path, request, seconds=None):
            def record(response):
                if path.endswith("/Txn") and response.succeeded:
                    self.executions.append((plan, response.header.revision))
                return response

            return call(path, request, seconds).addCallback(record)

        client.call = recording_call
        await self.sleep(0.5)
        for _ in range(ROUNDS):
            plan = await self.make_plan(client)
            await self.sleep(0.2)
            await client.revert(plan)
        self.is_running = False

    def run(self):
        """Return the rules that were broken."""
        client, wait = self.cluster.client(), self.cluster.result
        wait(client.put("app/a", "first"))
        tasks = (self.write, self.write, self.use_lock, self.use_lock, self.use_lock, self.operate)
        running = [Deferred.fromCoroutine(task(self.cluster.client())) for task in tasks]
        wait(running.pop(), 600)
        # Lock users fail if a faulty plan deletes their keys, which the history shows too.
        wait(
            gatherResults(
                [task.addErrback(lambda _: self.violations.add("a client failed")) for task in running]
            ),
            600,
        )
        changes = wait(client.history(*prefix("")))
        for plan, revision in self.executions:
            planned = {write.key: write for write in plan.writes}
            for change in (change for change in changes if change.revision == revision):
                write, previous = planned.get(change.key), wait(client.get(change.key, revision - 1))
                if write is None or change.value != (write.after.value if write.after else None):
                    self.violations.add("a write outside the plan")
                elif previous != write.before:
                    self.violations.add("a later write was overwritten")
        return self.violations


class RevertPropertyTests(SynchronousTestCase):
    def run_seed(self, seed):
        cluster = SimulatedCluster(3, seed=seed)
        try:
            scenario = Scenario(cluster, seed)
            scenario.run()
        finally:
            cluster.close()
        return scenario

    def assert_detected(self, violation):
        self.assertTrue(any(violation in self.run_seed(seed).violations for seed in range(5)))

    def test_plans_change_only_their_own_keys_and_never_give_a_lock_two_holders(self):
        for seed in range(3 if LONG else 1):
            scenario = self.run_seed(seed)
            self.assertEqual(set(), scenario.violations, f"seed {seed}")
            self.assertGreater(min(len(scenario.executions), scenario.acquisitions), 3, f"seed {seed}")

    @if_long
    def test_a_planner_that_writes_leased_keys_is_detected(self):
        sort = revert._sort_into_plan
        self.patch(
            revert,
            "_sort_into_plan",
            lambda *given: sort(*given[:-1], given[-1]._replace(include_leased=True)),
        )
        self.assert_detected("two holders")

    def test_unguarded_writes_are_detected(self):
        call = revert.AdminClient.call

        def call_without_guards(client, path, request, seconds=None):
            if path.endswith("/Txn") and all(b"lock" not in guard.key for guard in request.compare):
                del request.compare[:]
            return call(client, path, request, seconds)

        self.patch(revert.AdminClient, "call", call_without_guards)
        self.assert_detected("a later write was overwritten")
