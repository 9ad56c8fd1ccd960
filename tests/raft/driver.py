"""A minimal driver for one Raft member, which processes Readys in order and records their output."""

from collections.abc import Sequence
from typing import Any

from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfState, Entry, EntryType, HardState, Message, ReadState, Ready


def no_jitter(n: int) -> int:
    """Select the shortest election timeout."""
    return 0


class Member:
    """A Raft node, its storage, and the entries, reads and messages that it has produced."""

    def __init__(self, id: int = 1, storage: MemoryStorage | None = None, **config: Any) -> None:
        self.storage = MemoryStorage() if storage is None else storage
        config.setdefault("randrange", no_jitter)
        self.node = RawNode(Config(id=id, storage=self.storage, **config))
        self.configuration = ConfState()
        self.applied: list[Entry] = []
        self.reads: list[ReadState] = []
        self.sent: list[Message] = []

    def save(self, ready: Ready) -> None:
        """Persist a Ready's snapshot, entries and hard state."""
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)

    def process_ready(self) -> Ready:
        """Process one Ready: save, send, apply, advance."""
        ready = self.node.ready()
        self.save(ready)
        self.sent += ready.messages
        self.apply(ready.committed)
        self.reads += ready.read_states
        self.node.advance()
        return ready

    def apply(self, committed: Sequence[Entry]) -> None:
        """Apply entries, passing configuration changes back to Raft."""
        for entry in committed:
            if entry.type != EntryType.NORMAL:
                self.configuration = self.node.apply_conf_change(decode_conf_change(entry))
            self.applied.append(entry)

    def run_until_idle(self) -> list[Ready]:
        """Process Readys until none is left, and return them."""
        processed = []
        while self.node.has_ready():
            processed.append(self.process_ready())
        return processed

    def data(self) -> list[bytes]:
        """The data of the ordinary entries applied so far."""
        return [entry.data for entry in self.applied if entry.data and entry.type == EntryType.NORMAL]


def single_leader(**config: Any) -> Member:
    """Return the elected leader of a single-member cluster."""
    member = Member(**config)
    member.node.bootstrap([(1, b"")])
    member.run_until_idle()
    member.node.campaign()
    member.run_until_idle()
    return member


def storage_with(voters: tuple[int, ...], entries: Sequence[Entry], state: HardState) -> MemoryStorage:
    """Return a storage with a snapshot of the voters at index 1, the entries and the hard state."""
    storage = MemoryStorage()
    storage.append([Entry(1, 1)])
    storage.create_snapshot(1, ConfState(voters))
    storage.compact(1)
    storage.append(entries)
    storage.set_hard_state(state)
    return storage
