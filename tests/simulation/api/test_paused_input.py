"""Real clients send bursts of puts over HTTP/2, while the members pause their input at random."""

import os
from collections import Counter

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import if_long, sample
from twistedetcd.client.addresses import parse_endpoints
from twistedetcd.errors import CallTimeoutError
from twistedetcd.protocols.connection import GRPCProtocol
from twistedetcd.testing.cluster import CLIENT_SIDE_NAME, SimulatedCluster
from twistedetcd.testing.simulation.postponement import postpone_at_random

FIRST_SEED = int(os.environ.get("SEED", "1"))
CLIENT_COUNT = 6
BURST_COUNT = 10


class PausedInputTests(SynchronousTestCase):
    def start(self, seed):
        self.cluster = SimulatedCluster(3, seed=seed)
        self.random = self.cluster.world.random("bursts")
        self.counts = Counter()
        self.machines = self.cluster._simulation_cluster.machines
        for machine in self.machines:
            postpone_at_random(machine.process, self.counts)

    def client_of(self, member_number):
        client = self.cluster.client()
        client.channel.balancer.set_endpoints(parse_endpoints([f"{CLIENT_SIDE_NAME}:{member_number}"]))
        return client

    async def write_bursts(self, number):
        client = self.client_of(1 + number % 3)
        key = f"client/{number}"
        puts = []
        for _ in range(BURST_COUNT):
            puts += [client.put(key, "value") for _ in range(self.random.randrange(1, 20))]
            await deferLater(self.cluster.clock, self.random.uniform(0, 0.02))
        revisions = await gatherResults(puts, consumeErrors=True)
        self.assertEqual(sorted(revisions), revisions)
        self.assertEqual(len(puts), (await client.get(key)).version)

    def run_seed(self, seed):
        self.start(seed)
        writers = [Deferred.fromCoroutine(self.write_bursts(number)) for number in range(CLIENT_COUNT)]
        try:
            self.cluster.result(gatherResults(writers, consumeErrors=True))
        except Exception as error:
            raise AssertionError(f"SEED={seed}: {error}") from error
        self.cluster.close()
        self.assertGreater(self.counts["paused_connections"], 0, f"SEED={seed}")

    @sample
    def test_every_put_is_applied_once_and_in_order(self):
        for seed in range(FIRST_SEED, FIRST_SEED + 2):
            self.run_seed(seed)

    @if_long
    def test_every_put_is_applied_once_and_in_order_for_200_seeds(self):
        for seed in range(FIRST_SEED, FIRST_SEED + 200):
            self.run_seed(seed)

    def test_connection_that_never_resumes_is_noticed(self):
        self.patch(GRPCProtocol, "_on_input_turn", lambda *_: None)
        error = self.assertRaises(AssertionError, self.run_seed, FIRST_SEED)
        self.assertIn(CallTimeoutError.__name__, str(error))

    def test_graceful_stop_begins_by_resuming_the_paused_connections(self):
        self.start(FIRST_SEED)
        member = self.machines[0].process.assembly.member
        client = self.client_of(1)
        puts = []
        while not member.input_share.has_waiting_jobs:
            puts += [client.put("key", "value") for _ in range(10)]
            self.cluster.advance(0.001)
        self.successResultOf(member.finish_postponed_work())
        self.assertFalse(member.input_share.has_waiting_jobs)
        self.cluster.result(gatherResults(puts))
