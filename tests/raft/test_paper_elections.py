"""Terms and elections, as the Raft paper describes them (5.1, 5.2, 5.4.1)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member, storage_with
from tests.raft.network import Network, entries
from twistedetcd.raft.types import NO_MEMBER, HardState, Message, MessageType, Role


def member_in_role(role: Role = Role.FOLLOWER, *, term: int = 2, **config: object) -> Member:
    """Return idle member 1 of three in the given role and term; a follower follows member 2."""
    settings = {"pre_vote": False, "check_quorum": False, **config}
    before = term if role is Role.FOLLOWER else term - 1
    member = Member(storage=storage_with((1, 2, 3), [], HardState(before, 0, 1)), applied=1, **settings)
    if role is Role.FOLLOWER:
        member.node.step(Message(MessageType.HEARTBEAT, 1, 2, term))
    else:
        member.node.campaign()
        member.run_until_idle()
    if role is Role.LEADER:
        member.node.step(Message(MessageType.VOTE_RESP, 1, 2, term))
    member.run_until_idle()
    member.sent.clear()
    assert (member.node.role, member.node.term) == (role, term), "the test began wrong"
    return member


ROLES = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)


class TermTests(SynchronousTestCase):
    """Terms are a logical clock (raft paper, 5.1)."""

    def test_message_with_higher_term_makes_any_role_a_follower(self) -> None:
        for role in ROLES:
            member = member_in_role(role)
            member.node.step(Message(MessageType.APP, 1, 3, 5, 1, 1))
            self.assertEqual((Role.FOLLOWER, 5, 3), (member.node.role, member.node.term, member.node.lead))

    def test_higher_term_and_vote_must_be_synced_to_disk(self) -> None:
        member = member_in_role()
        member.node.step(Message(MessageType.VOTE, 1, 3, 5, 9, 9))
        ready = member.node.ready()
        self.assertEqual((HardState(5, 3, 1), True), (ready.hard_state, ready.must_sync))

    def test_append_from_an_older_term_changes_nothing(self) -> None:
        for role in ROLES:
            member = member_in_role(role, term=4)
            before = member.node.status().hard_state, member.node.role, member.node.lead
            member.node.step(Message(MessageType.APP, 1, 3, 3, 1, 1, entries(3), 2))
            member.run_until_idle()
            self.assertEqual(before, (member.node.status().hard_state, member.node.role, member.node.lead))
            self.assertEqual(([], []), (member.sent, list(member.storage.entries(2, 2, 0))))


class ElectionTests(SynchronousTestCase):
    """Leader election (raft paper, 5.2)."""

    def test_members_start_as_followers_without_a_leader(self) -> None:
        for member in Network().members.values():
            self.assertEqual((Role.FOLLOWER, NO_MEMBER), (member.node.role, member.node.lead))

    def test_leader_sends_periodic_heartbeats_to_all_followers(self) -> None:
        leader = member_in_role(Role.LEADER, heartbeat_ticks=2)
        for _ in range(6):
            leader.node.tick()
            leader.run_until_idle()
        beats = [message.to for message in leader.sent if message.type is MessageType.HEARTBEAT]
        self.assertEqual([2, 3] * 3, beats)

    def test_follower_does_not_campaign_while_it_receives_heartbeats(self) -> None:
        member = member_in_role(election_ticks=5)
        for _ in range(20):
            member.node.tick()
            member.node.step(Message(MessageType.HEARTBEAT, 1, 2, 2))
        self.assertIs(Role.FOLLOWER, member.node.role)

    def test_election_timeout_raises_term_and_requests_votes_from_all(self) -> None:
        for role in (Role.FOLLOWER, Role.CANDIDATE):
            member = member_in_role(role, election_ticks=5)
            for _ in range(5):
                member.node.tick()
            ready = member.process_ready()
            self.assertEqual(HardState(3, 1, 1), ready.hard_state)
            vote_requests = [Message(MessageType.VOTE, to, 1, 3, 1, 1) for to in (2, 3)]
            self.assertEqual(vote_requests, list(ready.messages))

    def test_candidate_wins_or_loses_by_a_majority_of_votes(self) -> None:
        for count, grants, refusals, role in (
            (1, 0, 0, Role.LEADER),
            (3, 0, 0, Role.CANDIDATE),
            (3, 1, 0, Role.LEADER),
            (3, 0, 2, Role.FOLLOWER),
            (5, 1, 2, Role.CANDIDATE),
            (5, 2, 0, Role.LEADER),
            (5, 1, 3, Role.FOLLOWER),
        ):
            network = Network(count)
            node = network[1].node
            node.campaign()
            network[1].run_until_idle()
            for position, voter in enumerate(range(2, 2 + grants + refusals)):
                node.step(Message(MessageType.VOTE_RESP, 1, voter, node.term, reject=position >= grants))
            self.assertEqual((role, 2), (node.role, node.term), (count, grants, refusals))

    def test_duplicate_vote_responses_count_only_once(self) -> None:
        network = Network(5)
        node = network[1].node
        node.campaign()
        network[1].run_until_idle()
        for _ in range(5):
            node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        self.assertIs(Role.CANDIDATE, node.role)

    def test_only_the_first_candidate_of_a_term_gets_the_vote(self) -> None:
        member = Network()[1]
        for candidate, reject in ((2, False), (3, True), (2, False)):
            member.node.step(Message(MessageType.VOTE, 1, candidate, 5, 1, 1))
            [response] = member.process_ready().messages
            self.assertEqual((candidate, 5, reject), (response.to, response.term, response.reject))

    def test_restarted_member_does_not_vote_again_in_the_same_term(self) -> None:
        member = Network()[1]
        member.node.step(Message(MessageType.VOTE, 1, 2, 5, 1, 1))
        member.process_ready()
        restarted = Member(storage=member.storage, applied=1, pre_vote=False, check_quorum=False)
        restarted.node.step(Message(MessageType.VOTE, 1, 3, 5, 1, 1))
        [response] = restarted.process_ready().messages
        self.assertTrue(response.reject)

    def test_candidate_follows_a_leader_of_its_own_term(self) -> None:
        for kind in (MessageType.APP, MessageType.HEARTBEAT):
            member = member_in_role(Role.CANDIDATE)
            member.node.step(Message(kind, 1, 3, 2, 1, 1))
            self.assertEqual((Role.FOLLOWER, 2, 3), (member.node.role, member.node.term, member.node.lead))

    def test_split_vote_is_resolved_by_an_election_in_the_next_term(self) -> None:
        network = Network(3)
        network.isolate(3)
        for id in (1, 2):
            network[id].node.campaign()
        network.run_until_idle()
        self.assertEqual([], network.leaders())
        network.tick(1, 10)
        self.assertEqual(([1], 3), (network.leaders(), network[1].node.term))

    def test_election_timeout_is_randomized_again_for_each_term(self) -> None:
        draws = iter([3, 0, 4, 1, 2] * 4)
        member = member_in_role(election_ticks=5, randrange=lambda ticks: next(draws))
        ticks = []
        for _ in range(4):
            term, count = member.node.term, 0
            while member.node.term == term:
                member.node.tick()
                member.run_until_idle()
                count += 1
            ticks.append(count)
        self.assertEqual(4, len(set(ticks)))
        self.assertTrue(all(5 <= count < 10 for count in ticks))


class ElectionRestrictionTests(SynchronousTestCase):
    """Only a member with all committed entries can be elected (raft paper, 5.4.1)."""

    def test_vote_is_granted_only_to_an_up_to_date_log(self) -> None:
        for own, candidate, granted in (
            ((1,), (1,), True),
            ((1,), (1, 1), True),
            ((1, 1), (1,), False),
            ((1, 1), (2,), True),
            ((2,), (1, 1, 1), False),
            ((1, 2), (1, 1, 1, 1), False),
        ):
            voter = Network(logs={1: own})[1]
            last = Message(MessageType.VOTE, 1, 2, 9, candidate[-1], 1 + len(candidate))
            voter.node.step(last)
            [response] = voter.process_ready().messages
            self.assertEqual(granted, not response.reject, (own, candidate))

    def test_member_missing_a_committed_entry_cannot_be_elected(self) -> None:
        network = Network()
        network.elect(1)
        network.isolate(3)
        network.propose(1, b"committed")
        network.heal()
        network[3].node.campaign()
        network.run_until_idle()
        self.assertNotEqual([3], network.leaders())
        network[2].node.campaign()
        network.run_until_idle()
        self.assertEqual([2], network.leaders())
        self.assertTrue(all(b"committed" in member.data() for member in network.members.values()))
