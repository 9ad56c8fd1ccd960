"""Log replication, as the Raft paper describes it (5.3, 5.4.2)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.network import Network, entries
from twistedetcd.raft.errors import InvariantError
from twistedetcd.raft.types import HardState, Message, MessageType, Role


class ReplicationTests(SynchronousTestCase):
    """From a proposal to every member's state machine (raft paper, 5.3)."""

    def test_leader_appends_proposal_and_sends_it_to_all_followers(self) -> None:
        network = Network()
        leader = network.elect(1)
        leader.node.propose([b"x"])
        ready = leader.node.ready()
        [entry] = ready.entries
        self.assertEqual((2, 3, b"x"), entry[:3])
        sent = [(m.to, m.log_term, m.index, list(m.entries), m.commit) for m in ready.messages]
        self.assertEqual([(to, 2, 2, [entry], 2) for to in (2, 3)], sent)

    def test_entry_is_committed_once_a_majority_has_persisted_it(self) -> None:
        for count, acknowledging, committed in ((3, 0, False), (3, 1, True), (5, 1, False), (5, 2, True)):
            network = Network(count)
            leader = network.elect(1)
            leader.node.propose([b"x"])
            leader.run_until_idle()
            last = leader.node.status().last_index
            for id in range(2, 2 + acknowledging):
                leader.node.step(Message(MessageType.APP_RESP, 1, id, 2, 0, last))
            self.assertEqual(committed, network.committed(1) == last, (count, acknowledging))

    def test_leader_counts_its_own_copy_only_once_persisted(self) -> None:
        """Dissertation, 10.2.1."""
        network = Network()
        leader = network.elect(1)
        leader.node.propose([b"x"])
        leader.node.ready()
        leader.node.step(Message(MessageType.APP_RESP, 1, 2, 2, 0, 3))
        self.assertEqual(2, network.committed(1))
        leader.node.advance()
        self.assertEqual(3, network.committed(1))

    def test_all_members_apply_committed_entries_in_log_order(self) -> None:
        network = Network()
        network.elect(1)
        network.propose(1, b"a", b"b")
        network.propose(1, b"c")
        for member in network.members.values():
            self.assertEqual([b"a", b"b", b"c"], member.data())

    def test_committing_an_entry_commits_all_entries_of_older_terms(self) -> None:
        network = Network(logs={1: (1, 1, 2), 2: (1,)})
        network.elect(1)
        network.propose(1, b"x")
        self.assertEqual([b"1/2", b"1/3", b"2/4", b"x"], network[3].data())

    def test_follower_rejects_append_unless_previous_entry_matches(self) -> None:
        for prev, term, accepted in ((1, 1, True), (2, 1, True), (3, 2, True), (3, 1, False), (4, 2, False)):
            follower = Network(logs={1: (1, 2)})[1]
            follower.node.step(Message(MessageType.APP, 1, 2, 5, term, prev))
            [response] = follower.process_ready().messages
            self.assertEqual((accepted, prev), (not response.reject, response.index), (prev, term))

    def test_append_is_acknowledged_in_the_ready_that_persists_it(self) -> None:
        """Raft paper, figure 2."""
        follower = Network()[1]
        follower.node.step(Message(MessageType.APP, 1, 2, 2, 1, 1, entries(2)))
        ready = follower.node.ready()
        self.assertEqual(entries(2), list(ready.entries))
        self.assertTrue(ready.must_sync)
        self.assertEqual([(MessageType.APP_RESP, 2)], [(m.type, m.index) for m in ready.messages])

    def test_follower_truncates_its_log_only_at_a_conflicting_entry(self) -> None:
        for own, prev, sent, result in (
            ((1, 1), 1, (2,), [2]),
            ((1, 1, 1), 2, (2, 2), [1, 2, 2]),
            ((1, 1, 1), 1, (1,), [1, 1, 1]),
            ((1,), 2, (1, 2), [1, 1, 2]),
        ):
            network = Network(logs={1: own})
            new = [entry._replace(index=entry.index + prev - 1) for entry in entries(*sent)]
            message = Message(MessageType.APP, 1, 2, 5, 1, prev, new)
            network[1].node.step(message)
            network[1].run_until_idle()
            self.assertEqual(result, network.log(1), (own, sent))

    def test_follower_commits_no_further_than_the_append_has_matched(self) -> None:
        """Raft paper, figure 2."""
        follower = Network(logs={1: (1, 1, 1)})[1]
        follower.node.step(Message(MessageType.APP, 1, 2, 5, 1, 2, (), 4))
        self.assertEqual(2, follower.node.status().hard_state.commit)

    def test_append_below_commit_index_leaves_the_log_unchanged(self) -> None:
        """The follower acknowledges its commit index instead."""
        follower = Network(logs={1: (1, 1)})[1]
        follower.node.step(Message(MessageType.HEARTBEAT, 1, 2, 2, commit=3))
        follower.run_until_idle()
        follower.node.step(Message(MessageType.APP, 1, 3, 5, 1, 1, entries(4)))
        [response] = follower.process_ready().messages
        self.assertEqual((3, False), (response.index, response.reject))
        self.assertEqual(entries(1, 1), list(follower.storage.entries(2, 4, 999)))

    def test_heartbeat_commit_past_last_index_raises_invariant_error(self) -> None:
        """The follower's disk has lost entries that it acknowledged, so the member must stop."""
        follower = Network(logs={1: (1, 1)})[1]
        message = Message(MessageType.HEARTBEAT, 1, 2, 2, commit=4)
        self.assertRaises(InvariantError, follower.node.step, message)

    def test_divergent_follower_logs_converge_to_the_leader_log(self) -> None:
        """The logs are those of the Raft paper, figure 7."""
        leader = (1, 1, 1, 4, 4, 5, 5, 6, 6, 6)
        for other in (
            (1, 1, 1, 4, 4, 5, 5, 6, 6),
            (1, 1, 1, 4),
            (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
            (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
            (1, 1, 1, 4, 4, 4, 4),
            (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
        ):
            # The third member's log is empty: it votes for the leader and makes the majority.
            network = Network(logs={1: leader, 2: other})
            node = network[1].node
            while node.role is not Role.LEADER:
                node.campaign()
                network.run_until_idle()
            network.propose(1, b"x")
            self.assertEqual([*leader, node.term, node.term], network.log(1))
            for id in (2, 3):
                self.assertEqual(network.log(1), network.log(id), other)

    def test_probing_a_divergent_log_skips_a_whole_term_per_rejection(self) -> None:
        network = Network(logs={1: (1, *[2] * 20, *[6] * 20), 2: (1, *[3] * 60)})
        network.isolate(2)
        network.elect(1)
        network.heal()
        network.delivered.clear()
        network.tick(1)
        rejections = [m for m in network.delivered if m.type is MessageType.APP_RESP and m.reject]
        self.assertEqual(2, len(rejections), "one in term 6, one in term 2")
        self.assertEqual(network.log(1), network.log(2))

    def test_leader_retries_until_a_lagging_follower_has_caught_up(self) -> None:
        network = Network()
        network.elect(1)
        network.isolate(3)
        for number in range(20):
            network.propose(1, b"%d" % number)
        self.assertEqual([], network[3].data())
        network.heal()
        network.tick(1)
        self.assertEqual(network[1].data(), network[3].data())

    def test_leader_never_overwrites_its_own_log(self) -> None:
        """Raft paper, figure 3."""
        network = Network(logs={1: (1, 1)})
        leader = network.elect(1)
        before = network.log(1)
        leader.node.step(Message(MessageType.APP, 1, 2, 1, 1, 1, entries(1)))
        network.propose(1, b"x")
        self.assertEqual(before, network.log(1)[: len(before)])


class OlderTermTests(SynchronousTestCase):
    """An entry of an older term is not committed by counting copies (raft paper, 5.4.2 and figure 8)."""

    def test_older_term_entry_on_a_majority_waits_for_a_current_term_entry(self) -> None:
        """Until then, a later leader could still replace it."""
        network = Network(5, logs={1: (2,), 2: (2,), 5: (3,)})
        network.isolate(1, 2, 3)
        leader = network[1]
        leader.node.campaign()
        network.isolate(5)
        leader.run_until_idle()
        for id in (2, 3):
            leader.node.step(Message(MessageType.VOTE_RESP, 1, id, leader.node.term))
        leader.run_until_idle()
        self.assertIs(Role.LEADER, leader.node.role)
        for id in (2, 3):
            leader.node.step(Message(MessageType.APP_RESP, 1, id, leader.node.term, 0, 2))
        self.assertEqual(1, network.committed(1))
        for id in (2, 3):
            leader.node.step(Message(MessageType.APP_RESP, 1, id, leader.node.term, 0, 3))
        self.assertEqual(3, network.committed(1))

    def test_new_leader_appends_an_empty_entry_that_commits_older_entries(self) -> None:
        """Raft paper, 8; dissertation, 6.4."""
        network = Network(logs={1: (1, 1), 2: (1, 1)})
        network.elect(1)
        self.assertEqual([1, 1, 2], network.log(1))
        self.assertEqual(4, network.committed(3))


class RepeatedRequestTests(SynchronousTestCase):
    """Requests to a member that crashed are repeated, and repeating does no harm (raft paper, 5.5)."""

    def test_repeated_append_is_idempotent_and_acknowledged_again(self) -> None:
        follower = Network()[1]
        append = Message(MessageType.APP, 1, 2, 2, 1, 1, entries(2, 2), 1)
        responses = []
        for _ in range(2):
            follower.node.step(append)
            responses += follower.process_ready().messages
        self.assertEqual(responses[0], responses[1])
        self.assertEqual(entries(2, 2), list(follower.storage.entries(2, 4, 999)))

    def test_repeated_vote_request_gets_the_same_response(self) -> None:
        voter = Network()[1]
        request = Message(MessageType.VOTE, 1, 2, 5, 1, 1)
        for _ in range(2):
            voter.node.step(request)
        first, second = voter.process_ready().messages
        self.assertEqual(first, second)
        self.assertEqual(HardState(5, 2, 1), voter.storage.initial_state()[0])
