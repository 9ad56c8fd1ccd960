"""A downloaded snapshot has every acknowledged write, or its client is warned."""

from pathlib import Path

from twisted.internet.task import deferLater
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.tiers import sample
from twistedetcd.pb.snapshots import UNCONFIRMED_SNAPSHOT_WARNING
from twistedetcd.testing.cluster import SimulatedCluster


@sample
class LaggingMemberTests(SynchronousTestCase):
    """A follower is cut off from its peers, and has missed a write."""

    def setUp(self):
        self.cluster = cluster = SimulatedCluster(members=3)
        self.addCleanup(cluster.close)
        follower = next(name for name in cluster.names if name != cluster.leader)
        self.reader, writer = self.client_of(follower), self.client_of(cluster.leader)
        cluster.partition([follower])
        cluster.result(writer.put("key", "the latest write"))

    def client_of(self, name):
        client = self.cluster.client()
        channel = client.channel
        channel._configured_endpoints = [channel._configured_endpoints[self.cluster.names.index(name)]]
        return client

    def download(self):
        """Return whether the snapshot has the write, and the number of warnings by member and client."""
        path = Path(self.mktemp())
        with captured_logs() as events:
            self.cluster.result(self.reader.snapshot(path))
        warnings = [event for event in events if formatEvent(event) == UNCONFIRMED_SNAPSHOT_WARNING]
        return b"the latest write" in path.read_bytes(), len(warnings)

    def test_member_catches_up_first(self):
        deferLater(self.cluster.clock, 0.5, self.cluster.mend)
        self.assertEqual((True, 0), self.download())

    def test_member_without_a_quorum_saves_what_it_has_and_warns(self):
        self.assertEqual((False, 2), self.download())

    def test_member_serves_the_next_download_after_an_abandoned_one(self):
        abandoned = self.reader.snapshot(self.mktemp())
        self.cluster.advance(0.5)
        abandoned.addErrback(lambda _: None).cancel()
        self.cluster.heal()
        self.assertEqual((True, 0), self.download())
