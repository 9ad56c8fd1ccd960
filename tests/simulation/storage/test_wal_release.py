"""A member releases its WAL only between purges, as `IWAL` promises to plugins."""

from twisted.internet.defer import Deferred

from tests.simulation.members import MembershipScenario
from twistedetcd.server.storage.snapshots import PURGE_INTERVAL_SECONDS


class ReleaseTests(MembershipScenario):
    def test_snapshot_that_arrives_during_a_purge_releases_the_wal_only_afterwards(self):
        follower = self.followers[0]
        wal, purge, released_indexes = self.node(follower).wal, Deferred(), []
        self.patch(wal, "purge", lambda keep: purge)
        self.patch(wal, "release_to", released_indexes.append)
        self.run_for(PURGE_INTERVAL_SECONDS + 1)
        self.isolate(follower)
        self.write_keys(60)
        self.heal()
        self.wait_until(lambda: follower.applied_index == self.leader.applied_index)
        self.assertTrue(self.world.network.arrived["image taken"])
        self.assertEqual([], released_indexes)
        purge.callback(0)
        self.run_for(1.0)
        self.assertEqual([follower.applied_index], released_indexes)

    def test_member_without_snapshots_of_its_own_releases_the_wal_before_a_received_snapshot(self):
        follower, released_indexes = self.followers[0], []
        self.patch(self.assembly(follower).member.snapshots, "snapshot_if_due", lambda: None)
        self.isolate(follower)
        self.write_keys(60)
        self.patch(self.node(follower).wal, "release_to", released_indexes.append)
        self.heal()
        self.wait_until(lambda: follower.applied_index == self.leader.applied_index)
        self.assertEqual([follower.applied_index], released_indexes)
