"""
Drives raft: ticks, messages, proposals and reads in, each Ready carried out in the order that keeps it safe.

Save, then send, then apply, then advance.  Only a leader sends its appends first, so that its followers save
at the same time (raft dissertation, 10.2.1).  If one entry is committed, a leader applies it before it tells
its followers, since a client waits; if many are, it tells them first, so that they apply at the same time.
Entries saved earlier are applied while a thread saves later ones.  One Ready carries all that a turn brought.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from operator import attrgetter
from typing import Any, Protocol

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.errors import MemberError, StoppedError
from twistedetcd.interfaces import IWAL
from twistedetcd.raft.errors import InvariantError, LogLostError, ProposalDroppedError, RaftError
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import (
    NOBODY,
    Entry,
    Message,
    MessageType,
    ReadState,
    Ready,
    Role,
    Snapshot,
    SoftState,
)
from twistedetcd.server.consensus.commit_notices import CommitNotices, only_tells
from twistedetcd.server.consensus.intake import Intake
from twistedetcd.server.consensus.leadership import Leadership
from twistedetcd.server.consensus.log_trimmer import COMPACT_EVERY, LogTrimmer

_TYPE = attrgetter("type")


class Peers(Protocol):
    """What `RaftNode` needs of the connections to the other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send raft's messages, snapshots included."""

    @property
    def shipping(self) -> bool:
        """Whether a snapshot is being sent, or has just arrived: its receiver needs the entries after it."""

    def take_in(self, snapshot: Snapshot) -> Deferred[None]:
        """Keep a snapshot that was received; fires once it is durable."""

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """
        Replace the store by the snapshot's; no entry is applied before that is done.

        Then `RaftNode.applied_to` is called.  After a failure the member must stop.
        """


class RaftNode:
    """
    One raft member on a clock and a log.

    Args:
        clock: For ticks.
        raft: The state machine; its storage is ``storage``.
        storage: The part of the log that raft reads back, in memory.
        wal: The log on the disk.
        tick_seconds: The length of a tick.
        apply: Carries out committed entries, in order; returns the index of the last one carried out.  When
            entries that it put off are carried out, `applied_to` is called.
        failed: Called when the log or the applier failed; the member must stop.
        peers: The other members.
        intake: The writes and reads to pass to raft.
        applied: Index and term of the last entry that the backend has applied.
        catch_up_entries: Applied entries that stay in memory for slow followers.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        raft: RawNode,
        storage: MemoryStorage,
        wal: IWAL,
        tick_seconds: float,
        apply: Callable[[Sequence[Entry]], int],
        failed: Callable[[Failure], None],
        intake: Intake,
        catch_up_entries: int,
        peers: Peers,
        applied: tuple[int, int] = (0, 0),
    ) -> None:
        self._clock = clock
        self._raft = raft
        self._storage = storage
        self.wal = wal
        self._tick_seconds = tick_seconds
        self._apply = apply
        self._failed = failed
        self._peers = peers
        self._timer: IDelayedCall | None = None
        self._tick_at = 0.0
        self._busy = False
        self._saving: Deferred[None] | None = None
        self._saving_ticks = 0
        self._stopped = False
        self._awaited = 0
        """The index that must be applied before raft may advance; 0 when it may."""
        self._log_trimmer = LogTrimmer(storage, catch_up_entries)
        self._compact_at = 0
        self._compact_every = min(COMPACT_EVERY, max(1, catch_up_entries))
        # A snapshot to be recorded in the log, and what fires once it is.
        self._to_record: Snapshot | None = None
        self._recorded: Deferred[None] | None = None
        self._unsent: Sequence[Message] = ()
        """Messages to be sent once the Ready under way is durable, and its changes of membership in force."""
        self._commit_notices = CommitNotices(clock, self._send_told)
        self._handed_out = 0
        """The last index that was handed out to be applied."""
        self._held_snapshot: Message | None = None
        self._known_lead = NOBODY
        self.leadership = Leadership(raft.id)
        self._advanced: list[Callable[[], None]] = []
        self.applied_index, self.applied_term = applied
        """Index and term of the last applied entry."""
        self.intake = intake
        self.reads = intake.reads
        self.on_tick: list[Callable[[], None]] = []
        """Called after each tick."""
        self.on_lead: list[Callable[[int], None]] = []
        """Called with the new leader's id, as far as this member knows; 0 for no leader."""
        self.on_leader: list[Callable[[], None]] = []
        """Called when this member has become the leader."""
        self.on_follower: list[Callable[[], None]] = []
        """Called when this member's role has changed to another one than leader."""
        self.on_applied: list[Callable[[], None]] = []
        """Called when entries were applied, before raft is told: clients may get their answers first."""

    @property
    def raft(self) -> RawNode:
        """The state machine, to read its status and for changes of membership."""
        return self._raft

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self._raft.role == Role.LEADER

    def start(self) -> None:
        """Begin to tick."""
        self._wait_for_tick(self._tick_seconds)
        self._process()
        self._campaign()
        self._process()

    def _campaign(self) -> None:
        """Campaign at once, without an election timeout, if the log says that this member is alone."""
        raft = self._raft
        if raft.lead == NOBODY and raft.role is Role.FOLLOWER and not self._busy and raft.alone:
            raft.campaign()

    def stop(self) -> Deferred[None]:
        """
        Stop ticking.

        Returns:
            Fires once the log is at rest: a save under way completes, but nothing follows it.
        """
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._commit_notices.stop()
        self._to_record = None
        recorded, self._recorded = self._recorded, None
        if recorded is not None:
            recorded.errback(StoppedError())
        if self._saving is None:
            return succeed(None)
        at_rest: Deferred[None] = Deferred()
        self._saving.addCallback(lambda _: at_rest.callback(None))
        return at_rest

    def _wait_for_tick(self, seconds: float) -> None:
        self._tick_at = self._clock.seconds() + seconds
        self._timer = self._clock.callLater(seconds, self._tick)

    def _tick(self) -> None:
        # A late tick does not delay those after it.  After a long pause, missed ticks are not made up for.
        late = max(0.0, self._clock.seconds() - self._tick_at)
        if late > self._tick_seconds and self.is_leader and not self._raft.alone:
            self.leadership.late(self._tick_seconds, late - self._tick_seconds)
        self._wait_for_tick(self._tick_seconds - min(late, self._tick_seconds / 2))
        self._saving_ticks += self._saving is not None
        self._raft.tick()
        self.flush()
        for ticked in self.on_tick:
            ticked()

    def forget_leader(self) -> None:
        """Forget which member leads, to be free to vote for another one."""
        self._raft.forget_leader()
        self.flush()

    def campaign(self) -> None:
        """Campaign now."""
        self._raft.campaign()
        self.flush()

    def hasten_election(self) -> None:
        """Skip all but two ticks of the election timeout; its random part stays."""
        for _ in range(self._raft.config.election_ticks - 2):
            self._raft.tick()
        self.flush()

    def flush(self) -> None:
        """Hand raft all that the turn brought, and carry out the Readys that follow."""
        if self._busy or self._stopped:
            if not self._stopped and (self._awaited or self._saves):
                self._show_life()
            return
        if self._held_snapshot is not None and self.applied_index >= self._handed_out:
            held, self._held_snapshot = self._held_snapshot, None
            self.step(held)
        lead = self._raft.lead
        if lead == NOBODY:
            self._campaign()
            lead = self._raft.lead
        if lead != NOBODY:
            # Reads come first: they need not wait for what is proposed only now.
            if self.reads.arrived:
                index = self._raft.read_now()
                if index is None:
                    self.reads.ask(self._clock.seconds())
                else:
                    self._read_at(index)
            self.intake.flush()
        self._process()

    def _read_at(self, index: int) -> None:
        try:
            self.reads.answer(index, self.applied_index)
        except Exception:
            self._fail(Failure())  # as in `_process`

    @property
    def _saves(self) -> bool:
        """
        Whether heartbeats may be sent during the save under way: the term that they carry must be durable.

        A leader whose disk stalls for an election timeout falls silent, so that the others elect a new one.
        """
        raft = self._raft
        return (
            self._saving is not None
            and self._saving_ticks < raft.config.election_ticks
            and self._storage.initial_state()[0].term == raft.term
        )

    def _show_life(self) -> None:
        """Send heartbeats while waiting for the disk or a change of membership, to prevent an election."""
        heartbeats = self._raft.take_heartbeats()
        if heartbeats:
            self._peers.send(heartbeats)

    def when_advanced(self, go_on: Callable[[], None]) -> None:
        """Call ``go_on`` once raft has advanced past this Ready, and takes the next change of membership."""
        self._advanced.append(go_on)

    # Called for the other members.  After each of these comes `flush`, at the end of the turn.

    def step(self, message: Message) -> None:
        """Take in a message of another member; one that raft rejects is dropped."""
        if self._stopped:
            return
        if message.type is MessageType.SNAP and (self._busy or self.applied_index < self._handed_out):
            # Raft's log begins anew with it, so entries handed out or being saved must be applied before.
            self._held_snapshot = message  # of several, the last one is the newest
            return
        try:
            self._raft.step(message)
        except ProposalDroppedError:
            self.intake.adopt(message.entries)
        except RaftError as error:
            self._log.debug(
                "A {kind} from {sender} was not taken: {error}",
                kind=message.type.name,
                sender=f"{message.sender:x}",
                error=error,
            )
        except LogLostError as error:
            # This member may have lost a vote that it gave, or entries that it acknowledged.
            reason = f"{error}  If so, remove this member from the cluster and add it again."
            self._fail(Failure(MemberError(reason)))
        except InvariantError:
            self._fail(Failure())

    def report_unreachable(self, member: int) -> None:
        """Messages to a member were lost."""
        self._raft.report_unreachable(member)

    def report_snapshot(self, member: int, *, delivered: bool) -> None:
        """A snapshot arrived, or did not."""
        self._raft.report_snapshot(member, delivered=delivered)

    def transfer_leader(self, to: int) -> None:
        """Ask to hand over to a member."""
        self._raft.transfer_leader(to)

    def record_snapshot(self, snapshot: Snapshot) -> Deferred[None]:
        """
        Record a durable snapshot in the log, once a save under way is done; one at a time.

        Raises:
            StoppedError: This node was stopped, or the log failed; then ``failed`` was called.
        """
        assert self._recorded is None, "one at a time"
        if self._stopped:
            return fail(StoppedError())
        recorded: Deferred[None] = Deferred()
        self._to_record, self._recorded = snapshot, recorded
        self._process()
        return recorded

    def _process(self) -> None:
        # A callback that gets a result may propose at once, which must not lead back in here.
        if self._busy:
            return
        self._busy = True
        raft = self._raft
        try:
            while not self._stopped:
                if self._to_record is not None and not self._save_record(self._to_record):
                    return
                if not raft.has_ready():
                    break
                ready = raft.ready()
                if ready.soft_state is not None:
                    self._note_leader(ready.soft_state)
                if ready.read_states:
                    self._answer_reads(ready.read_states)  # they need nothing of what is saved now
                if ready.messages:
                    self._unsent = ready.messages
                    if raft.role is Role.LEADER and not _may_wait(ready):
                        self._send()
                if ready.snapshot is not None:
                    self._saving = self._run(self._take_in(ready, ready.snapshot))
                    return  # still busy
                if ready.entries or ready.must_sync:
                    saved = self.wal.save(ready.hard_state, ready.entries)
                    if not saved.called:
                        self._wait_for(saved, ready)
                        return  # still busy
                    if isinstance(saved.result, Failure):
                        saved.addErrback(self._fail)
                        return
                self._after_save(ready)
                if ready.hard_state is not None and not ready.must_sync:
                    # Only the commit index moved: nothing waits for that, and the log keeps it in memory.
                    kept = self.wal.save(ready.hard_state, ())
                    if not kept.called or isinstance(kept.result, Failure):
                        kept.addErrback(self._fail)
                if self._awaited:
                    return  # still busy
        except Exception:
            # An entry that cannot be applied here would make this member differ from the others: stop.
            self._fail(Failure())
            return
        self._busy = False

    def _note_leader(self, soft_state: SoftState) -> None:
        self.leadership.changed(soft_state, self._raft.term)
        if soft_state.lead not in (NOBODY, self._known_lead):
            if self._known_lead != NOBODY:
                self.reads.leader_changed()
            self._known_lead = soft_state.lead
        for told in self.on_lead:
            told(soft_state.lead)

    def _send(self) -> None:
        messages, self._unsent = self._unsent, ()
        self._peers.send(self._commit_notices.along_with(messages))

    def _tell(self) -> None:
        """Send a leader's messages: mere news of the commit index with the next append, all else now."""
        if not only_tells(self._unsent):
            self._send()
        elif not self._stopped:
            self._commit_notices.put_off(self._unsent)
            self._unsent = ()

    def _send_told(self, messages: Sequence[Message]) -> None:
        self._peers.send(messages)  # but not `_unsent`, which may not be durable

    def _run(self, coroutine: Coroutine[Any, Any, None]) -> Deferred[None]:
        return Deferred.fromCoroutine(coroutine).addErrback(self._given_up)

    def _given_up(self, failure: Failure) -> None:
        if not self._stopped:
            self._fail(failure)

    async def _take_in(self, ready: Ready, snapshot: Snapshot) -> None:
        """
        Replace this member's log and store by a received snapshot.

        1. The snapshot's file is made durable.
        2. The log gets the snapshot's record with the hard state, then the entries after it.
        3. The store is replaced.

        After a crash at any point, a restart finds either all of the old state, or the snapshot.
        """
        await self._peers.take_in(snapshot)
        await self.wal.save_snapshot(snapshot.index, snapshot.term, snapshot.conf_state, ready.hard_state)
        if ready.entries:
            await self.wal.save(None, ready.entries)
        if self._stopped:
            return
        self._storage.apply_snapshot(snapshot)
        self._log_trimmer.reset()
        self._handed_out = snapshot.index
        # Until the store is replaced, this member answers and votes, but applies nothing.
        self._peers.install(snapshot).addErrback(self._given_up)
        self.wal.release_to(snapshot.index)
        self._saving, self._saving_ticks = None, 0
        self._after_save(ready)
        self._go_on()

    def _wait_for(self, saved: Deferred[None], ready: Ready) -> None:
        """Go on once a save is done; committed entries that were saved before are applied meanwhile."""
        early = ready.committed if _was_saved(ready.committed, ready.entries) else ()
        rest = ready._replace(committed=()) if early else ready
        self._saving = saved.addCallback(self._saved, rest).addErrback(self._fail)
        if early:
            self._apply_committed(early)
            self.reads.applied_to(self.applied_index)

    def _saved(self, _: None, ready: Ready) -> None:
        """Go on after a save that was waited for, and take in what came meanwhile."""
        self._saving, self._saving_ticks = None, 0
        if not self._stopped:
            self._after_save(ready)
            self._go_on()

    def _go_on(self) -> None:
        """Go on after waiting, unless there is something else to wait for."""
        if not self._awaited:
            self._busy = False
            self._campaign()
            # Answer the requests that waited for this save before the next one begins.
            self._process()
            self.flush()

    def _save_record(self, snapshot: Snapshot) -> bool:
        """Save the record of a snapshot; false when the log has not finished, or has failed."""
        self._to_record = None
        state, _ = self._storage.initial_state()
        assert snapshot.index <= state.commit, "the log would not vouch for it"
        saved = self.wal.save_snapshot(snapshot.index, snapshot.term, snapshot.conf_state, state)
        if not saved.called:
            self._saving = saved.addCallback(self._record_saved).addErrback(self._fail)
            return False
        if isinstance(saved.result, Failure):
            saved.addErrback(self._fail)
            return False
        self._tell_recorded()
        return True

    def _record_saved(self, _: None) -> None:
        self._saving, self._saving_ticks = None, 0
        if not self._stopped:
            self._busy = False
            self._tell_recorded()
            self._campaign()
            self._process()
            self.flush()

    def _tell_recorded(self) -> None:
        recorded, self._recorded = self._recorded, None
        if recorded is not None:
            recorded.callback(None)

    def _after_save(self, ready: Ready) -> None:
        """The rest of a Ready, once it is durable: send, apply, advance."""
        if ready.hard_state is not None:
            self._storage.set_hard_state(ready.hard_state)
        if ready.entries:
            self._storage.append(ready.entries)
        committed = ready.committed
        changes = _has_changes(committed)
        # A follower sends first, since the leader waits for it; a leader applies first, since clients wait.
        if self._unsent and not changes and self._raft.role is not Role.LEADER:
            self._send()
        if committed:
            self._apply_committed(committed)
            if self.applied_index < self._handed_out and changes:
                # A change of membership must be in force before raft takes the next one.
                self._awaited = self._handed_out
        if not self._awaited:
            self._advance()
        if committed:
            self.reads.applied_to(self.applied_index)
        if self.applied_index > self._compact_at:
            self._compact_at = self.applied_index + self._compact_every
            awaited = self._peers.shipping
            self._log_trimmer.compact(self.applied_index, self._raft.status().configuration, awaited)
        if ready.soft_state is not None:
            for changed in self.on_leader if ready.soft_state.role == Role.LEADER else self.on_follower:
                changed()

    def _apply_committed(self, committed: Sequence[Entry]) -> None:
        self._handed_out = last = committed[-1].index
        applied_index = min(self._apply(committed), last)
        if applied_index >= committed[0].index:
            self.applied_index = applied_index
            self.applied_term = committed[applied_index - committed[0].index].term
        for applied in self.on_applied:
            applied()

    def applied_to(self, index: int, term: int) -> None:
        """Take note that entries that ``apply`` had put off are carried out, up to this one."""
        self.applied_index, self.applied_term = index, term
        for applied in self.on_applied:
            applied()
        self.reads.applied_to(index)
        if self._awaited and index >= self._awaited:
            self._awaited = 0
            self._advance()
            self._go_on()

    def _advance(self) -> None:
        if self._unsent and self._raft.role is Role.LEADER:
            self._tell()
        elif self._unsent:
            self._send()  # a vote, or its count, may depend on the membership that is in force only now
        self._raft.advance()
        if self._advanced:
            advanced, self._advanced = self._advanced, []
            for go_on in advanced:
                go_on()

    def _answer_reads(self, states: Sequence[ReadState]) -> None:
        self.reads.confirmed(states, self.applied_index)
        if self.reads.arrived:
            self.reads.ask(self._clock.seconds())  # for those that came while this question was out

    def _fail(self, failure: Failure) -> None:
        self._failed(failure)  # first, so that the member reports this failure, and not that it stops
        self.stop()


def _has_changes(entries: Sequence[Entry]) -> bool:
    """Whether there are changes of membership among them."""
    return any(map(_TYPE, entries))


def _was_saved(committed: Sequence[Entry], entries: Sequence[Entry]) -> bool:
    """Whether the committed entries come before those being saved, and change no membership."""
    is_before = not entries or not committed or committed[-1].index < entries[0].index
    return is_before and not _has_changes(committed)


def _may_wait(ready: Ready) -> bool:
    """Whether a leader's messages only say that one entry is committed, and can wait until it is applied."""
    committed = ready.committed
    return not (ready.entries or ready.must_sync or len(committed) > 1 or _has_changes(committed))
