"""A snapshot that arrives while the raft node is saving or applying."""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import HeldWAL, idle_requests, raft_log
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    Message,
    MessageType,
    Snapshot,
)
from twistedetcd.server.consensus.raftnode import RaftNode

ONE, TWO, THREE, FOUR = 1, 2, 3, 4


class HeldSnapshotTests(SynchronousTestCase):
    """Entries already passed to the apply loop are applied before the snapshot takes effect."""

    is_sending_snapshot = False

    def setUp(self) -> None:
        self.clock, self.wal = Clock(), HeldWAL()
        storage = MemoryStorage()
        storage.apply_snapshot(Snapshot(1, 1, ConfState((ONE, TWO, THREE))))
        self.raft = RawNode(Config(id=ONE, storage=storage, randrange=lambda n: 0, applied=1, pre_vote=False))
        self.pending_saves: list[Deferred[None]] = []
        self.installs: list[tuple[int, Deferred[None]]] = []
        peers: Any = self
        self.node = RaftNode(
            self.clock,
            self.raft,
            raft_log(self.raft, storage, self.wal),
            0.1,
            self.apply,
            self.fail,
            idle_requests(self.raft),
            peers,
        )
        self.node.applied_index = self.node._last_index_sent_to_apply = 1
        self.node.start()
        self.addCleanup(self.node.stop)

    # The raft node's collaborators.

    def apply(self, entries: Sequence[Entry]) -> int:
        for entry in entries:
            if entry.type:
                self.raft.apply_conf_change(decode_conf_change(entry))
        return entries[-1].index

    def send(self, messages: Sequence[Message]) -> None:
        """Discard the messages."""

    def save_snapshot(self, snapshot: Snapshot) -> Deferred[None]:
        return self.pending_saves.pop() if self.pending_saves else succeed(None)

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        self.installs.append((snapshot.index, Deferred()))
        return self.installs[-1][1]

    # Messages from the leader.

    def append(self, previous: tuple[int, int], commit: int, *entries: Entry) -> None:
        index, term = previous
        self.receive(Message(MessageType.APP, ONE, TWO, 2, term, index, entries, commit))

    def snapshot(self, index: int, *voters: int) -> None:
        self.receive(Message(MessageType.SNAP, ONE, TWO, 2, snapshot=Snapshot(index, 2, ConfState(voters))))

    def receive(self, message: Message) -> None:
        self.node.step(message)
        self.node.flush()

    def test_membership_change_being_saved_is_applied_before_the_snapshot(self) -> None:
        kind, data = encode_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, FOUR, b""))
        self.append((1, 1), 1, Entry(2, 2, b""), Entry(2, 3, data, kind))
        self.wal.holding = True
        self.append((3, 2), 3, Entry(2, 4, b"x"))
        self.snapshot(50, ONE, TWO, THREE, FOUR)
        self.wal.holding = False
        self.wal.release_all()
        self.node.flush()
        self.assertEqual((ONE, TWO, THREE, FOUR), self.raft.status().configuration.voters)
        self.assertEqual([50], [index for index, _ in self.installs])

    def test_second_snapshot_waits_until_the_first_is_installed(self) -> None:
        first: Deferred[None] = Deferred()
        self.pending_saves.append(first)
        self.snapshot(50, ONE, TWO, THREE)
        self.snapshot(90, ONE, TWO, THREE)
        first.callback(None)
        self.node.flush()
        self.assertEqual([50], [index for index, _ in self.installs])
        self.node.applied_to(50, 2)
        self.installs[0][1].callback(None)
        self.node.flush()
        self.assertEqual([50, 90], [index for index, _ in self.installs])
