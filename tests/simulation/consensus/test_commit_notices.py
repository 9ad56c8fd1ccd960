"""The Raft messages that a put takes in a cluster of three."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import MessageType
from twistedetcd.testing.cluster import SimulatedCluster

PUTS = 30


class MessageCountTests(SynchronousTestCase):
    def test_followers_acknowledge_entries_but_not_commit_notices(self):
        # With rare heartbeats, none falls between an entry and its notice, which would then be acknowledged.
        cluster = SimulatedCluster(3, ["--heartbeat-interval=2000", "--election-timeout=10000"])
        self.addCleanup(cluster.close)
        client = cluster.client()
        cluster.result(client.put("key", "first"))
        cluster.advance(0.1)
        received, step = Counter(), RawNode.step

        def count_and_step(node, message):
            received[message.type] += 1
            step(node, message)

        self.patch(RawNode, "step", count_and_step)
        for _ in range(PUTS):
            cluster.result(client.put("key", "value"))
            cluster.advance(0.02)
        self.assertEqual(4 * PUTS, received[MessageType.APP])
        self.assertEqual(2 * PUTS, received[MessageType.APP_RESP])
