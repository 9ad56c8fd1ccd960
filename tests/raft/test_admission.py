"""Validation of incoming Raft messages, and storage failures."""

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member, single_leader, storage_with
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.errors import (
    ConfChangeError,
    InvariantError,
    LogCompactedError,
    LogUnavailableError,
    MalformedMessageError,
    ProposalDroppedError,
)
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import (
    APPEND_THREAD,
    ConfChange,
    ConfChangeSingle,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Role,
    Snapshot,
)

VOTERS = (1, 2, 3)


def follower(**config: object) -> Member:
    """Member 1 of three, at term 1."""
    return Member(storage=storage_with(VOTERS, [], HardState(1, 0, 1)), applied=1, **config)


class MalformedMessageTests(SynchronousTestCase):
    """A peer's invalid message raises a named error, and does not stop this member."""

    def test_message_with_invalid_term_sender_or_entries_is_rejected(self) -> None:
        first, second = Entry(2, 2), Entry(2, 4)
        for message, expected_text in (
            (Message(MessageType.VOTE, 1, 2), "no term"),
            (Message(MessageType.APP, 1, 2), "no term"),
            (Message(MessageType.HEARTBEAT, 1, 2, 2**64 - 1), "the message term is above"),
            (Message(MessageType.VOTE, 1, 2, 2**63 + 1), "the message term is above"),
            (Message(MessageType.HEARTBEAT, 1, 0, 2), "no sender"),
            (Message(MessageType.HEARTBEAT, 1, 1, 2), "names this member as its sender"),
            (Message(MessageType.PROP, 1, 2), "no entries"),
            (Message(MessageType.PROP, 1, 2, 9, entries=(first,)), "must not have a term"),
            (Message(MessageType.READ_INDEX, 1, 2), "no entries"),
            (Message(MessageType.READ_INDEX, 1, 2, entries=(first, second)), "exactly one entry"),
            (Message(MessageType.APP, 1, 2, 2, 1, 1, entries=(first, second)), "do not follow"),
            (Message(MessageType.APP, 1, 2, 2, 1, 0, entries=(first,)), "do not follow"),
        ):
            member = follower()
            error = self.assertRaises(MalformedMessageError, member.node.step, message)
            self.assertIn(expected_text, str(error))
            self.assertFalse(member.node.has_ready(), message)

    def test_malformed_conf_change_rejects_the_whole_proposal(self) -> None:
        """The leader rejects it when it is proposed, not when it is applied."""
        for data in (b"\xff", encode_conf_change(ConfChangeV2(0, (ConfChangeSingle(9, 4),)))[1]):
            leader = single_leader()
            last = leader.node.status().last_index
            entries = (Entry(0, 0, b"a"), Entry(0, 0, data, EntryType.CONF_CHANGE_V2))
            proposal = Message(MessageType.PROP, 1, 2, entries=entries)
            self.assertRaises(ConfChangeError, leader.node.step, proposal)
            self.assertEqual(last, leader.node.status().last_index)

    def test_snapshot_with_invalid_configuration_is_rejected_without_effect(self) -> None:
        member = follower()
        snapshot = Snapshot(9, 2, ConfState((1,), (1,)))
        message = Message(MessageType.SNAP, 1, 2, 2, snapshot=snapshot)
        self.assertRaises(ConfChangeError, member.node.step, message)
        status = member.node.status()
        self.assertEqual((1, ConfState(VOTERS)), (status.last_index, status.configuration))

    def test_snapshot_message_without_snapshot_acknowledges_commit_index(self) -> None:
        """It counts as the empty snapshot, which is always out of date."""
        member = follower()
        member.node.step(Message(MessageType.SNAP, 1, 2, 2))
        [response] = member.process_ready().messages
        self.assertEqual((MessageType.APP_RESP, 1, False), (response.type, response.index, response.reject))

    def test_follower_forwards_transfer_request_with_its_own_term(self) -> None:
        member = follower()
        member.node.step(Message(MessageType.HEARTBEAT, 1, 2, 2))
        member.node.step(Message(MessageType.TRANSFER_LEADER, 1, 3, 2))
        messages = member.process_ready().messages
        transfers = [message for message in messages if message.type is MessageType.TRANSFER_LEADER]
        self.assertEqual([Message(MessageType.TRANSFER_LEADER, 2, 3, 2)], transfers)

    def test_conf_change_dropped_for_size_does_not_block_the_next(self) -> None:
        leader = single_leader(max_uncommitted_bytes=20)
        leader.node.propose([b"x" * 15])
        change = ConfChange(0, 1, 9, b"y" * 15)
        self.assertRaises(ProposalDroppedError, leader.node.propose_conf_change, change)
        leader.run_until_idle()
        leader.node.propose_conf_change(change)
        [entry] = leader.node.ready().entries
        self.assertEqual(EntryType.CONF_CHANGE, entry.type)


class FailingStorage(MemoryStorage):
    """A storage whose entry reads can be made to fail."""

    error: type[Exception] | None = None

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """Raise ``error`` if it is set."""
        if self.error is not None:
            raise self.error
        return super().entries(low, high, bytes_max)


class StorageErrorTests(SynchronousTestCase):
    """Entries that raft needs and the storage lacks."""

    def start_member(self, commit: int) -> tuple[FailingStorage, Member]:
        storage = FailingStorage()
        storage.apply_snapshot(Snapshot(1, 1, ConfState((1, 2))))
        storage.append([Entry(1, 2, b"a"), Entry(1, 3, b"b")])
        storage.set_hard_state(HardState(1, 0, commit))
        return storage, Member(storage=storage, applied=1, pre_vote=False, check_quorum=False)

    def test_missing_committed_entries_raise_invariant_error(self) -> None:
        for error in (LogUnavailableError, LogCompactedError):
            storage, member = self.start_member(3)
            storage.error = error
            self.assertRaises(InvariantError, member.node.ready)
            self.assertRaises(InvariantError, member.node.campaign)

    def test_leader_sends_snapshot_when_needed_entries_are_compacted(self) -> None:
        storage, member = self.start_member(1)
        member.node.campaign()
        member.run_until_idle()
        member.node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        member.run_until_idle()
        self.assertIs(Role.LEADER, member.node.role)
        member.sent.clear()
        storage.error = LogCompactedError
        rejection = Message(MessageType.APP_RESP, 1, 2, 2, 1, 3, reject=True, reject_hint=1)
        member.node.step(rejection)
        [message] = member.node.ready().messages
        self.assertEqual((MessageType.SNAP, 2), (message.type, message.to))

    def test_invalid_stored_configuration_prevents_startup(self) -> None:
        storage = MemoryStorage()
        storage.apply_snapshot(Snapshot(1, 1, ConfState((1, 2), (2,))))
        self.assertRaises(InvariantError, Member, storage=storage)


class ApplyLimitTests(SynchronousTestCase):
    """Entries being applied count towards the size limit until they are acknowledged."""

    def test_entries_still_being_applied_count_towards_the_apply_limit_after_a_snapshot(self) -> None:
        """A snapshot moves the applied index past them, but the apply thread still holds them."""
        entries = [Entry(1, index, b"x" * 50) for index in range(2, 5)]
        member = Member(
            storage=storage_with(VOTERS, entries, HardState(1, 0, 4)),
            applied=1,
            async_storage_writes=True,
            max_committed_bytes_per_ready=180,
        )
        node = member.node
        [apply] = node.ready().messages
        self.assertEqual(3, len(apply.entries))
        snapshot = Snapshot(9, 1, ConfState(VOTERS))
        node.step(Message(MessageType.SNAP, 1, 2, 2, snapshot=snapshot))
        [append] = node.ready().messages
        member.storage.apply_snapshot(snapshot)
        later = tuple(Entry(2, index, b"y" * 50) for index in (10, 11))
        node.step(Message(MessageType.APP, 1, 2, 2, 1, 9, later, commit=11))
        for response in append.responses:
            if response.sender == APPEND_THREAD:
                node.step(response)
        [append] = node.ready().messages
        member.storage.append(append.entries)
        node.step(append.responses[-1])
        self.assertEqual(1, len(node.ready().committed), "no room for two beside the three")
        node.step(apply.responses[0])
        self.assertEqual(1, len(node.ready().committed))


class ForwardedProposalTests(SynchronousTestCase):
    def test_normal_entries_are_appended_alike_with_and_without_a_membership_change(self) -> None:
        change = Entry(0, 0, encode_conf_change(ConfChangeV2())[1], EntryType.CONF_CHANGE_V2)
        for count in (1, 2, 200):
            entries = [Entry(number % 3, number % 5, b"a" * number) for number in range(count)]
            appended = []
            for proposed in (entries, [*entries, change]):
                leader = single_leader()
                leader.node.step(Message(MessageType.PROP, 1, 2, entries=proposed))
                appended.append(list(leader.process_ready().entries[:count]))
            self.assertEqual([entry.data for entry in entries], [entry.data for entry in appended[0]])
            self.assertEqual(*appended)
