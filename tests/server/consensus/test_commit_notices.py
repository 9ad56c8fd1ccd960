"""The order in which a member of three saves, applies, responds to clients and sends to its peers."""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import fail
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import HeldWAL, idle_requests, raft_log
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfState, Entry, EntryType, Message, MessageType, Role, Snapshot
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.consensus.writes import Write

ONE, TWO, THREE = 1, 2, 3


class CommitNoticeTests(SynchronousTestCase):
    """A leader sends appends before its own save, and announces a single commit after applying it."""

    is_sending_snapshot = False
    is_apply_postponed = False

    def setUp(self) -> None:
        self.clock, self.wal = Clock(), HeldWAL()
        self.events: list[Any] = []
        self.failures: list[Failure] = []
        self.error: Exception | None = None
        storage = MemoryStorage()
        storage.apply_snapshot(Snapshot(1, 1, ConfState((ONE, TWO, THREE))))
        self.raft = RawNode(Config(id=ONE, storage=storage, randrange=lambda n: 0, applied=1, pre_vote=False))
        peers: Any = self
        self.node = RaftNode(
            self.clock,
            self.raft,
            raft_log(self.raft, storage, self.wal),
            0.1,
            self.apply,
            self.failures.append,
            idle_requests(self.raft),
            peers,
        )
        self.node.start()
        self.raft.campaign()
        self.node.flush()
        self.receive(MessageType.VOTE_RESP)
        self.assertIs(Role.LEADER, self.raft.role)
        for member in (TWO, THREE):
            self.receive(MessageType.APP_RESP, index=2, sender=member)
        self.events.clear()
        self.addCleanup(self.node.stop)

    def tearDown(self) -> None:
        self.assertEqual(self.error is not None, bool(self.failures))

    def apply(self, entries: Sequence[Entry]) -> int:
        if self.error is not None:
            raise self.error
        self.events.append("applied")
        return 0 if self.is_apply_postponed else entries[-1].index

    def send(self, messages: Sequence[Message]) -> None:
        """See `twistedetcd.server.consensus.raftnode.PeerSender`."""
        self.events += [(message.to, len(message.entries), message.commit) for message in messages]

    def receive(self, kind: MessageType, index: int = 0, sender: int = TWO) -> None:
        self.node.step(Message(kind, to=ONE, sender=sender, term=self.raft.term, index=index))
        self.node.flush()

    def put(self, count: int = 1) -> None:
        for number in range(count):
            self.node.writes.add_queued(Write(b"put %d" % number, None, None, 0.0))
        self.node.flush()

    def test_leader_sends_appends_before_its_own_save_completes(self) -> None:
        self.wal.holding = True
        self.put()
        self.assertEqual([(TWO, 1, 2), (THREE, 1, 2)], self.events)
        self.assertEqual(1, len(self.wal.held))
        self.wal.release()

    def test_single_entry_is_applied_before_its_commit_is_announced(self) -> None:
        self.put()
        self.events.clear()
        self.receive(MessageType.APP_RESP, index=3)
        self.assertEqual(["applied", (TWO, 0, 3), (THREE, 0, 3)], self.events)

    def test_commit_of_several_entries_is_announced_before_applying(self) -> None:
        """Followers then apply in parallel with the leader."""
        self.put(2)
        self.events.clear()
        self.receive(MessageType.APP_RESP, index=4)
        self.assertEqual([(TWO, 0, 4), (THREE, 0, 4), "applied"], self.events)

    def test_committed_entry_is_applied_while_later_entries_are_saved(self) -> None:
        self.put()
        self.wal.holding = True
        self.events.clear()
        self.node.step(Message(MessageType.APP_RESP, to=ONE, sender=TWO, term=self.raft.term, index=3))
        self.put()
        self.assertEqual([(TWO, 1, 3), (THREE, 1, 3), "applied"], self.events[-3:])
        self.assertEqual(1, len(self.wal.held))
        self.assertEqual(3, self.node.applied_index)
        self.wal.release()
        self.assertEqual(1, self.events.count("applied"))

    def hold_a_save_of_only_the_commit_index(self) -> None:
        self.put()
        self.wal.holding = self.wal.holds_commit_index = True
        self.receive(MessageType.APP_RESP, index=3)
        self.assertEqual([(3, ())], [(state.commit, entries) for state, entries, _ in self.wal.held])
        self.assertEqual(3, self.node.applied_index)

    def test_next_save_waits_for_a_save_of_only_the_commit_index(self) -> None:
        self.hold_a_save_of_only_the_commit_index()
        self.put()
        self.wal.release_all()
        self.assertEqual(4, self.wal.entries[-1].index)

    def test_stop_waits_for_a_save_of_only_the_commit_index(self) -> None:
        self.hold_a_save_of_only_the_commit_index()
        stopped = self.node.stop()
        self.assertNoResult(stopped)
        self.wal.release()
        self.successResultOf(stopped)

    def test_failed_save_of_only_the_commit_index_stops_the_node(self) -> None:
        self.hold_a_save_of_only_the_commit_index()
        _, _, saved = self.wal.held.pop()
        self.error = OSError("the disk failed")
        saved.errback(self.error)
        self.assertEqual([self.error], [failure.value for failure in self.failures])
        self.put()
        self.assertEqual([], self.wal.held)

    def test_save_of_only_the_commit_index_that_fails_at_once_stops_the_node(self) -> None:
        self.put()
        error = OSError("the disk failed")
        self.patch(self.wal, "save", lambda state, entries: fail(error))
        self.receive(MessageType.APP_RESP, index=3)
        self.error = error
        self.put()
        self.assertEqual([error], [failure.value for failure in self.failures])

    def record_saves(self) -> None:
        """Add each save to the events, as for a WAL that syncs before it returns."""
        save = self.wal.save

        def record_and_save(state, entries):
            self.events.append("saved")
            return save(state, entries)

        self.patch(self.wal, "save", record_and_save)
        self.events.clear()

    def test_leader_applies_and_announces_a_commit_before_it_saves_the_commit_index(self) -> None:
        self.put()
        self.record_saves()
        self.receive(MessageType.APP_RESP, index=3)
        self.assertEqual(["applied", (TWO, 0, 3), (THREE, 0, 3), "saved"], self.events)
        self.assertEqual(3, self.wal.hard_state.commit)

    def test_follower_applies_and_responds_before_it_saves_the_commit_index(self) -> None:
        term = self.raft.term + 1
        append = Message(MessageType.APP, to=ONE, sender=TWO, term=term, log_term=self.raft.term, index=2)
        self.node.step(append._replace(entries=(Entry(term, 3, b"put"),), commit=2))
        self.node.flush()
        self.record_saves()
        self.node.step(append._replace(log_term=term, index=3, commit=3))
        self.node.flush()
        self.assertEqual([(TWO, 0, 0), "applied", "saved"], self.events)
        self.assertEqual(3, self.wal.hard_state.commit)

    def test_commit_index_of_a_membership_change_is_saved_while_the_change_waits_to_be_applied(self) -> None:
        term = self.raft.term + 1
        append = Message(MessageType.APP, to=ONE, sender=TWO, term=term, log_term=self.raft.term, index=2)
        self.node.step(append._replace(entries=(Entry(term, 3, b"", EntryType.CONF_CHANGE),), commit=2))
        self.node.flush()
        self.is_apply_postponed = self.wal.holding = self.wal.holds_commit_index = True
        self.events.clear()
        self.node.step(append._replace(log_term=term, index=3, commit=3))
        self.node.flush()
        self.wal.release()
        self.assertEqual(3, self.wal.hard_state.commit)
        self.assertEqual(["applied"], self.events)
        self.node.applied_to(3, term)
        self.assertEqual(["applied", (TWO, 0, 0)], self.events)

    def test_commit_index_is_not_saved_after_a_stop_during_the_responses(self) -> None:
        """The WAL may be closed as soon as `stop` has fired."""
        self.put()
        self.node.on_applied.append(self.node.stop)
        self.record_saves()
        self.receive(MessageType.APP_RESP, index=3)
        self.assertIn("applied", self.events)
        self.assertNotIn("saved", self.events)

    def test_follower_applies_an_entry_only_after_saving_it(self) -> None:
        self.wal.holding = True
        term = self.raft.term + 1
        entry = Entry(term, 3, b"put")
        self.node.step(
            Message(
                MessageType.APP, ONE, TWO, term, log_term=self.raft.term, index=2, entries=(entry,), commit=3
            )
        )
        self.node.flush()
        self.assertEqual([], self.events)
        self.wal.release()
        self.assertEqual(["applied"], self.events[-1:])

    def test_stop_after_apply_failure_waits_for_the_save_in_flight(self) -> None:
        self.put()
        self.wal.holding = True
        self.node.step(Message(MessageType.APP_RESP, to=ONE, sender=TWO, term=self.raft.term, index=3))
        self.error = ValueError("no such request")
        self.put()
        [failure] = self.failures
        self.assertIs(self.error, failure.value)
        stopped = self.node.stop()
        self.assertNoResult(stopped)
        self.wal.release()
        self.successResultOf(stopped)

    def test_append_that_follows_a_commit_is_sent_without_a_further_notice(self) -> None:
        self.put()
        self.receive(MessageType.APP_RESP, index=3)
        self.events.clear()
        self.put()
        self.assertEqual([(TWO, 1, 3), (THREE, 1, 3)], self.events)

    def test_commit_is_announced_before_read_index_messages(self) -> None:
        self.put()
        self.events.clear()
        self.node.step(Message(MessageType.APP_RESP, to=ONE, sender=TWO, term=self.raft.term, index=3))
        self.node.step(
            Message(MessageType.READ_INDEX, to=ONE, sender=TWO, term=0, entries=(Entry(0, 0, b"read"),))
        )
        self.node.flush()
        self.assertEqual(["applied", (TWO, 0, 3), (THREE, 0, 3)], self.events[:3])
        self.assertGreater(len(self.events), 3)

    def test_deposed_leader_responds_only_after_saving_the_new_term(self) -> None:
        self.put()
        self.receive(MessageType.APP_RESP, index=3)
        self.wal.holding = True
        self.events.clear()
        self.node.step(
            Message(MessageType.APP, to=ONE, sender=THREE, term=self.raft.term + 1, index=3, log_term=9)
        )
        self.node.flush()
        self.assertEqual([], self.events)
        self.wal.release()
        self.assertEqual([(THREE, 0, 0)], self.events)

    def test_stop_after_a_commit_leaves_no_timer(self) -> None:
        self.put()
        self.receive(MessageType.APP_RESP, index=3)
        self.node.stop()
        self.assertEqual([], self.clock.getDelayedCalls())
