"""Watches, leases and locks keep working through cluster faults."""

import os
from random import Random

from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.client.application import Application, TaskCounts
from tests.tiers import extended, if_long
from twistedetcd.testing.cluster import CLIENT_SIDE_NAME, SimulatedCluster

FIRST_SEED = int(os.environ.get("SEED", "1"))
FAULT_SECONDS = 60.0


async def inject_faults(cluster: SimulatedCluster, random: Random) -> None:
    """Inject random faults, one after another."""
    clock = cluster.clock
    deadline = clock.seconds() + FAULT_SECONDS
    while clock.seconds() < deadline:
        name = random.choice(cluster.names)
        fault = random.choice(["crash", "pause", "alone", "alone with us", "without us", "all crash"])
        if fault == "crash":
            cluster.crash(name)
        elif fault == "pause":
            cluster.pause(name)
        elif fault == "all crash":
            for member in cluster.names:
                cluster.crash(member)
        else:
            sides = {
                "alone": [name],
                "alone with us": [name, CLIENT_SIDE_NAME],
                "without us": [CLIENT_SIDE_NAME],
            }
            cluster.partition(sides[fault])
        await deferLater(clock, random.uniform(0, 12.0))
        cluster.mend()
        await deferLater(clock, random.uniform(0, 4.0))


@extended
class FailoverTests(SynchronousTestCase):
    """Three members that crash, freeze and are partitioned."""

    def run_seed(self, seed: int) -> None:
        cluster = SimulatedCluster(3, seed=seed)
        random = cluster.world.random("application")
        application = Application(cluster.client(), cluster.clock, random, TaskCounts())
        cluster.result(application.run(lambda: inject_faults(cluster, random)), 600.0)
        cluster.close()
        self.assertEqual([], application.problems, f"SEED={seed}")
        self.assertGreater(application.put, 10)
        self.assertGreater(application.locked, 3)

    def test_faults_lose_no_event_and_never_give_a_lock_two_holders(self) -> None:
        """Every call also completes within its timeout."""
        for seed in range(FIRST_SEED, FIRST_SEED + 1):
            self.run_seed(seed)

    @if_long
    def test_watches_leases_and_locks_survive_faults_for_200_seeds(self) -> None:
        for seed in range(FIRST_SEED, FIRST_SEED + 200):
            self.run_seed(seed)
