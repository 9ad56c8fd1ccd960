"""
Raft's interface to its driver: calls in, one `Ready` at a time out.

The driver's duties, in this order: save the Ready's snapshot, entries and hard state (durably, if
``must_sync``); send its messages (a leader may send before saving); apply its committed entries, in order,
and call `RawNode.apply_conf_change` for each membership change among them; then `RawNode.advance`.

The driver also applies the entries of all earlier Readys before it steps a MsgSnap; otherwise an older
membership change would be applied to the snapshot's configuration. It never compacts the log beyond the
applied index that it has reported to Raft.

The driver must also report the result of every snapshot that it sends. Messages attest to the persisted
state, so only a leader may send them before it has persisted. A member's own vote and a leader's own entries
count only once persisted: they are self-addressed messages held until `RawNode.advance`.

With ``Config.async_storage_writes``, Readys may overlap and there is no ``advance``. An acknowledgement is
valid only in its own term, because an entry can be replaced and even restored while the write is in flight
(``tests/vectors/async_aba.txt``).
"""

from collections.abc import Sequence

from twistedetcd.raft.acknowledged import on_entries_applied
from twistedetcd.raft.admission import validate_peer_message
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.config import Config
from twistedetcd.raft.errors import InvariantError
from twistedetcd.raft.leader import propose_normal_entries
from twistedetcd.raft.membership import apply_conf_change
from twistedetcd.raft.reads import is_confirmed_by_rpc
from twistedetcd.raft.replication import send_append
from twistedetcd.raft.roles import step, tick
from twistedetcd.raft.single_member import append_and_commit, mark_persisted_and_applied
from twistedetcd.raft.state import Raft
from twistedetcd.raft.status import Status, status_of
from twistedetcd.raft.storagewrites import (
    build_storage_append_message,
    build_storage_apply_message,
    storage_append_response,
)
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfChange,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
    Ready,
    Role,
    Snapshot,
)

_HEARTBEAT_MESSAGE_TYPES = (MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP)
_READ_INDEX_MESSAGE_TYPES = (MessageType.READ_INDEX, MessageType.READ_INDEX_RESP)


class RawNode:
    """
    One raft member.  Not re-entrant: no call into it from its trace hook or from its storage.
    """

    def __init__(self, config: Config) -> None:
        """
        Start as a follower, with the state loaded from storage.

        Raises:
            InvariantError: The storage contradicts itself.
        """
        self._raft = Raft(config)
        self._has_async_storage_writes = config.async_storage_writes
        self._last_reported_soft_state = self._raft.soft_state()
        self._last_reported_hard_state = self._raft.hard_state()
        self._is_awaiting_advance = False
        """Whether a Ready has been returned and `advance` has not been called yet."""
        self._messages_to_step_on_advance: list[Message] = []
        """The outstanding Ready's self-addressed messages, which `advance` steps."""
        self._storage_append_response: Message | None = None
        """The acknowledgement that the outstanding Ready is persisted, which `advance` steps."""
        self._committed_entries_in_ready: Sequence[Entry] = ()
        """The outstanding Ready's committed entries."""
        self._fast_path_ready: Ready | None = None
        """The Ready built by the single-member fast path, kept until `advance`."""

    @property
    def config(self) -> Config:
        """The configuration this member was started with."""
        return self._raft.config

    @property
    def id(self) -> int:
        return self._raft.id

    @property
    def role(self) -> Role:
        return self._raft.role

    @property
    def lead(self) -> int:
        """The id of the leader as far as this member knows; 0 is none."""
        return self._raft.lead

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def ticks_since_leader_contact(self) -> int:
        """Ticks since this follower last heard from its leader or granted a vote."""
        return self._raft.election_elapsed

    @property
    def is_sole_voter(self) -> bool:
        """Whether this member is the only voter."""
        tracker = self._raft.tracker
        return tracker.is_single_voter() and self._raft.id in tracker.configuration.voters

    @property
    def committed(self) -> int:
        """The commit index."""
        return self._raft.log.committed

    @property
    def catch_up_index(self) -> int:
        """The leader's commit index when this member last lacked committed entries; 0 if it never has."""
        return self._raft.catch_up_index

    @property
    def has_unsaved_entries(self) -> bool:
        """Whether the next Ready has entries to save."""
        unstable = self._raft.log.unstable
        return unstable.offset_in_progress < unstable.offset + len(unstable.entries)

    @property
    def unsaved_snapshot_index(self) -> int:
        """The index of the leader's snapshot that raft has accepted but not seen saved; otherwise 0."""
        snapshot = self._raft.log.unstable.snapshot
        return 0 if snapshot is None else snapshot.index

    def entries_after(self, index: int) -> Sequence[Entry]:
        """Return the entries after ``index``, saved or not; raise `LogCompactedError` if any is gone."""
        return self._raft.log.entries(index + 1)

    # Inputs.

    def bootstrap(self, peers: Sequence[tuple[int, bytes]]) -> None:
        """
        Bootstrap a cluster.  Each initial member calls this once, with the same peers and empty storage.

        The first Ready carries one ADD_NODE change per peer, committed.

        Args:
            peers: Member id and the context of its change.

        Raises:
            ValueError: No peers, or the storage is not empty.
        """
        raft = self._raft
        if not peers:
            raise ValueError("must provide at least one peer to bootstrap")
        if raft.config.storage.last_index():
            raise ValueError("cannot bootstrap a nonempty storage")
        self._last_reported_hard_state = HardState()
        raft.become_follower(1, NO_MEMBER)
        changes = [ConfChange(0, ConfChangeType.ADD_NODE, peer, context) for peer, context in peers]
        entries = []
        for index, change in enumerate(changes, 1):
            kind, data = encode_conf_change(change)
            entries.append(Entry(1, index, data, kind))
        raft.log.commit_to(raft.log.append(entries))
        # Apply now so that this member can campaign; applying the committed entries again is a no-op.
        for change in changes:
            apply_conf_change(raft, change.as_v2())

    def tick(self) -> None:
        """Advance the timers by one tick of the driver's clock."""
        tick(self._raft)

    def campaign(self) -> None:
        """Start an election now."""
        step(self._raft, Message(MessageType.HUP))

    def propose(self, datas: Sequence[bytes]) -> None:
        """
        Propose many entries at once, to be committed in this order if at all.

        On the leader, the same payload objects are returned in `Ready.committed`.

        Args:
            datas: The payloads; at least one.

        Raises:
            ProposalDroppedError: There is no leader, a transfer is in progress, or too much is uncommitted.
        """
        raft = self._raft
        if raft.role is Role.LEADER:
            if datas:
                propose_normal_entries(raft, datas)
            return
        entries = tuple([Entry(0, 0, data) for data in datas])
        if entries:
            step(raft, Message(MessageType.PROP, sender=raft.id, entries=entries))

    def propose_single_member(self, datas: Sequence[bytes]) -> bool:
        """
        Propose entries on the single-member fast path, where one Ready both persists and applies them.

        Returns:
            Whether the entries were accepted; if not, call `propose` instead.
        """
        raft = self._raft
        if (
            self._has_async_storage_writes
            or self._is_awaiting_advance
            or not datas
            or raft.messages
            or raft.messages_after_append
            or raft.read_states
            or (raft.lead, raft.role) != self._last_reported_soft_state
        ):
            return False
        self._fast_path_ready = append_and_commit(raft, datas, self._last_reported_hard_state)
        if self._fast_path_ready is None:
            return False
        self._last_reported_hard_state = self._fast_path_ready.hard_state or self._last_reported_hard_state
        return True

    def propose_conf_change(self, change: ConfChange | ConfChangeV2) -> None:
        """
        Propose a change of membership.

        If an earlier change may still be unapplied, this proposal silently becomes an empty entry.

        Raises:
            ProposalDroppedError: There is no leader, a transfer is in progress, or too much is uncommitted.
            ConfChangeError: A type of change that does not exist.
        """
        kind, data = encode_conf_change(change)
        step(self._raft, Message(MessageType.PROP, entries=(Entry(0, 0, data, kind),)))

    def apply_conf_change(self, change: ConfChange | ConfChangeV2) -> ConfState:
        """
        Activate a committed configuration change; call this when applying its entry.

        Args:
            change: The decoded entry (`changebytes.decode_conf_change`).  To reject it, which all members
                must do identically, pass a `ConfChange` with node ID 0.

        Returns:
            The configuration from now on.
        """
        return apply_conf_change(self._raft, change.as_v2())

    def read_index(self, context: bytes) -> None:
        """
        Request a read index.  A `ReadState` appears in a later Ready, unless the request is dropped.

        Args:
            context: Returned in the `ReadState`.  A follower must never reuse one for a later read, even
                after a restart: a late response to the earlier read would give the later one a stale index.
        """
        step(self._raft, Message(MessageType.READ_INDEX, entries=(Entry(0, 0, context),)))

    def immediate_read_index(self) -> int | None:
        """
        Return the index for a linearizable read if no quorum confirmation is needed, otherwise ``None``.

        That requires this member to be the leader and only voter, with a committed entry in its term.
        """
        raft = self._raft
        if raft.role is Role.LEADER and self.is_sole_voter and raft.has_committed_in_term():
            return raft.log.committed
        return None

    def is_leadership_confirmed_by(self, sender: int) -> bool:
        """
        Return whether a peer's request proves, without heartbeats, that this member led when it was sent.

        Args:
            sender: A peer that sends such requests only to the leader of its own term.
        """
        return is_confirmed_by_rpc(self._raft, sender)

    def transfer_leader(self, to: int) -> None:
        """Ask the leader to transfer leadership to the member ``to``."""
        step(self._raft, Message(MessageType.TRANSFER_LEADER, sender=to))

    def forget_leader(self) -> None:
        """Forget the current leader without starting an election."""
        step(self._raft, Message(MessageType.FORGET_LEADER))

    def report_unreachable(self, member: int) -> None:
        """Report that messages to ``member`` were lost."""
        step(self._raft, Message(MessageType.UNREACHABLE, sender=member))

    def resume_replication(self) -> None:
        """Send each member the entries that it lacks, after the storage has loaded some."""
        raft = self._raft
        for member, progress in raft.tracker.members.items() if raft.role is Role.LEADER else ():
            while member != raft.id and send_append(raft, member, progress, send_if_empty=False):
                pass

    def report_snapshot(self, member: int, *, delivered: bool) -> None:
        """Report whether a snapshot reached ``member``; call this once for every MsgSnap."""
        step(self._raft, Message(MessageType.SNAP_STATUS, sender=member, reject=not delivered))

    def step(self, message: Message) -> None:
        """
        Handle a message from another member, or from the storage when writes are asynchronous.

        Raises:
            LocalMessageError: The message type is local-only.
            PeerNotFoundError: A response of a member outside the configuration.
            MalformedMessageError: No correct member would send this message.
            ProposalDroppedError: A forwarded proposal cannot be accepted.
            ConfChangeError: A forwarded membership change is malformed, or a snapshot's configuration is
                invalid.  As with the other errors, nothing is changed.
        """
        validate_peer_message(self._raft, message)
        step(self._raft, message)

    # Output.

    def has_ready(self) -> bool:
        """Return whether a Ready is available, even one with only a self-addressed vote or response."""
        raft, log = self._raft, self._raft.log
        unstable = log.unstable
        return bool(
            self._fast_path_ready is not None
            or raft.messages
            or raft.messages_after_append
            or unstable.offset_in_progress < unstable.offset + len(unstable.entries)
            or log.has_next_committed_entries(not self._has_async_storage_writes)
            or raft.read_states
            or (raft.term, raft.vote, log.committed) != self._last_reported_hard_state
            or (raft.lead, raft.role) != self._last_reported_soft_state
            or (unstable.snapshot is not None and unstable.next_snapshot() is not None)
        )

    def ready(self) -> Ready:
        """
        Return the next batch of state to persist, messages to send and entries to apply.

        Raises:
            InvariantError: `advance` was not called for the previous Ready.
        """
        if self._is_awaiting_advance:
            raise InvariantError("a second Ready was requested before advance()")
        if self._fast_path_ready is not None:
            self._is_awaiting_advance = True
            return self._fast_path_ready
        raft, log = self._raft, self._raft.log
        unstable = log.unstable
        new_soft_state = (
            None if (raft.lead, raft.role) == self._last_reported_soft_state else raft.soft_state()
        )
        new_hard_state = (
            None
            if (raft.term, raft.vote, log.committed) == self._last_reported_hard_state
            else raft.hard_state()
        )
        entries = unstable.next_entries() if unstable.entries else []
        snapshot = unstable.next_snapshot() if unstable.snapshot is not None else None
        committed = (
            log.next_committed_entries(not self._has_async_storage_writes)
            if log.applying < log.committed
            else ()
        )
        if self._has_async_storage_writes:
            append = build_storage_append_message(raft, entries, new_hard_state, snapshot)
            raft.messages += [append] if append else []
            raft.messages += [build_storage_apply_message(raft, committed)] if committed else []
        else:
            self._queue_post_persist_responses(snapshot, committed)
        # The commit index alone needs no fsync: after a crash it is learned again from a quorum.
        reported = self._last_reported_hard_state
        must_sync = bool(entries) or (
            new_hard_state is not None
            and (new_hard_state.term != reported.term or new_hard_state.vote != reported.vote)
        )
        ready: Ready = tuple.__new__(  # naming and checking the parts would cost as much as finding them
            Ready,
            (
                new_soft_state,
                raft.read_states,
                snapshot,
                entries,
                new_hard_state,
                must_sync,
                raft.messages,
                committed,
            ),
        )
        if new_soft_state is not None:
            self._last_reported_soft_state = new_soft_state
        if new_hard_state is not None:
            self._last_reported_hard_state = new_hard_state
        raft.read_states, raft.messages, raft.messages_after_append = [], [], []
        if entries or snapshot is not None:
            unstable.mark_persist_in_progress()
        if committed:
            log.mark_entries_applying(committed, not self._has_async_storage_writes)
        return ready

    def _queue_post_persist_responses(self, snapshot: Snapshot | None, committed: Sequence[Entry]) -> None:
        """Queue the responses to send once a Ready is persisted; keep self-addressed ones for `advance`."""
        raft, unstable = self._raft, self._raft.log.unstable
        for message in raft.messages_after_append:
            (self._messages_to_step_on_advance if message.to == raft.id else raft.messages).append(message)
        self._storage_append_response = (
            storage_append_response(raft, snapshot) if unstable.entries or snapshot is not None else None
        )
        self._committed_entries_in_ready = committed
        self._is_awaiting_advance = True

    def take_heartbeats(self) -> list[Message]:
        """
        Remove and return heartbeats and their responses, to send while a Ready is still outstanding.

        Only messages of the last Ready's term are returned: once that term is persisted, they depend on no
        other pending work.
        """
        raft, term = self._raft, self._last_reported_hard_state.term
        taken = [
            message
            for message in raft.messages
            if message.type in _HEARTBEAT_MESSAGE_TYPES and message.term == term
        ]
        if taken:
            raft.messages = [message for message in raft.messages if message not in taken]
        return taken

    def take_read_index_output(self) -> tuple[list[ReadState], list[Message]]:
        """
        Remove and return confirmed reads and ReadIndex messages, while a Ready is still outstanding.

        The current term must be persisted.  A read index is already committed, so it needs no other write.
        """
        raft = self._raft
        states, raft.read_states = raft.read_states, []
        taken = [message for message in raft.messages if message.type in _READ_INDEX_MESSAGE_TYPES]
        if taken:
            raft.messages = [
                message for message in raft.messages if message.type not in _READ_INDEX_MESSAGE_TYPES
            ]
        return states, taken

    def discard_messages(self) -> None:
        """
        Drop the messages that wait for the next Ready, as the network might, because it is long overdue.

        Snapshot messages stay: their loss would have to be reported.
        """
        raft = self._raft
        raft.messages = [message for message in raft.messages if message.type is MessageType.SNAP]
        # This member's own vote and acknowledgements stay too: nothing would send them again.
        raft.messages_after_append = [
            message for message in raft.messages_after_append if message.to == raft.id
        ]

    def advance(self) -> None:
        """
        Report that the last Ready is persisted, and its committed entries applied or queued in order.

        Raises:
            InvariantError: Writes are asynchronous, or no Ready is outstanding.
        """
        if self._has_async_storage_writes or not self._is_awaiting_advance:
            raise InvariantError(
                "advance() was called without a pending Ready, or with asynchronous storage writes"
            )
        self._is_awaiting_advance = False
        if self._fast_path_ready is not None:
            taken, self._fast_path_ready = self._fast_path_ready, None
            mark_persisted_and_applied(self._raft, taken.entries[-1])
            return
        raft = self._raft
        acknowledgements, self._messages_to_step_on_advance = self._messages_to_step_on_advance, []
        for message in acknowledgements:
            step(raft, message)
        if self._storage_append_response is not None:
            step(raft, self._storage_append_response)
        if self._committed_entries_in_ready:
            on_entries_applied(raft, self._committed_entries_in_ready)

    # Status.

    def status(self) -> Status:
        return status_of(self._raft)
