"""
The state of one raft member, and its changes of role.

The message handlers are functions of this state, in the modules beside it; ``roles.py`` lists them.
"""

from twistedetcd.raft.confchange import restore
from twistedetcd.raft.config import Config
from twistedetcd.raft.describe import describe
from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.log import RaftLog
from twistedetcd.raft.progress import Inflights, Progress
from twistedetcd.raft.readonly import ReadIndexQueue
from twistedetcd.raft.tracker import ProgressTracker
from twistedetcd.raft.types import (
    NO_LIMIT,
    NO_MEMBER,
    HardState,
    Message,
    MessageType,
    ReadState,
    Role,
    SoftState,
)

_VOTE_MESSAGE_TYPES = frozenset(
    {MessageType.VOTE, MessageType.VOTE_RESP, MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP}
)
_MESSAGE_TYPES_WITHOUT_TERM = frozenset({MessageType.PROP, MessageType.READ_INDEX})
# Their receiver counts them towards a quorum.  If a crash lost the entry or vote behind one, a committed
# write could disappear, or a term have two leaders.
_TYPES_SENT_AFTER_PERSIST = frozenset(
    {MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP}
)


class Raft:
    """
    A member's Raft state.  A leader's ``lead`` is itself, a candidate has none, and the term never falls.
    """

    def __init__(self, config: Config) -> None:
        """Start as a follower, with the state loaded from storage."""
        self.config, self.trace, self.id = config, config.trace, config.id
        self.role = Role.FOLLOWER
        self.term = 0
        self.vote = self.lead = self.lead_transferee = NO_MEMBER
        """``lead_transferee`` is the target of a leadership transfer, during which proposals are dropped."""
        self.log = RaftLog(
            config.storage,
            config.trace,
            config.max_committed_bytes_per_ready or config.max_bytes_per_message or NO_LIMIT,
        )
        self.tracker = ProgressTracker()
        self.is_learner = False
        self.pending_conf_index = 0
        """An upper bound on the last membership change's index; no other is accepted until it is applied."""
        self.uncommitted_bytes = 0
        self.catch_up_index = 0
        """The last commit index that a leader has sent and that was beyond the end of the log."""
        self.must_acknowledge_append = True
        """Whether a heartbeat or a change of role came after the last append that was accepted."""
        self.read_index_queue = ReadIndexQueue()
        self.deferred_reads: list[Message] = []
        """Reads that came before the leader had committed anything in its term."""
        self.read_states: list[ReadState] = []
        self.messages: list[Message] = []
        """Outgoing messages.  A leader may send them at once; a follower after persisting the Ready."""
        self.messages_after_append: list[Message] = []
        """Messages to deliver after the Ready is persisted, including this member's own vote and ack."""
        self.election_elapsed = self.heartbeat_elapsed = 0
        self.randomized_election_ticks = 0
        self.leaderless_ticks = 0
        """Ticks since a leader's message or this member's last timeout; kept only with a campaign delay."""
        self.empty_inflight_window = Inflights(config.max_inflight_messages, config.max_inflight_bytes)
        self._load_initial_state()

    def _load_initial_state(self) -> None:
        hard_state, conf_state = self.config.storage.initial_state()
        try:
            configuration, members = restore(conf_state, self.log.last_index(), self.empty_inflight_window)
        except ConfChangeError as error:
            raise InvariantError(f"invalid stored configuration: {error}") from error
        self.tracker.configuration, self.tracker.members = configuration, members
        own_progress = self.tracker.members.get(self.id)
        self.is_learner = own_progress is not None and own_progress.is_learner
        if self.trace:
            text = "{id:x} switched to configuration {configuration}"
            self.trace("INFO", text, id=self.id, configuration=describe(self.tracker.configuration))
        if hard_state != HardState():
            if not self.log.committed <= hard_state.commit <= self.log.last_index():
                raise InvariantError(
                    f"stored commit index {hard_state.commit} is not within "
                    f"[{self.log.committed}, {self.log.last_index()}]"
                )
            self.log.committed = hard_state.commit
            self.term, self.vote = hard_state.term, hard_state.vote
        if self.config.applied:
            self.log.applied_to(self.config.applied)
        self.become_follower(self.term, NO_MEMBER)
        if self.trace:
            self.trace(
                "INFO",
                "newRaft {id:x} [peers: [{peers}], term: {term}, commit: {commit}, applied: {applied}, "
                "lastindex: {last}, lastterm: {last_term}]",
                id=self.id,
                peers=",".join(f"{voter:x}" for voter in self.tracker.voters()),
                term=self.term,
                commit=self.log.committed,
                applied=self.log.applied,
                last=self.log.last_index(),
                last_term=self.log.last_term(),
            )

    def hard_state(self) -> HardState:
        """Return the state that must be persisted: term, vote and commit index."""
        return HardState(self.term, self.vote, self.log.committed)

    def soft_state(self) -> SoftState:
        """Return the volatile state: the known leader and this member's role."""
        return SoftState(self.lead, self.role)

    def can_campaign(self) -> bool:
        """Return whether this member may campaign: it is a voter and has no pending snapshot."""
        own_progress = self.tracker.members.get(self.id)
        # Until a snapshot is saved and applied, the log and configuration that it brings are only in memory.
        return own_progress is not None and not own_progress.is_learner and self.log.unstable.snapshot is None

    def has_committed_in_term(self) -> bool:
        """Return whether an entry of this term is committed; until then the commit index may be stale."""
        return self.log.term_or_zero(self.log.committed) == self.term

    def send(self, message: Message) -> None:
        """Queue an outgoing message for the next Ready, filling in its sender and, if required, its term."""
        if message.type in _VOTE_MESSAGE_TYPES:
            if not message.term:
                raise InvariantError(f"{message.type.name} needs the term of its campaign")
        elif message.term:
            raise InvariantError(f"{message.type.name} must not have its term set before it is sent")
        term = message.term or (0 if message.type in _MESSAGE_TYPES_WITHOUT_TERM else self.term)
        # `_replace` would take three times as long.
        message = Message(message.type, message.to, message.sender or self.id, term, *message[4:])
        if message.type in _TYPES_SENT_AFTER_PERSIST:
            self.messages_after_append.append(message)
        elif message.to == self.id:
            raise InvariantError(f"{message.type.name} must not be addressed to its sender")
        else:
            self.messages.append(message)

    def queue_append_response(self, to: int, index: int) -> None:
        """Queue a MsgAppResp that acknowledges the log up to ``index``, to be sent once it is persisted."""
        self.messages_after_append.append(Message(MessageType.APP_RESP, to, self.id, self.term, 0, index))

    def become_follower(self, term: int, lead: int) -> None:
        """Become a follower of ``lead`` in ``term``; ``lead`` is `NO_MEMBER` if the leader is unknown."""
        self.reset(term)
        self.lead, self.role = lead, Role.FOLLOWER
        self.trace_role_change("follower")

    def become_candidate(self) -> None:
        """Become a candidate: increment the term and vote for this member."""
        if self.role is Role.LEADER:
            raise InvariantError("a leader cannot become a candidate")
        self.reset(self.term + 1)
        self.vote, self.role = self.id, Role.CANDIDATE
        self.trace_role_change("candidate")

    def become_pre_candidate(self) -> None:
        """Become a pre-candidate, without changing the term, vote or timers."""
        if self.role is Role.LEADER:
            raise InvariantError("a leader cannot become a pre-candidate")
        self.tracker.votes.clear()
        self.lead, self.role = NO_MEMBER, Role.PRE_CANDIDATE
        self.trace_role_change("pre-candidate")

    def become_leader(self) -> None:
        """Become leader.  The caller appends the no-op entry that commits entries from earlier terms."""
        if self.role is Role.FOLLOWER:
            raise InvariantError("a follower cannot become leader")
        self.reset(self.term)
        self.lead, self.role = self.id, Role.LEADER
        own_progress = self.tracker.members[self.id]
        own_progress.become_replicate()
        own_progress.recent_active = True
        # There may be a membership change in the part of the log that is not applied yet.
        self.pending_conf_index = self.log.last_index()

    def reset(self, term: int) -> None:
        """Reset timers, progress and pending reads for a new role; a new term also clears the vote."""
        # A change of role within a term keeps the vote, or this member could vote twice in that term.
        if self.term != term:
            self.term, self.vote = term, NO_MEMBER
        self.lead = self.lead_transferee = NO_MEMBER
        self.election_elapsed = self.heartbeat_elapsed = 0
        ticks = self.config.election_ticks
        self.randomized_election_ticks = ticks + self.config.randrange(ticks)
        self.tracker.votes.clear()
        last = self.log.last_index()
        for member, progress in self.tracker.members.items():
            match = last if member == self.id else 0
            window = self.empty_inflight_window.empty_copy()
            self.tracker.members[member] = Progress(match, last + 1, window, is_learner=progress.is_learner)
        self.pending_conf_index = self.uncommitted_bytes = 0
        self.must_acknowledge_append = True
        # Pending reads are dropped, and their callers retry: the confirmations so far were for the old role.
        self.read_index_queue = ReadIndexQueue()
        self.deferred_reads = []

    def trace_role_change(self, role: str) -> None:
        if self.trace:
            text = "{id:x} became {role} at term {term}"
            self.trace("INFO", text, id=self.id, role=role, term=self.term)
