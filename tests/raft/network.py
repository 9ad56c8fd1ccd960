"""A Raft cluster on a fake network that delivers every message in order, except across a partition."""

import contextlib
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from tests.raft.driver import Member, storage_with
from twistedetcd.raft.errors import ConfChangeError, PeerNotFoundError, ProposalDroppedError
from twistedetcd.raft.types import Entry, EntryType, HardState, Message, MessageType, Role

STEPS_MAX = 10_000
"""The maximum number of deliveries before the cluster must be idle."""


def entries(*terms: int) -> list[Entry]:
    """Return one entry per term, from index 2 on; each entry's data is its term and index."""
    return [Entry(term, index, b"%d/%d" % (term, index)) for index, term in enumerate(terms, 2)]


class Network:
    """
    A cluster of voters 1 … n, by default all at term 1 with index 1 applied.

    As in the Raft paper, PreVote and CheckQuorum are off by default.
    """

    def __init__(
        self, count: int = 3, logs: Mapping[int, Sequence[int]] | None = None, **config: Any
    ) -> None:
        """
        Args:
            count: How many voters.
            logs: By member: the terms of its entries from index 2 on.
            config: Fields of `Config`, the same for all.
        """
        config = {"pre_vote": False, "check_quorum": False, **config}
        self.config = config
        self.voters = tuple(range(1, count + 1))
        self.members = {
            id: Member(id, self._storage_with((logs or {}).get(id, ())), applied=1, **config)
            for id in self.voters
        }
        self.delivered: list[Message] = []
        """All delivered messages, oldest first."""
        self._partitioned: set[tuple[int, int]] = set()

    def _storage_with(self, terms: Sequence[int]) -> Any:
        return storage_with(self.voters, entries(*terms), HardState(max((1, *terms)), 0, 1))

    def __getitem__(self, id: int) -> Member:
        return self.members[id]

    def add(self, id: int) -> Member:
        """Add a member with empty storage."""
        self.members[id] = Member(id, **self.config)
        return self.members[id]

    # Partitions and delivery.

    def isolate(self, *ids: int) -> None:
        """Partition these members from all others; they can still reach each other."""
        self._partitioned |= {(a, b) for a in self.members for b in self.members if (a in ids) != (b in ids)}

    def heal(self) -> None:
        """Remove all partitions."""
        self._partitioned.clear()

    def run_until_idle(self) -> None:
        """Process Readys and deliver messages until every member is idle."""
        queue: deque[Message] = deque()
        for _ in range(STEPS_MAX):
            for member in self.members.values():
                while member.node.has_ready():
                    queue += self._process_ready(member)
            if not queue:
                return
            self._deliver(queue.popleft())
        raise AssertionError("the members never settle")

    def _process_ready(self, member: Member) -> Sequence[Message]:
        ready = member.process_ready()
        if any(entry.type != EntryType.NORMAL for entry in ready.committed):
            # A member added by the change would ignore an older snapshot, which does not list it.
            member.storage.create_snapshot(ready.committed[-1].index, member.configuration)
        return ready.messages

    def _deliver(self, message: Message) -> None:
        reachable = message.to in self.members and (message.sender, message.to) not in self._partitioned
        if reachable:
            self.delivered.append(message)
            with contextlib.suppress(ProposalDroppedError, PeerNotFoundError, ConfChangeError):
                self.members[message.to].node.step(message)
        if message.type is MessageType.SNAP:
            self.members[message.sender].node.report_snapshot(message.to, delivered=reachable)

    # Actions.

    def elect(self, id: int) -> Member:
        """Make a member campaign, and check that it wins."""
        self[id].node.campaign()
        self.run_until_idle()
        assert self[id].node.role is Role.LEADER, f"member {id} was not elected"
        return self[id]

    def propose(self, id: int, *datas: bytes) -> None:
        """Propose entries on a member, and run the cluster until it is idle."""
        self[id].node.propose(datas)
        self.run_until_idle()

    def tick(self, id: int, times: int = 1) -> None:
        """Tick one member, running the cluster until it is idle after each tick."""
        for _ in range(times):
            self[id].node.tick()
            self.run_until_idle()

    # Observations.

    def leaders(self) -> list[int]:
        """Return the IDs of the members that consider themselves leader."""
        return [id for id, member in self.members.items() if member.node.role is Role.LEADER]

    def log(self, id: int) -> list[int]:
        """The terms of a member's saved entries from index 2 on."""
        storage = self[id].storage
        return [storage.term(index) for index in range(2, storage.last_index() + 1)]

    def committed(self, id: int) -> int:
        """A member's commit index."""
        return self[id].node.status().hard_state.commit
