"""Base class for a simulated member: its Raft node, disk and state machine."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

from twistedetcd.raft.config import Config
from twistedetcd.raft.errors import PeerNotFoundError, ProposalDroppedError
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    ReadState,
    Ready,
    Role,
    Snapshot,
)
from twistedetcd.testing.raftsim.application import StateMachine, valid_conf_change_or_noop
from twistedetcd.testing.raftsim.disk import Disk
from twistedetcd.testing.raftsim.member_checks import MemberInvariantChecker, internal_raft_state
from twistedetcd.testing.raftsim.message_checks import check_sent_message
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant
from twistedetcd.testing.raftsim.world import SharedState, format_message, format_ready


class Member(ABC):
    """
    A driver for one `RawNode`.  Subclasses define the order in which a Ready is processed.

    Attributes:
        id: The member ID.
        node: The Raft node; ``None`` while the member is down.
        state_machine: The state machine.
        is_disk_stalled: Whether the disk is stalled, which blocks all work that needs a write.
        is_withholding_storage_responses: Whether responses from the member's storage threads are withheld.
    """

    def __init__(self, id: int, shared_state: SharedState) -> None:
        self.id, self._shared_state = id, shared_state
        self.disk = shared_state.disks.setdefault(id, Disk(shared_state.random))
        self.node: RawNode | None = None
        self.state_machine = StateMachine(id, shared_state, self.disk)
        self.is_disk_stalled = self.is_withholding_storage_responses = False
        self._invariant_checker: MemberInvariantChecker | None = None

    # Lifecycle.

    def bootstrap(self, peers: Sequence[int]) -> None:
        """Bootstrap a new cluster: start on an empty disk and persist the initial entries."""
        self.start()
        self.call_raft_and_check(lambda node: node.bootstrap([(peer, b"") for peer in peers]))
        self.process_ready_until_idle()
        self.sync()

    def start(self) -> None:
        """Start the member from its durable state."""
        shared_state, disk = self._shared_state, self.disk
        self.is_disk_stalled = self.is_withholding_storage_responses = False
        view = disk.open_raft_storage(self.state_machine.start(), self._on_snapshot_requested)
        applied = self.state_machine.applied_index
        self.add_transcript_line(
            "starts with {}, applied {}, log to {}", disk.durable_hard_state, applied, view.last_index()
        )
        trace = shared_state.transcript.trace if shared_state.transcript is not None else None
        node = RawNode(
            Config(
                id=self.id,
                storage=view,
                randrange=shared_state.random.randrange,
                applied=applied,
                async_storage_writes=shared_state.profile.async_storage,
                trace=trace,
                **shared_state.profile.raft,
            )
        )
        self.node, self._invariant_checker = node, MemberInvariantChecker(shared_state, node)

    def crash(self) -> None:
        """Crash the member, possibly losing unsynced writes."""
        self.node = self._invariant_checker = None
        self.discard_pending_ready_steps()
        before = self.disk.durable_hard_state.term
        lost = self.disk.crash()
        self._check_durable_state(before)
        self._shared_state.coverage["crashes with loss"] += lost
        self.add_transcript_line("crashes{}", ", losing unsynced writes" if lost else "")

    @property
    def configuration(self) -> ConfState:
        """The member's active configuration; empty while it is down."""
        return internal_raft_state(self.node).tracker.configuration if self.node is not None else ConfState()

    @property
    def last_term_and_index(self) -> tuple[int, int]:
        """The term and index of the last log entry, as compared in elections; zeros while down."""
        if self.node is None:
            return (0, 0)
        log = internal_raft_state(self.node).log
        return log.last_term(), log.last_index()

    @property
    def is_leader(self) -> bool:
        """Whether the member considers itself the leader."""
        return self.node is not None and self.node.role is Role.LEADER

    def add_transcript_line(self, text: str, *fields: object) -> None:
        """Add a line about this member to the transcript, if one is being recorded."""
        if self._shared_state.transcript is not None:
            self._shared_state.transcript.add_transcript_line(f"{self.id} " + text.format(*fields))

    # Calls into raft.

    def call_raft_and_check(self, operation: Callable[[RawNode], object]) -> bool:
        """
        Call a function with the member's Raft node, then check the invariants.

        Returns:
            ``False`` if Raft dropped the proposal or did not know the peer, otherwise ``True``.
        """
        node, checker = self.node, self._invariant_checker
        assert node is not None and checker is not None
        try:
            operation(node)
        except (ProposalDroppedError, PeerNotFoundError) as error:
            self.add_transcript_line("refused: {}", error)
            accepted = False
        else:
            accepted = True
        checker.check_after_raft_call()
        return accepted

    def tick(self) -> None:
        """Advance the member's Raft clock by one tick."""
        self.call_raft_and_check(RawNode.tick)
        if self._invariant_checker is not None:
            self._invariant_checker.check_quorum_after_tick()

    def receive(self, message: Message) -> None:
        """Pass an incoming message or delivery report to the Raft node."""
        node, checker = self.node, self._invariant_checker
        assert node is not None and checker is not None
        if self._shared_state.transcript is not None:
            self.add_transcript_line("receives {}", format_message(message))
        checker.record_received_message(message)
        kind = message.type
        if kind is MessageType.SNAP_STATUS:
            self.call_raft_and_check(
                lambda node: node.report_snapshot(message.sender, delivered=not message.reject)
            )
        elif kind is MessageType.UNREACHABLE:
            self.call_raft_and_check(lambda node: node.report_unreachable(message.sender))
        elif kind is MessageType.PRE_VOTE:
            raft = internal_raft_state(node)
            before = (raft.term, raft.vote, raft.election_elapsed, raft.heartbeat_elapsed)
            self.call_raft_and_check(lambda node: node.step(message))
            after = (raft.term, raft.vote, raft.election_elapsed, raft.heartbeat_elapsed)
            text = "a pre-vote changed the term, vote or timers of member {} to {} from {}"
            require_invariant(before == after, Invariant.PRE_VOTE_HAS_NO_EFFECT, text, self.id, after, before)
        else:
            if kind is MessageType.SNAP:
                # A membership change that precedes the snapshot must not be applied after it.
                self.apply_committed_entries()
            term = node.term
            self.call_raft_and_check(lambda node: node.step(message))
            if kind is MessageType.TIMEOUT_NOW and node.term > term:
                self._shared_state.coverage["transfers"] += 1

    def send(self, message: Message) -> None:
        """Check an outgoing message against the durable state, then send it."""
        if self._shared_state.transcript is not None:
            self.add_transcript_line("sends {}", format_message(message))
        check_sent_message(message, self.id, self.disk, self._shared_state.history)
        self._shared_state.network.send(message)

    # Ready processing.

    @abstractmethod
    def has_runnable_step(self) -> bool:
        """Return whether the member has Ready processing that can proceed now."""

    @abstractmethod
    def process_ready_step(self) -> None:
        """Perform one step of Ready processing; the member may crash between any two steps."""

    @abstractmethod
    def discard_pending_ready_steps(self) -> None:
        """Discard all pending work after a crash."""

    @abstractmethod
    def apply_committed_entries(self) -> None:
        """Apply all committed entries received from Raft so far."""

    def process_ready_until_idle(self) -> None:
        """Process pending work until none can proceed."""
        while self.node is not None and self.has_runnable_step():
            self.process_ready_step()

    def sync(self) -> None:
        """Fsync the member's simulated disk, then check the invariants of its durable state."""
        before = self.disk.durable_hard_state.term
        self.disk.sync()
        self._check_durable_state(before)

    def _check_durable_state(self, term_before: int) -> None:
        term, vote, _ = self.disk.durable_hard_state
        text = "durable term of member {} fell to {} from {}"
        require_invariant(term >= term_before, Invariant.MONOTONIC_TERM, text, self.id, term, term_before)
        if vote != NO_MEMBER:
            self._shared_state.history.record_vote(self.id, term, vote)

    def take_ready(self) -> Ready:
        """Return the Raft node's next Ready, after checking it against the simulator's invariants."""
        assert self.node is not None and self._invariant_checker is not None
        ready = self.node.ready()
        if self._shared_state.transcript is not None:
            self.add_transcript_line("{}", format_ready(ready))
        self._invariant_checker.check_ready(ready)
        self._invariant_checker.check_after_raft_call()
        return ready

    def record_read_states(self, reads: Sequence[ReadState]) -> None:
        """Record confirmed ReadIndex requests and check that they are not stale."""
        for index, context in reads:
            self._shared_state.coverage["reads answered"] += 1
            self.add_transcript_line("reads {} at {}", context, index)
            if self._shared_state.profile.requires_linearizable_reads:
                self._shared_state.history.check_read_index(self.id, context, index)

    def apply(self, entry: Entry) -> None:
        """Apply a committed entry."""
        if not self.state_machine.begin_applying_entry(entry):
            return
        if entry.type != EntryType.NORMAL:
            self._apply_conf_change(entry)
        # Advance the applied index last, because a membership change can make Raft request a snapshot.
        self.state_machine.finish_applying_entry(entry.index)

    def _apply_conf_change(self, entry: Entry) -> None:
        node = self.node
        assert node is not None
        change = valid_conf_change_or_noop(
            internal_raft_state(node),
            entry,
            lambda error: self.add_transcript_line("refuses {}: {}", entry.index, error),
        )
        configurations: list[ConfState] = []
        self.call_raft_and_check(lambda node: configurations.append(node.apply_conf_change(change)))
        [configuration] = configurations
        self.add_transcript_line("has configuration {} at index {}", configuration, entry.index)
        self.state_machine.record_configuration(entry.index, configuration)

    def install_snapshot(self, snapshot: Snapshot) -> None:
        """Restore the state machine from a persisted snapshot."""
        self.add_transcript_line("installs the snapshot at {}", snapshot.index)
        self.state_machine.install_snapshot(snapshot)

    def _on_snapshot_requested(self) -> bool:
        """Handle Raft's snapshot request: randomly take a newer one, and return whether one is available."""
        roll = self._shared_state.random.random()
        if roll < 0.5:
            self.compact(self.state_machine.applied_index)
        return roll < 1 - self._shared_state.profile.snapshot_failure_probability

    def compact(self, retained: int) -> None:
        """Snapshot the state machine and compact the log, retaining ``retained`` applied entries."""
        assert self.node is not None
        self.sync()
        created = self.state_machine.compact(retained, internal_raft_state(self.node).log.applied)
        self.add_transcript_line("makes a snapshot at {}: {}", self.state_machine.applied_index, created)
