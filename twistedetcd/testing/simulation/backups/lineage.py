"""The true history of a cluster or of a clone, as its members applied it."""

from collections.abc import Sequence
from math import inf

from twistedetcd.apply import request as kinds
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.raft.types import Entry
from twistedetcd.schema import ALARM, AUTH_ROLES, AUTH_USERS, LEASE
from twistedetcd.testing.checks import Change
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.revision_history import RevisionHistory
from twistedetcd.testing.simulation.world import World

NonKeyState = list[list[tuple[bytes, bytes]]]
"""The records of leases, users, roles and alarms."""


class Lineage:
    """
    Records the entries and states of the members in a world.

    Args:
        world: The world.
        revisions: Its key changes.
        parent: For a clone, the lineage from which its disk was copied.
    """

    def __init__(self, world: World, revisions: RevisionHistory, parent: Lineage | None = None) -> None:
        self._clock, self._revision_history, self._parent = world.clock, revisions, parent
        self._commits_by_index: dict[int, tuple[Entry, float]] = {}
        self._non_key_states_by_index: dict[int, NonKeyState] = {}
        self._shared_index = self._shared_revision = 0
        """Up to here, a clone has the history of its parent."""
        world.on_assembled.append(self._observe_process)

    def _observe_process(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        member = process.assembly.member
        if self._parent is not None:
            self._shared_index, self._shared_revision = member.applied_index, member.store.revision

        def record_commits(entries: Sequence[Entry]) -> None:
            if not process.has_exited:
                for entry in entries:
                    self._commits_by_index.setdefault(entry.index, (entry, self._clock.seconds()))

        def record_state() -> None:
            if member.applied_index not in self._non_key_states_by_index and not member.apply_loop.is_blocked:
                self._non_key_states_by_index[member.applied_index] = read_non_key_state(member.write_buffer)

        member.apply_loop.on_committed.append(record_commits)
        member.apply_loop.on_batch_applied.append(record_state)

    def _commit(self, index: int) -> tuple[Entry, float] | None:
        """Return an entry, and when any member first knew that it was committed."""
        own = self._commits_by_index.get(index)
        inherited = self._parent._commit(index) if self._parent is not None else None
        if inherited is not None and (index <= self._shared_index or (own and own[0] == inherited[0])):
            return inherited if own is None or inherited[1] < own[1] else own
        return own

    def change(self, revision: int) -> Change | None:
        """Return the events of a revision, if it exists."""
        if self._parent is not None and revision <= self._shared_revision:
            return self._parent.change(revision)
        return self._revision_history.change_at(revision)

    def has_keys(self, revision: int, records: Sequence[bytes]) -> bool:
        """Return whether this lineage had exactly these encoded keys at a revision."""
        expected = {}
        for number in range(2, revision + 1):
            if (change := self.change(number)) is None:
                return False
            for event in change.events:
                expected[event.kv.key] = event.kv.SerializeToString() if event.type == Event.PUT else b""
        return list(records) == [record for _, record in sorted(expected.items()) if record]

    def has_non_key_state(self, index: int, state: NonKeyState) -> bool:
        """Return whether no member had other leases or users at an index.  None may have stopped there."""
        return self._non_key_states_by_index.get(index, state) == state

    def lifetime_of_state(self, index: int, revision: int) -> tuple[float, float]:
        """Return when the state at an index came to be, and when it changed next."""
        commit, following = self._commit(index), self.change(revision + 1)
        end = inf if following is None or following.at is None else following.at
        while (later := self._commit(index := index + 1)) is not None and later[1] < end:
            if _changes_leases_or_users(later[0]):
                end = later[1]
        return inf if commit is None else commit[1], end


def read_non_key_state(write_buffer: WriteBuffer) -> NonKeyState:
    """Return the records of leases, users, roles and alarms."""
    return [list(write_buffer.range(name, b"", None)) for name in (LEASE, AUTH_USERS, AUTH_ROLES, ALARM)]


def _changes_leases_or_users(entry: Entry) -> bool:
    kind = "" if entry.type or not entry.data else kinds.decode(entry.data).kind
    return kind in (kinds.LEASE_GRANT, kinds.LEASE_REVOKE) or kind.startswith("auth_")
