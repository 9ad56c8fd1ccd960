"""The values that raft takes and returns.  Field meanings and numbers are raftpb's; all are immutable."""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple, Protocol

NO_MEMBER = 0
"""The id of no member: no vote, no leader, no sender."""

APPEND_THREAD = 2**64 - 1
"""The reserved sender ID of acknowledgements that log entries are persisted."""

APPLY_THREAD = 2**64 - 2
"""The reserved sender ID of acknowledgements that entries are applied."""

NO_LIMIT = 2**64 - 1
"""A size limit that means unlimited."""


class EntryType(IntEnum):
    """The type of a log entry: a normal proposal or a configuration change."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class Entry(NamedTuple):
    """
    A Raft log entry.

    ``type`` is an `EntryType`; plain ints compare equal to it.  ``data`` is never copied: the object that was
    proposed on this member is the object that comes back committed (the waiter is found by it).
    """

    term: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is unused
    data: bytes = b""
    type: int = 0


class HardState(NamedTuple):
    """The state that must survive a crash.  ``vote`` 0 is no vote."""

    term: int = 0
    vote: int = 0
    commit: int = 0


class ConfState(NamedTuple):
    """A configuration: member ids, each tuple ascending; ``voters_outgoing`` is empty unless joint."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class Snapshot(NamedTuple):
    """A Raft snapshot: the applied state through ``index``, which replaces the log entries up to there."""

    index: int = 0  # type: ignore[assignment]  # hides tuple.index, which is unused
    term: int = 0
    conf_state: ConfState = ConfState()
    data: bytes = b""


class SnapshotRecord(NamedTuple):
    """A WAL snapshot record (walpb.Snapshot); ``conf_state`` is ``None`` only at index 0."""

    index: int  # type: ignore[assignment]  # hides tuple.index
    term: int
    conf_state: ConfState | None = None


class ConfChangeType(IntEnum):
    """The operation that a configuration change performs on one member."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


class ConfChangeTransition(IntEnum):
    """Selects whether a membership change uses joint consensus, and whether Raft leaves it automatically."""

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


class ConfChangeSingle(NamedTuple):
    """One member's part of a `ConfChangeV2`; ``node_id`` 0 changes nothing."""

    type: int
    node_id: int


class ConfChangeV2(NamedTuple):
    """A batch of membership changes; an empty batch with the AUTO transition leaves joint consensus."""

    transition: int = ConfChangeTransition.AUTO
    changes: tuple[ConfChangeSingle, ...] = ()
    context: bytes = b""

    def as_v2(self) -> ConfChangeV2:
        return self


class ConfChange(NamedTuple):
    """One change of membership, as etcd proposes it; ``node_id`` 0 changes nothing (a refused change)."""

    id: int = 0
    type: int = ConfChangeType.ADD_NODE
    node_id: int = 0
    context: bytes = b""

    def as_v2(self) -> ConfChangeV2:
        return ConfChangeV2(changes=(ConfChangeSingle(self.type, self.node_id),), context=self.context)


class Role(IntEnum):
    """The role of a member in its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


class MessageType(IntEnum):
    """The Raft message types, numbered as in raftpb."""

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23


URGENT_MESSAGE_TYPES = frozenset(
    {
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_RESP,
        MessageType.VOTE,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESP,
    }
)
"""The message types whose latency affects elections; transports send them ahead of all others."""


class Message(NamedTuple):
    """A message between members.  ``sender`` is raftpb's ``from``; 0 or empty is "not set"."""

    type: MessageType
    to: int = NO_MEMBER
    sender: int = NO_MEMBER
    term: int = 0
    log_term: int = 0
    index: int = 0  # type: ignore[assignment]  # hides tuple.index, which is unused
    entries: Sequence[Entry] = ()
    commit: int = 0
    snapshot: Snapshot | None = None
    reject: bool = False
    reject_hint: int = 0
    context: bytes = b""
    vote: int = NO_MEMBER
    responses: tuple[Message, ...] = ()


class SoftState(NamedTuple):
    """The state that need not survive a crash: the leader, and this member's role."""

    lead: int = NO_MEMBER
    role: Role = Role.FOLLOWER


class ReadState(NamedTuple):
    """A ReadIndex result: the read identified by ``context`` may be served once ``index`` is applied."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is unused
    context: bytes


class Ready(NamedTuple):
    """A batch of work for the driver: state to persist, messages to send and entries to apply, in order."""

    soft_state: SoftState | None
    """The current leader and this member's role; ``None`` if unchanged."""
    read_states: Sequence[ReadState]
    """The ReadIndex requests that have been confirmed."""
    snapshot: Snapshot | None
    """A snapshot to persist first, and to apply before ``committed``."""
    entries: Sequence[Entry]
    """Entries to persist after the snapshot; they replace any stored entries from their first index on."""
    hard_state: HardState | None
    """The hard state to persist with the entries; ``None`` if unchanged."""
    must_sync: bool
    """Whether the write must be fsynced before continuing; false if only the commit index changed."""
    messages: Sequence[Message]
    """Messages to send once the snapshot, entries and hard state are durable.  A leader may send earlier."""
    committed: Sequence[Entry]
    """Entries to apply after persisting; those persisted by an earlier Ready may be applied sooner."""


class Trace(Protocol):
    """A hook for raft's events: a level (DEBUG to ERROR), a format text, and the fields it names."""

    def __call__(self, level: str, text: str, /, **fields: object) -> None:
        """Log one Raft event with the fields' current values.  The hook must not call back into Raft."""
