"""Checks that each history begins with the state that an automatic restore should have given it."""

from collections.abc import Iterator
from itertools import count
from math import inf
from typing import NamedTuple

from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.testing.simulation.auto.members import AutoMachine
from twistedetcd.testing.simulation.backups.target import MemoryTarget
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.revision_history import RevisionHistory

LOST_SECONDS_MAX = 10.0
Keys = dict[bytes, bytes]


class TrueHistory(NamedTuple):
    """The keys with which a history began, and its changes since."""

    cluster_id: int
    first_revision: int
    first_keys: Keys
    changes: RevisionHistory

    @property
    def last_revision(self) -> int:
        """The last revision that any member has applied."""
        return self.first_revision + self.changes.revision - 1

    def states(self) -> Iterator[tuple[Keys, float]]:
        """Yield each state, in one dictionary that is updated, with the time at which it ended."""
        keys = dict(self.first_keys)
        for revision in count(self.first_revision + 1):
            change = self.changes.change_at(revision)
            yield keys, inf if change is None or change.at is None else change.at
            if change is None:
                return
            for event in change.events:
                if event.type == Event.PUT:
                    keys[event.kv.key] = event.kv.SerializeToString()
                else:
                    del keys[event.kv.key]


class RestoreChecks:
    """
    The true histories of all clusters that share a target.

    Attributes:
        expected_states: What the next restore may give; any true state if this is empty.
    """

    def __init__(self, storage: MemoryTarget) -> None:
        self._storage = storage
        self._histories: dict[str, TrueHistory] = {}
        self.expected_states: list[Keys] = []

    def expect_recent_state(self, history: TrueHistory, lost_at: float) -> None:
        """Require every write that a history took `LOST_SECONDS_MAX` before it was lost."""
        recent = [dict(keys) for keys, end in history.states() if end >= lost_at - LOST_SECONDS_MAX]
        # Without such a write, its own restore may be repeated.
        self.expected_states = recent + (self.expected_states if recent[0] == history.first_keys else [])

    def check_beginning(self, process: MemberProcess) -> TrueHistory:
        """Return the history of a member that has read its disk, and check it if it is new."""
        machine = process.machine
        assert process.assembly is not None and isinstance(machine, AutoMachine)
        label, store = machine.cluster.history_of(machine), process.assembly.member.store
        if label not in self._histories:
            keys = {KeyValue.FromString(record).key: bytes(record) for record in store.range(b"\0", b"")[0]}
            if not machine.fork_label:  # An operator's recovery has a label.
                for text in self._find_problems(keys, store.revision):
                    machine.world.problem(machine.name, text)
            changes = machine.cluster.chronicle
            self._histories[label] = TrueHistory(machine.cluster_id, store.revision, keys, changes)
        return self._histories[label]

    def _find_problems(self, keys: Keys, revision: int) -> Iterator[str]:
        histories = self._histories.values()
        if revision == 1:
            if any(name.endswith(CHECKSUM_SUFFIX) for name in self._storage.content_by_name):
                yield "formed an empty cluster beside a backup"
            return
        if not any(state == keys for history in histories for state, _ in history.states()):
            yield "restored a state that never existed"
        elif self.expected_states and keys not in self.expected_states:
            yield "restored neither the requested point nor a recent state"
        if any(history.last_revision >= revision for history in histories):
            yield f"reuses revisions after {revision}"
