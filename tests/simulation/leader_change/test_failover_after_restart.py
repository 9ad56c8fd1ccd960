"""A follower notices that its leader has crashed, however recently it has started."""

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.raft.types import MessageType

ELECTION_TICKS = 15


class BeforeTheFirstTickTests(MembershipScenario):
    flags = ("--heartbeat-interval=1000", f"--election-timeout={ELECTION_TICKS * 1000}")

    def wait_until_serving(self):
        self.wait_until(self.cluster.recovered, 4 * ELECTION_TICKS)

    def setUp(self):
        """Restart a follower, and keep the leader's entries from it, so that it does not serve yet."""
        super().setUp()
        self.old, self.follower = self.leader, self.followers[0]
        self.crash_and_hold(self.follower)
        self.run_for(0.5)
        self.appends = self.world.network.hold(is_message(MessageType.APP))
        self.follower.is_restart_disabled = False
        self.wait_until(lambda: self.follower.process and self.follower.process.assembly)
        self.ticks = []
        self.node(self.follower).on_tick.append(lambda: self.ticks.append(None))

    def wait_until_leader_is_known(self):
        self.wait_until(lambda: self.node(self.follower).raft.lead == self.old.member_id)

    def check_election_precedes_the_election_timeout(self):
        self.assertEqual([], self.ticks)
        self.crash_and_hold(self.old)
        self.wait_until(lambda: self.cluster.leader() not in (None, self.old), 4 * ELECTION_TICKS)
        self.assertLess(len(self.ticks), ELECTION_TICKS - 1)

    def test_follower_that_is_still_catching_up_votes_early(self):
        self.wait_until_leader_is_known()
        self.assertFalse(self.follower.is_serving)
        self.appends.drop()
        self.appends.end()
        self.check_election_precedes_the_election_timeout()

    def test_follower_that_serves_votes_early_even_if_a_heartbeat_preceded_its_second_connection(self):
        peers = self.assembly(self.follower).member.clustering.peers
        half_connected = self.patch(peers, "active_since", lambda member: None)
        self.wait_until_leader_is_known()
        half_connected.restore()
        self.appends.end()
        self.wait_until(lambda: self.follower.is_serving)
        self.check_election_precedes_the_election_timeout()
