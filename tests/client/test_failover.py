"""Watches, leases and locks keep working through cluster faults."""

from __future__ import annotations

import os
from random import Random

from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.client.application import Application, Numbers
from tests.interop.servers import if_long
from twistedetcd.testing.cluster import APPLICATION, SimulatedCluster

FIRST_SEED = int(os.environ.get("SEED", "1"))
SECONDS = 60.0


async def break_things(cluster: SimulatedCluster, random: Random) -> None:
    """One fault after the other."""
    clock = cluster.clock
    until = clock.seconds() + SECONDS
    while clock.seconds() < until:
        name = random.choice(cluster.names)
        fault = random.choice(["crash", "pause", "alone", "alone with us", "without us", "all crash"])
        if fault == "crash":
            cluster.crash(name)
        elif fault == "pause":
            cluster.pause(name)
        elif fault == "all crash":
            for each in cluster.names:
                cluster.crash(each)
        else:
            sides = {"alone": [name], "alone with us": [name, APPLICATION], "without us": [APPLICATION]}
            cluster.partition(sides[fault])
        await deferLater(clock, random.uniform(0, 12.0))
        cluster.mend()
        await deferLater(clock, random.uniform(0, 4.0))


class FailoverTests(SynchronousTestCase):
    """Three members that crash, freeze and are partitioned."""

    def run_seed(self, seed: int) -> None:
        cluster = SimulatedCluster(3, seed=seed)
        random = cluster.world.random("application")
        application = Application(cluster.client(), cluster.clock, random, Numbers())
        cluster.result(application.live(lambda: break_things(cluster, random)), 600.0)
        cluster.close()
        self.assertEqual([], application.problems, f"SEED={seed}")
        self.assertGreater(application.put, 10)
        self.assertGreater(application.locked, 3)

    def test_some(self) -> None:
        """No event is lost or doubled, no lock held twice, and each call has an outcome in time."""
        for seed in range(FIRST_SEED, FIRST_SEED + 3):
            self.run_seed(seed)

    @if_long
    def test_many(self) -> None:
        """The same, 200 times."""
        for seed in range(FIRST_SEED, FIRST_SEED + 200):
            self.run_seed(seed)
