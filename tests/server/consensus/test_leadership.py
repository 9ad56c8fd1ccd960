"""Elections are counted, and logged with the same messages as in etcd's raft."""

from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.raft.types import Role, SoftState
from twistedetcd.server.consensus.leadership import LeaderChangeRecorder


class LeadershipTests(SynchronousTestCase):
    """Role and leader changes as seen by member 0xA."""

    def log_lines(self, *states: tuple[int, Role]) -> list[str]:
        """Return the log lines for a sequence of states, starting at term 2."""
        self.leadership = LeaderChangeRecorder(0xA)
        with captured_logs() as events:
            for term, (lead, role) in enumerate(states, 2):
                self.leadership.record_soft_state(SoftState(lead, role), term)
        return [formatEvent(event) for event in events]

    def test_election_winner_logs_each_role_and_the_new_leader(self) -> None:
        lines = self.log_lines((0, Role.PRE_CANDIDATE), (0, Role.CANDIDATE), (0xA, Role.LEADER))
        self.assertEqual(
            [
                "a became pre-candidate at term 2",
                "a became candidate at term 3",
                "a became leader at term 4",
                "raft.node: a elected leader a at term 4",
            ],
            lines,
        )
        self.assertEqual(1, self.leadership.leader_change_count)

    def test_follower_logs_elected_changed_and_lost_leaders(self) -> None:
        lines = self.log_lines(
            (0xB, Role.FOLLOWER), (0xC, Role.FOLLOWER), (0, Role.FOLLOWER), (0xC, Role.FOLLOWER)
        )
        self.assertEqual(
            [
                "raft.node: a elected leader b at term 2",
                "raft.node: a changed leader from b to c at term 3",
                "raft.node: a lost leader c at term 4",
                "raft.node: a elected leader c at term 5",
            ],
            lines,
        )
        self.assertEqual(3, self.leadership.leader_change_count)
