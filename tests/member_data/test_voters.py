"""The rule that decides whether a wrong raft configuration can be repaired."""

from itertools import combinations

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.legacytree import encode_membership
from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import MemberError
from twistedetcd.member_data.voters import check_conf_state_repairable
from twistedetcd.raft.types import ConfState, Snapshot


def subsets(items):
    return [set(one) for size in range(len(items) + 1) for one in combinations(items, size)]


def repairable(configured, voters, removed=(), learners=(), listed=()):
    members = [Member(one, (), is_learner=one in learners) for one in (*voters, *learners)]
    snapshot = Snapshot(data=encode_membership([Member(one, ()) for one in listed], (), ""))
    try:
        check_conf_state_repairable(
            ConfState(tuple(configured)), MemberRegistry(members, removed), snapshot, (), "d"
        )
    except MemberError:
        return False
    return True


class RepairRuleTests(SynchronousTestCase):
    def test_wrong_voter_set_is_repairable_only_if_its_quorums_are_majorities_of_the_members(self):
        """This must hold both before and after any removal."""
        members = {1, 2, 3, 4, 5}
        for configured in filter(None, subsets([*members, 6, 7, 8])):
            for removed in subsets([4, 5]):
                voters = members - removed
                if configured - removed != voters and repairable(configured - removed, voters, removed):
                    for gone in subsets(removed):
                        for group in subsets((configured & members) - gone):
                            if 2 * len(group) > len(configured - gone):
                                self.assertGreater(2 * len(group), len(members - gone), (configured, removed))

    def test_voters_left_by_common_restore_scenarios_are_repairable(self):
        """A restore under new IDs, onto fewer hosts, or with one host replaced can be repaired."""
        for configured, voters in (([7], [1, 2, 3]), ([1, 2, 3], [1]), ([1, 2, 7], [1, 2, 3])):
            self.assertTrue(repairable(configured, voters))

    def test_repair_never_drops_a_voter_listed_as_a_learner_or_in_the_snapshot(self):
        self.assertFalse(repairable([1, 2, 3], [1, 2], learners=[3]))
        self.assertFalse(repairable([1, 2, 3], [1, 2], listed=[3]))
