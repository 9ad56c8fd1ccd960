"""Membership changes that could lose quorum are rejected before they are proposed."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.members import Member
from twistedetcd.cluster.reconfig import (
    check_add_member,
    check_learner_caught_up,
    check_promote_learner,
    check_remove_member,
)
from twistedetcd.errors import EtcdError, LearnerNotReadyError, MemberNotEnoughStartedError, UnhealthyError

NOT_ENOUGH_STARTED, UNHEALTHY = MemberNotEnoughStartedError, UnhealthyError
LEARNER = 99


def cluster(voters: int, started: int) -> list[Member]:
    """Return voters 1 to ``voters``, the first ``started`` of them started, and an unstarted learner."""
    members = [Member(n, (), name="started" if n <= started else "") for n in range(1, voters + 1)]
    return [*members, Member(LEARNER, (), is_learner=True)]


class ReconfigCase(SynchronousTestCase):
    """The local member is voter 1."""

    def assert_refusal(
        self, expected: type[EtcdError] | None, actual: EtcdError | None, case: object
    ) -> None:
        """Check the type of the error, or that there is none."""
        self.assertEqual(expected, actual and type(actual), case)


class AddTests(ReconfigCase):
    """The new member is counted as down."""

    def test_adding_voter_needs_quorum_of_the_enlarged_cluster(self) -> None:
        """Both the started voters and the connected voters must form that quorum."""
        for voters, needed in {1: 1, 2: 2, 3: 3, 4: 3, 5: 4}.items():
            for started in range(voters + 1):
                for connected_count in range(1, voters + 1):
                    expected = (
                        NOT_ENOUGH_STARTED
                        if started < needed
                        else UNHEALTHY
                        if connected_count < needed
                        else None
                    )
                    actual = check_add_member(
                        cluster(voters, started), set(range(1, connected_count + 1)), False
                    )
                    self.assert_refusal(expected, actual, (voters, started, connected_count))

    def test_adding_learner_needs_enough_voters_connected_even_if_none_has_started(self) -> None:
        for voters, needed in {1: 1, 2: 2, 3: 3, 4: 3, 5: 4}.items():
            for connected_count in range(1, voters + 1):
                actual = check_add_member(cluster(voters, 0), set(range(1, connected_count + 1)), True)
                self.assert_refusal(
                    UNHEALTHY if connected_count < needed else None, actual, (voters, connected_count)
                )

    def test_fourth_voter_is_rejected_while_one_of_three_is_down(self) -> None:
        self.assert_refusal(UNHEALTHY, check_add_member(cluster(3, 3), {1, 2}, False), "one down")
        self.assert_refusal(None, check_add_member(cluster(4, 4), {1, 2, 3}, False), "four, one down")

    def test_connected_learner_does_not_count_toward_quorum(self) -> None:
        self.assert_refusal(UNHEALTHY, check_add_member(cluster(2, 2), {1, LEARNER}, False), "learner")


class RemoveTests(ReconfigCase):
    """The remaining voters must have a quorum."""

    def test_member_removal_is_rejected_unless_most_remaining_voters_have_started(self) -> None:
        for voters, needed in {1: 1, 2: 1, 3: 2, 4: 2, 5: 3}.items():
            for started in range(voters):
                # Remove the last voter, which has not started.
                actual = check_remove_member(voters, cluster(voters, started), set(), set())
                self.assert_refusal(
                    NOT_ENOUGH_STARTED if started < needed else None, actual, (voters, started)
                )
        self.assert_refusal(
            NOT_ENOUGH_STARTED, check_remove_member(1, cluster(1, 1), {1}, {1}), "the only one"
        )

    def test_removing_active_voter_needs_a_connected_quorum_without_it(self) -> None:
        for voters, needed in {2: 2, 3: 3, 4: 3, 5: 4}.items():
            for connected_count in range(1, voters + 1):
                connected = set(range(1, connected_count + 1))
                members = cluster(voters, voters)
                expected = UNHEALTHY if connected_count < needed else None
                for number in (1, voters):
                    actual = check_remove_member(number, members, connected | {voters}, connected)
                    self.assert_refusal(expected, actual, (number, voters, connected_count))

    def test_disconnected_voter_can_be_removed(self) -> None:
        for voters in (2, 3, 4, 5):
            actual = check_remove_member(voters, cluster(voters, voters), {1}, {1})
            self.assert_refusal(None, actual, voters)

    def test_learner_can_always_be_removed(self) -> None:
        self.assert_refusal(None, check_remove_member(LEARNER, cluster(1, 0), {1}, {1}), "learner")

    def test_removing_unknown_member_is_rejected_unless_most_voters_have_started(self) -> None:
        """The unknown ID is reported at apply time, which needs a quorum."""
        self.assert_refusal(None, check_remove_member(50, cluster(3, 2), {1}, {1}), "two of three")
        self.assert_refusal(
            NOT_ENOUGH_STARTED, check_remove_member(50, cluster(3, 1), {1}, {1}), "one of three"
        )


class PromoteTests(ReconfigCase):
    def test_learner_promotion_is_rejected_if_too_few_voters_have_started_for_quorum(self) -> None:
        for voters, needed in {1: 1, 2: 1, 3: 2, 4: 2, 5: 3}.items():
            for started in range(voters + 1):
                actual = check_promote_learner(cluster(voters, started))
                self.assert_refusal(
                    NOT_ENOUGH_STARTED if started < needed else None, actual, (voters, started)
                )

    def test_promotion_needs_ninety_percent_of_the_leaders_log(self) -> None:
        for match, leader, expected in (
            (0, 1, LearnerNotReadyError),
            (89, 100, LearnerNotReadyError),
            (90, 100, None),
            (9 * 10**17 - 1, 10**18, LearnerNotReadyError),
            (9 * 10**17, 10**18, None),
        ):
            self.assert_refusal(expected, check_learner_caught_up(match, leader), (match, leader))
