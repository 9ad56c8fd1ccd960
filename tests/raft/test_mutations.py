"""
Mutation tests: each injects one bug into Raft, and checks which invariant the simulator reports.

Any change to Raft alters the course of a run, so a seed that detects a bug today may miss it later.  Each
test therefore has several seeds, of which one must detect it.  To find new seeds, run the test with
``range(1000)`` in its row of `DETECTIONS`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.stale_reads import take_the_shortcut_for_a_learner
from tests.tiers import extended
from twistedetcd.raft import acknowledged, election, leader, reads, replication, roles, state
from twistedetcd.raft.log import RaftLog
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.readonly import ReadIndexQueue
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, ConfState, Entry, Message, MessageType, Role
from twistedetcd.testing.raftsim.rules import Invariant
from twistedetcd.testing.raftsim.simulation import run
from twistedetcd.testing.raftsim.syncmember import SyncMember

DETECTIONS: Mapping[str, tuple[Invariant, tuple[int, ...]]] = {
    "simulator_detects_voting_twice_in_one_term": (Invariant.SINGLE_VOTE, (12, 4, 11, 1, 3)),
    "simulator_detects_committing_older_term_by_majority": (Invariant.COMMIT_RULE, (23, 6, 9, 19, 1)),
    "simulator_detects_counting_own_vote_before_durable": (Invariant.OWN_VOTE_DURABLE, (23, 25, 59, 0, 4)),
    "simulator_detects_counting_own_append_before_durable": (Invariant.CONSISTENT_PROGRESS, (4, 10, 6, 8, 3)),
    "simulator_detects_acknowledging_entries_before_async_write": (
        Invariant.DURABLE_BEFORE_RESPONSE,
        (4, 12, 23, 15, 6),
    ),
    "simulator_detects_responding_without_fsync": (Invariant.DURABLE_BEFORE_RESPONSE, (11, 3, 13, 20)),
    "simulator_detects_voting_without_comparing_logs": (Invariant.LEADER_COMPLETENESS, (5, 3, 16, 4, 11)),
    "simulator_detects_applying_a_conf_change_twice": (
        Invariant.NO_UNEXPECTED_EXCEPTION,
        (14, 11, 15, 12, 10),
    ),
    "simulator_detects_adopting_the_term_of_a_pre_vote": (
        Invariant.PRE_VOTE_HAS_NO_EFFECT,
        (12, 18, 15, 11, 3),
    ),
    "simulator_detects_accepting_storage_ack_of_earlier_term": (
        Invariant.STABLE_ENTRIES_DURABLE,
        (164, 188, 111, 244, 252, 228),
    ),
    "simulator_detects_late_heartbeat_confirming_newer_reads": (
        Invariant.LINEARIZABLE_READS,
        (34, 69, 105, 112),
    ),
    "simulator_detects_reads_without_quorum_confirmation": (Invariant.LINEARIZABLE_READS, (17, 11, 5, 12)),
    "simulator_detects_any_follower_confirming_its_own_read": (Invariant.LINEARIZABLE_READS, (5, 9, 11, 69)),
    "simulator_detects_a_learner_confirming_its_own_read": (Invariant.LINEARIZABLE_READS, (14, 53)),
    "simulator_detects_two_conf_changes_in_flight": (Invariant.CONFIGURATION_OVERLAP, (11, 12, 9, 5, 10)),
    "simulator_detects_heartbeat_commit_above_match_index": (Invariant.SENT_COMMIT_INDEX, (4, 6, 8, 11, 3)),
}
"""By test name: the invariant that the bug violates, and seeds of which at least one detects it."""


class MutationTests(SynchronousTestCase):
    """Each test injects the bug that its name describes."""

    def assert_caught(self) -> None:
        """Assert that one of this test's seeds reports the expected invariant violation."""
        rule, seeds = DETECTIONS[self._testMethodName.removeprefix("test_")]
        found = []
        for seed in seeds:
            violation = run(seed).violation
            if violation is not None and violation.rule is rule:
                return
            found.append(violation)
        self.fail(f"none of the seeds {seeds} found {rule.name} broken, only {found}")

    def patch_handler(self, kind: MessageType, handler: Callable[[Raft, Message], None]) -> None:
        """Replace every role's handler for the message type ``kind``."""
        self.patch(
            roles,
            "MESSAGE_HANDLERS_BY_ROLE",
            {role: {**table, kind: handler} for role, table in roles.MESSAGE_HANDLERS_BY_ROLE.items()},
        )

    def test_simulator_detects_voting_twice_in_one_term(self) -> None:

        def vote(raft: Raft, message: Message) -> None:
            raft.vote = raft.lead = NO_MEMBER
            election.on_vote_request(raft, message)

        self.patch_handler(MessageType.VOTE, vote)
        self.assert_caught()

    def test_simulator_detects_committing_older_term_by_majority(self) -> None:
        """Raft paper, figure 8."""

        def maybe_commit(log: RaftLog, index: int, term: int) -> bool:
            advanced = index > log.committed
            log.commit_to(index)
            return advanced

        self.patch(RaftLog, "maybe_commit", maybe_commit)
        self.assert_caught()

    def test_simulator_detects_counting_own_vote_before_durable(self) -> None:
        send = Raft.send

        def send_and_count(raft: Raft, message: Message) -> None:
            send(raft, message)
            if message.type is MessageType.VOTE_RESP and message.to == raft.id:
                raft.tracker.record_vote(raft.id, True)

        self.patch(Raft, "send", send_and_count)
        self.assert_caught()

    def test_simulator_detects_counting_own_append_before_durable(self) -> None:

        def append_as_leader(raft: Raft, entries: Sequence[Entry]) -> bool:
            accepted = replication.append_as_leader(raft, entries)
            raft.tracker.members[raft.id].maybe_advance_match(raft.log.last_index())
            return accepted

        self.patch(leader, "append_as_leader", append_as_leader)
        self.patch(election, "append_as_leader", append_as_leader)
        self.assert_caught()

    def test_simulator_detects_acknowledging_entries_before_async_write(self) -> None:
        votes = frozenset({MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP})
        self.patch(state, "_TYPES_SENT_AFTER_PERSIST", votes)
        self.assert_caught()

    def test_simulator_detects_responding_without_fsync(self) -> None:
        self.patch(SyncMember, "sync", lambda member: None)
        self.assert_caught()

    @extended
    def test_simulator_detects_voting_without_comparing_logs(self) -> None:
        self.patch(RaftLog, "is_up_to_date", lambda log, term, index: True)
        self.assert_caught()

    def test_simulator_detects_applying_a_conf_change_twice(self) -> None:
        apply_conf_change = RawNode.apply_conf_change

        def twice(node: RawNode, change: Any) -> ConfState:
            apply_conf_change(node, change)
            return apply_conf_change(node, change)

        self.patch(RawNode, "apply_conf_change", twice)
        self.assert_caught()

    def test_simulator_detects_adopting_the_term_of_a_pre_vote(self) -> None:
        later = roles._handle_higher_term

        def adopt_pre_vote_term(raft: Raft, message: Message) -> bool:
            if message.type is MessageType.PRE_VOTE:
                raft.become_follower(message.term, NO_MEMBER)
            return later(raft, message)

        self.patch(roles, "_handle_higher_term", adopt_pre_vote_term)
        self.assert_caught()

    def test_simulator_detects_accepting_storage_ack_of_earlier_term(self) -> None:
        """The stale acknowledgement counts for newer entries at the same indexes that are not yet written."""
        earlier = roles._handle_lower_term

        def accept_stale_response(raft: Raft, message: Message) -> bool:
            if message.type is MessageType.STORAGE_APPEND_RESP:
                acknowledged.on_storage_append_response(raft, message)
                return False
            return earlier(raft, message)

        self.patch(roles, "_handle_lower_term", accept_stale_response)
        self.assert_caught()

    def test_simulator_detects_late_heartbeat_confirming_newer_reads(self) -> None:

        def acknowledge(pending: ReadIndexQueue, member: int, context: bytes) -> Mapping[int, int]:
            pending._confirmed_reads_by_member[member] = pending._registered_read_count
            return pending._confirmed_reads_by_member

        self.patch(ReadIndexQueue, "record_heartbeat_ack", acknowledge)
        self.assert_caught()

    def test_simulator_detects_reads_without_quorum_confirmation(self) -> None:

        def read_index(raft: Raft, message: Message) -> None:
            reads._respond_to_read(raft, message, raft.log.committed)

        table = {**roles.MESSAGE_HANDLERS_BY_ROLE[Role.LEADER], MessageType.READ_INDEX: read_index}
        self.patch(roles, "MESSAGE_HANDLERS_BY_ROLE", {**roles.MESSAGE_HANDLERS_BY_ROLE, Role.LEADER: table})
        self.assert_caught()

    @extended
    def test_simulator_detects_any_follower_confirming_its_own_read(self) -> None:
        self.patch(reads, "_is_confirmed_by_sender", lambda raft, request: request.sender != NO_MEMBER)
        self.assert_caught()

    def test_simulator_detects_a_learner_confirming_its_own_read(self) -> None:
        """A learner reads only for checks such as readiness, which no simulated client calls."""
        with take_the_shortcut_for_a_learner():
            self.assert_caught()

    def test_simulator_detects_two_conf_changes_in_flight(self) -> None:
        self.patch(leader, "_conf_change_rejection_reason", lambda raft, change, pending: "")
        self.assert_caught()

    def test_simulator_detects_heartbeat_commit_above_match_index(self) -> None:

        def send_heartbeat(raft: Raft, to: int, progress: object, context: bytes) -> None:
            commit = raft.log.committed
            raft.send(Message(MessageType.HEARTBEAT, to=to, commit=commit, context=context))

        self.patch(reads, "_send_heartbeat", send_heartbeat)
        self.assert_caught()
