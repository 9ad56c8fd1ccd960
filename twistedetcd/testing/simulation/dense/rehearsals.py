"""
Rehearses a member's restart, by opening a copy of its disk as a power loss would leave it.

A fault restarts a member only a few times in a seed. By then the next commit or defragmentation has usually
repaired what a bug left on the disk. So a copy is opened after each start, each commit, and each renaming or
removal of a file. The member itself keeps running, and the seed does exactly what it would do without the
copies.

A violation of one of these rules begins with ``after a power loss now, it would``:

- The data directory opens, and Raft accepts its log.
- The store has every commit that has ended. The facts in `summarize_state` are those that belong to its
  index.
- The WAL has the term, the vote and the entries that the member has promised to its peers.

At each commit, the seed also compares the state in the member's memory with the state that belongs to its
index. That finds what the installation of a snapshot has left behind. Such a violation begins with
``has in memory``.
"""

from collections import Counter
from collections.abc import Callable, Iterator

from twisted.internet.defer import execute
from twisted.python.failure import Failure

from twistedetcd.apply.state import ReplicatedState
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.interfaces import IBackend, LogOptions
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.simulation.host import RETAINED_ENTRY_BYTES
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.replacement import JournalReplacementStore
from twistedetcd.testing.simulation.store_monitor import intercept

SURVIVAL_PROBABILITIES = (0.0, 0.5, 1.0)
"""The choices for the share of the unsynced changes that a copy keeps."""
NAME_CHANGING_OPERATIONS = ("rename", "remove")
"""A switch of stores, a raft snapshot, a new WAL segment and a purge each take effect with one of these."""
WAL_SEGMENT_BYTES = 512
"""A start pads the last segment to this size. Nothing is appended to a copy."""

StateSummary = dict[str, object]


def summarize_state(state: ReplicatedState) -> StateSummary:
    """Return the facts that the entries up to an index determine, as far as they are cheap to read."""
    auth = state.auth
    cluster = state.cluster
    return {
        "revision": state.store.revision,
        "compact revision": state.store.compact_revision,
        "number of keys": state.store.count(b"", b""),
        "leases": {lease.id: (lease.ttl, lease.remaining_ttl) for lease in state.lessor._leases.values()},
        "leases of keys": dict(state.lessor.lease_of),
        "alarms": sorted((alarm.memberID, alarm.alarm) for alarm in state.alarms.active()),
        "members": list(cluster.members),
        "removed members": cluster.removed,
        "versions": (cluster.version, cluster.downgrade),
        "applier plugins": cluster.agreed_appliers,
        "authentication": (auth.enabled, auth.revision),
        # Serialized, so that a later change of a record cannot alter the summary.
        "users": [auth.user(name).SerializeToString() for name in auth.users()],
        "roles": [auth.role(name).SerializeToString() for name in auth.roles()],
    }


class RestartRehearser:
    """
    Observes one member process that is about to start, without changing what the simulation does.

    It opens a copy after the start, after each commit, and after a file is renamed or removed.

    - The copy opens, and raft accepts its log.
    - Its store has every commit that has ended, and the state that belongs to its index.
    - Its WAL has the term, the vote and the entries that the member has promised to its peers.

    At each commit, the state in the member's memory must also be the state that belongs to its index.

    Args:
        process: The process.
        states_by_index: Shared by all processes, because a member may install another's store.
        counts: Receives the number of rehearsals.
    """

    def __init__(
        self, process: MemberProcess, states_by_index: dict[int, StateSummary], counts: Counter[str]
    ) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._process = process
        self._machine = machine = process.machine
        self._disk = process.assembly.disk
        self._member = member = process.assembly.member
        self._states_by_index = states_by_index
        self._counts = counts
        self._random = machine.world.random(f"rehearsals of run {process.number} of {machine.name}")
        self._sealed_index = self._disk.consistent_index.index
        self._durable_index = self._sealed_index
        self._last_responses: dict[MessageType, Message] = {}
        """The last vote that the member has granted, and its last acknowledgement of entries."""
        self._is_scheduled = False
        intercept(member.write_buffer, "seal", self._seal)
        member.committer.on_committed.append(self._on_committed)
        process.peer_transport.on_sent.append(self._on_sent)
        machine.files.before_operation_hooks.append(self._on_file_operation)
        self._schedule()

    def _seal(self, seal: Callable[[], object]) -> object:
        self._sealed_index = self._member.applied_index
        summary = summarize_state(self._disk.state)
        self._states_by_index.setdefault(self._sealed_index, summary)
        # A copy cannot show what the installation of a snapshot has left behind in memory.
        if self._sealed_index and not self._machine.has_injected_damage:
            for difference in self._describe_differences(summary, self._sealed_index):
                self._machine.world.problem(self._machine.name, f"has in memory {difference}")
        return seal()

    def _on_committed(self) -> None:
        if self._disk.backend.durable:
            self._durable_index = self._sealed_index
            self._schedule()

    def _on_sent(self, message: Message) -> None:
        if message.type in (MessageType.VOTE_RESP, MessageType.APP_RESP) and not message.reject:
            self._last_responses[message.type] = message

    def _on_file_operation(self, operation: str, path: str) -> None:
        if operation in NAME_CHANGING_OPERATIONS:
            self._schedule()

    def _schedule(self) -> None:
        if not (self._is_scheduled or self._process.has_exited):
            self._is_scheduled = True
            self._machine.world.clock.callLater(0, self._rehearse)

    def _rehearse(self) -> None:
        self._is_scheduled = False
        if self._process.has_exited or self._machine.has_injected_damage:
            return
        self._counts["rehearsals"] += 1
        try:
            disk = self._open_copy()
            _, log = disk.raft(self._random.randrange)
        except MemberRemovedError:
            return
        except MemberError as error:
            self._report(f"fail: {error}")
        except Exception:
            self._report(f"raise: {Failure().getTraceback()}")
        else:
            self._check_store(disk)
            self._check_log(log)

    def _open_copy(self) -> MemberDisk:
        machine = self._machine
        files = machine.files.crashed(self._random.choice(SURVIVAL_PROBABILITIES), self._random)
        files.capacity_bytes = None
        wal_options = LogOptions(
            run_in_worker=execute, segment_bytes=WAL_SEGMENT_BYTES, applied_bytes=RETAINED_ENTRY_BYTES
        )

        def open_backend(directory: str) -> IBackend:
            return MemoryBackend() if machine.has_volatile_backend else JournalBackend(files, directory)

        return MemberDisk(
            machine.config,
            files,
            open_backend,
            lambda directory: wal_options,
            cleanup_callbacks=[],  # The copy is only memory.
            find_received_store=JournalReplacementStore.find_snapshot,
        )

    def _check_store(self, disk: MemberDisk) -> None:
        index = disk.consistent_index.index
        if index < self._durable_index:
            self._report(f"find its store at index {index}, after a commit at {self._durable_index}")
        if not index:
            return
        if index not in self._states_by_index:
            self._report(f"find its store at index {index}, at which no member has committed")
            return
        for difference in self._describe_differences(summarize_state(disk.state), index):
            self._report(f"find {difference}")

    def _describe_differences(self, summary: StateSummary, index: int) -> Iterator[str]:
        expected = self._states_by_index[index]
        for name, found in summary.items():
            if found != expected[name]:
                yield f"the {name} {found} at index {index}, instead of {expected[name]}"

    def _check_log(self, log: MemoryStorage) -> None:
        state, _ = log.initial_state()
        last_index = log.last_index()
        for response in self._last_responses.values():
            if state.term < response.term:
                self._report(f"be in term {state.term}, after a response in term {response.term}")
        vote = self._last_responses.get(MessageType.VOTE_RESP)
        if vote is not None and vote.term == state.term and vote.to != state.vote:
            self._report(f"forget its vote in term {vote.term}")
        acknowledgement = self._last_responses.get(MessageType.APP_RESP)
        # The leader of a later term may have replaced those entries with fewer.
        term = max(state.term, log.term(last_index))
        if (
            acknowledgement is not None
            and acknowledgement.term == term
            and acknowledgement.index > last_index
        ):
            self._report(f"end its log at {last_index}, after it has acknowledged {acknowledgement.index}")

    def _report(self, text: str) -> None:
        self._machine.world.problem(self._machine.name, f"after a power loss now, it would {text}")
