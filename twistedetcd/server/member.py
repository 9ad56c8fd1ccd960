"""
One member: requests in, answers out, by way of raft and the applier.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.apply.request import Encoder, Request, decode
from twistedetcd.apply.responses import Header
from twistedetcd.auth.store import ROOT, AuthStore, Caller
from twistedetcd.cluster.alarms import Alarms
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import (
    EtcdError,
    LeaderChangedError,
    MemberError,
    MemberRemovedError,
    NoLeaderError,
    NotPrimaryError,
    NotSupportedForLearnerError,
    StoppedError,
    TimeoutError,
    TooManyRequestsError,
)
from twistedetcd.interfaces import IKV, IApplier, IImage, IWatchable, Work
from twistedetcd.mvcc.pending import Pending
from twistedetcd.raft.changebytes import decode_change
from twistedetcd.raft.types import ConfChange, Entry, Snapshot
from twistedetcd.server.alarms import Alarming
from twistedetcd.server.applying import Applying
from twistedetcd.server.clustering import Clustering, Options
from twistedetcd.server.committer import Committer
from twistedetcd.server.corruption import Corruption
from twistedetcd.server.defragmentation import Defragmentation
from twistedetcd.server.exchange import Exchange
from twistedetcd.server.leases import RENEW, Leases
from twistedetcd.server.proposal_check import checked_proposal
from twistedetcd.server.quota import Quota
from twistedetcd.server.raftnode import RaftNode
from twistedetcd.server.readindex import Execute
from twistedetcd.server.readiness import Readiness
from twistedetcd.server.slices import CompactionQueue, Hashes, Slices
from twistedetcd.server.snapshots import Snapshots
from twistedetcd.server.streams import Streams
from twistedetcd.server.times import LateAnswers
from twistedetcd.server.wait import Reply, Waiter, Waits
from twistedetcd.server.watching import WatchDriver

PROPOSALS_MAX = 5000  # requests that wait to be proposed, beyond which more are refused
WAITING_BYTES_MAX = 64 * 1024 * 1024  # of those that wait for room, likewise
SWEEP_SECONDS = 0.1  # how often waiting requests are looked at for their deadline


class EtcdServer:
    """
    A running member.  `twistedetcd.startup.assembly` makes it, and hands in its parts.

    Args:
        clock: Time and timers.
        identity: This member as its configuration describes it.
        cluster_id: The cluster's id.
        store: The keys.
        leases: The leases, which belong to no member yet.
        watches: The watches on the keys.
        pending: The overlay under ``store``.
        cluster: The members.
        auth: The users and roles.
        alarms: The alarms of the cluster.
        quota: How much the store may grow, and how long an entry may be.
        alarm_disarms: Whether the alarm about the quota ends when there is room again.
        wake: Makes sure that `flush` is called before this reactor turn ends.
        request_bytes_max: Largest entry of another member.
        request_timeout_seconds: How long a request may wait.
        election_timeout_seconds: How long it takes to find that there is no leader.
        encoder: Gives requests their ids.
        compaction_pause_seconds: Between two slices of a compaction.
        clustering: The options of its cluster.
        failed: Called, once, when a member that served clients cannot go on; it has stopped by then.

    Attributes:
        clustering: Its place in the cluster.
        waits: The requests under way, and what waits for each.
        late: Tells of those that are answered late.
        applying: Carries out what is committed.
        committer: Moves it into the engine.
        snapshots: Takes raft's snapshots.
        exchange: Sends and installs whole stores.
        answered: Called when requests were answered, with whether watches are to hear of their changes.
        defragmentation: Copies the store into a new engine; ``None`` if this one cannot be replaced.
        alarming: Raises alarms.
        corruption: Compares the store with those of the other members.
        hashes: Hashes the store.
        compactions: Carries out compactions.
    """

    _log = Logger()
    # From `start` on.
    committer: Committer
    snapshots: Snapshots
    exchange: Exchange
    defragmentation: Defragmentation | None = None
    answered: Callable[[bool], None] = staticmethod(lambda events: None)

    def __init__(
        self,
        clock: IReactorTime,
        identity: Member,
        cluster_id: int,
        store: IKV,
        leases: Leases,
        watches: Any,
        pending: Pending,
        cluster: Cluster,
        auth: AuthStore,
        alarms: Alarms,
        quota: Quota,
        alarm_disarms: bool,
        wake: Callable[[], None],
        encoder: Encoder,
        request_bytes_max: int,
        request_timeout_seconds: float,
        election_timeout_seconds: float,
        compaction_pause_seconds: float,
        clustering: Options,
        failed: Callable[[Failure], None],
    ) -> None:
        self.clock = clock
        self.identity = identity
        self.cluster_id = cluster_id
        self.store = store
        self.watches = watches
        self.pending = pending
        self.cluster = cluster
        self.auth = auth
        self.alarms = alarms
        self.quota = quota
        self.header = Header(cluster_id, identity.id)
        self._wake = wake
        self._encoder = encoder
        self.new_id = encoder.take_id
        self._request_bytes_max = request_bytes_max
        self._request_timeout_seconds = request_timeout_seconds
        self._tell_failed = failed
        self.waits = Waits()
        self._pending_requests = self.waits.pending
        self._proposals_max = PROPOSALS_MAX
        self._deadline = 0.0
        self._learner_reads = False
        """Whether reads may have arrived though this member is a learner, so that each is looked at."""
        self._sweep: IDelayedCall | None = None
        self._refusal: EtcdError | None = None
        self._readiness = Readiness(clock, self._missing)
        self.streams = Streams(clock, self._has_leader, election_timeout_seconds)
        self._watching = WatchDriver(clock, IWatchable(watches), self.failed)
        watches.wake = self._watching.wake
        self._reading = Slices(clock)
        self.hashes = Hashes(self._reading, store, clock.seconds)
        self.hash = self.hashes.hash
        self.late = LateAnswers(request_timeout_seconds)
        self.applying = Applying(
            clock,
            self.waits,
            self._apply_raft_entry,
            self._applied,
            lambda index, term: self.node.applied_to(index, term),
            self.failed,
            self.late,
        )
        self._compacting = Slices(clock, compaction_pause_seconds)
        self.compactions = CompactionQueue(self._compacting, self.failed, clock.seconds)
        self.leases = leases
        leases.belong_to(self)
        self._node: RaftNode | None = None
        self.clustering = Clustering(
            clock,
            identity,
            cluster_id,
            cluster,
            clustering,
            self,
            self.new_id,
            wake,
            request_timeout_seconds,
            election_timeout_seconds,
        )
        self.clustering.peers.answers[RENEW] = leases.answer_renewal
        self.alarming = Alarming(
            clock.seconds,
            identity.id,
            alarms,
            self.clustering.capabilities,
            self.propose_own,
            quota,
            pending,
            alarm_disarms,
        )
        self.corruption = Corruption(
            clock,
            identity.id,
            self,
            self.clustering.peers,
            self.clustering.others,
            self.alarming.activate,
            lambda: store.compact_revision,
        )

    # Life.

    def start(
        self,
        node: RaftNode,
        committer: Committer,
        snapshots: Snapshots,
        exchange: Exchange,
        applier: IApplier,
        applied_index: int,
        applied_term: int,
    ) -> Deferred[None]:
        """
        Start the parts, and serve.

        Args:
            node: Not started yet.
            committer: Not started yet.
            snapshots: Not started yet.
            exchange: How whole stores come and go.
            applier: The outermost link of the chain.
            applied_index: The last entry that the backend has applied.
            applied_term: Its term.

        Returns:
            Fires when clients can be served.

        Raises:
            StoppedError: The member was stopped before that.
            Exception: The failure that stopped the member before that.
        """
        self._node, self.committer, self.snapshots = node, committer, snapshots
        self.exchange = exchange
        self.applying.start(applier, applied_index, applied_term)
        node.applied_index, node.applied_term = applied_index, applied_term
        node.proposals.has_room = self._has_room
        node.on_dropped = self._take_over
        node.reads.late = self.late
        self._sweep_now()
        node.on_lead.append(lambda lead: self._readiness.check())
        node.on_follower.append(self.leases.follow)
        node.on_applied.append(self.leases.applied)
        node.on_leader.append(self.corruption.lead)
        node.on_follower.append(self.corruption.stop)
        committer.on_committed.append(self._committed)
        committer.start()
        snapshots.start(node.on_applied)
        try:
            self.clustering.start(node, exchange)
        except MemberError:
            self.failed(Failure())
        else:
            node.start()
        return self._readiness.wait()

    def stop(self) -> Deferred[None]:
        """
        Stop; waiting requests fail.  A leader hands over leadership first, if it can.

        Returns:
            Fires once all pending writes are in the engine, and log and engine are at rest.

        Raises:
            BackendError: The engine refused the last writes.
        """
        assert self._node is not None, "stopped before it was started"
        if self._refusal is not None:
            return self._stop()
        return self.clustering.hand_over().addCallback(lambda _: self._stop())

    def _stop(self) -> Deferred[None]:
        assert self._node is not None, "not started"
        if self.applying.behind:
            # The open batch may hold half of an entry.  The log has all of it, for the next start.
            self.committer.give_up(Failure(StoppedError()))
        self._halt()
        at_rest = [self._node.stop(), self.snapshots.stop(), self.clustering.stop(), self.exchange.stop()]
        if self.defragmentation is not None:
            at_rest.append(self.defragmentation.stop())
        committed = self.committer.stop()
        for other in at_rest:
            committed.addBoth(lambda result, other: other.addCallback(lambda _: result), other)
        if not self._readiness.is_over:
            self._readiness.fail(Failure(StoppedError()))
        return committed

    def _halt(self) -> None:
        assert self._node is not None, "not started"
        self._refusal = error = StoppedError()
        self.snapshots.stop()
        self._node.stop()
        if self._sweep is not None:
            self._sweep.cancel()
            self._sweep = None
        self.streams.end_all(error)
        self._watching.stop()
        self._reading.stop()
        self.applying.stop()
        self._compacting.stop()
        self.clustering.halt()
        self.corruption.stop()
        if self.defragmentation is not None:
            self.defragmentation.stop()
        self.leases.stop(error)
        self.waits.fail_all(error)
        self._node.reads.fail_all(error)

    def failed(self, failure: Failure) -> None:
        """Stop, since the log, the applier or the engine failed: memory and disk may differ."""
        if self._refusal is not None:
            return  # it stops already; stop() tells about a failure of the engine
        self._refusal = StoppedError()  # what the committer calls may call this method again
        self.committer.give_up(failure)
        self._halt()
        if self._readiness.is_over:
            self._tell_failed(failure)
        else:
            self._readiness.fail(failure)

    @property
    def node(self) -> RaftNode:
        """Its raft."""
        assert self._node is not None, "the member is not started"
        return self._node

    @property
    def pending_requests(self) -> int:
        """How many requests are on their way through raft."""
        return len(self._pending_requests) + len(self.waits.forwarded)

    @property
    def behind(self) -> bool:
        """Whether something is committed here that is not applied yet."""
        return self.applying.behind

    @property
    def revoking(self) -> int:
        """The lease whose keys are being deleted, if that takes many turns; 0 for none."""
        return self.applying.revoking

    @property
    def alone(self) -> bool:
        """Whether this member is the only voter: then it leads, and need not ask a quorum."""
        return self.clustering.alone

    @property
    def learner(self) -> bool:
        """Whether this member is a learner."""
        return self.clustering.learner

    def removed(self) -> None:
        """Stop, since this member was removed from the cluster."""
        self.failed(Failure(MemberRemovedError()))

    def vet(self, entry: Entry) -> Entry | None:
        """See `twistedetcd.server.peers.Peers`."""
        fits = len(entry.data) <= self._request_bytes_max
        return checked_proposal(entry, self.cluster) if fits else None

    def propose_own(self, kind: str, message: Any, waiter: Waiter | None) -> None:
        """As `propose`, but never refused: a replayed log may have filled the open batch."""
        caller = self._itself()
        data = self._encoder.encode(kind, message.SerializeToString(), caller)
        self.node.proposals.waiting.append(data)
        request = Request(kind, message) if caller is None else Request(kind, message, *caller)
        self._pending_requests[id(data)] = (data, request, waiter, self._new_deadline())
        self._wake()

    def propose_as_leader(self, kind: str, raw: bytes, message: Any, waiter: Waiter | None) -> None:
        """
        As `propose`, but for what only a leader may propose: it is not forwarded to another leader.

        Raises:
            NotPrimaryError: This member does not lead.
            EtcdError: As `propose`.
        """
        if self._refusal is not None:
            raise self._refusal
        if self.pending.full or self.applying.full:
            raise TooManyRequestsError
        caller = self._itself()
        data = self._encoder.encode(kind, raw, caller)
        if not self.node.proposals.add_as_leader(data):
            raise NotPrimaryError
        request = Request(kind, message) if caller is None else Request(kind, message, *caller)
        self._pending_requests[id(data)] = (data, request, waiter, self._new_deadline())
        self._wake()

    def _itself(self) -> Caller | None:
        """Who makes the members' own requests, such as to end a lease: they may do all that root may."""
        return Caller(ROOT, self.auth.revision) if self.auth.enabled else None

    # Requests.

    def propose(
        self, kind: str, raw: bytes, message: Any, waiter: Waiter | None, caller: Caller | None = None
    ) -> None:
        """
        Have a request replicated and applied, with all others of this turn.

        Args:
            kind: Its name in ``InternalRaftRequest``.
            raw: Its canonical encoding.
            message: The same, parsed.
            waiter: Gets the response; ``None`` if nothing waits for it.
            caller: Who makes it, if authentication is on.

        Raises:
            EtcdError: The request is refused: too large, too many, no room, or the member stops.
        """
        if self._refusal is not None:
            raise self._refusal
        data = self._encoder.encode(kind, raw, caller)
        if len(data) > self.quota.entry_bytes_max:
            self.quota.check(kind, message, len(data))
        node = self._node
        assert node is not None
        proposals = node.proposals.waiting
        if not proposals:
            self._begin_turn()
            if self._refusal is not None:
                raise self._refusal
        elif len(proposals) >= self._proposals_max:
            raise TooManyRequestsError
        proposals.append(data)
        request = Request(kind, message) if caller is None else Request(kind, message, *caller)
        self._pending_requests[id(data)] = (data, request, waiter, self._deadline)

    def _take_over(self, entries: Sequence[Entry]) -> None:
        """
        Propose, once there is a leader for them, requests that another member has forwarded too late.

        That member sends each only once, and would have its clients wait until their time is up.
        """
        waiting = self.node.proposals.waiting
        size = sum(map(len, waiting))
        for entry in entries:
            size += len(entry.data)
            if entry.type or not entry.data or len(waiting) >= PROPOSALS_MAX or size > WAITING_BYTES_MAX:
                return
            waiting.append(entry.data)
            request = decode(entry.data)
            self._pending_requests[id(entry.data)] = (entry.data, request, None, self._new_deadline())
        self._wake()

    def _begin_turn(self) -> None:
        """Do what is needed once for all proposals of a turn."""
        if self.learner:
            raise NotSupportedForLearnerError
        self._proposals_max = PROPOSALS_MAX
        self._new_deadline()
        self._wake()

    def _has_room(self) -> bool:
        """Whether more may be proposed now.  If not, requests wait, up to their deadlines."""
        if not (self.pending.full or self.applying.full or self.clustering.leader_lost):
            return True
        if sum(map(len, self.node.proposals.waiting)) >= WAITING_BYTES_MAX:
            self._proposals_max = 0
        return False

    def _new_deadline(self) -> float:
        """The deadline of requests that come now."""
        self._deadline = deadline = self.clock.seconds() + self._request_timeout_seconds
        return deadline

    def read(self, execute: Execute, call: Any, request: Any, for_learners: bool = False) -> None:
        """
        Carry out a linearizable read, with all others of this turn.

        Args:
            execute: Called with ``call`` and ``request`` once this member has applied all that was committed
                by now.
            call: Its ``fail`` is called instead when that does not come about in time.
            request: Passed to ``execute``.
            for_learners: Whether a learner may do that, too: it is none of a client's.

        Raises:
            EtcdError: The member stops.
        """
        if self._refusal is not None:
            raise self._refusal
        arrived = self._node.reads.arrived  # type: ignore[union-attr]
        if not arrived or self._learner_reads:
            if self.learner:
                if not for_learners:
                    raise NotSupportedForLearnerError
                self._learner_reads = True
            self._new_deadline()
            self._wake()
        arrived.append((execute, call, request, self._deadline))

    def caught_up(self, for_learners: bool = False) -> Deferred[None]:
        """
        Fires once this member has applied all that was committed by now.

        Args:
            for_learners: As for `read`.

        Raises:
            EtcdError: The member stops, or that does not come about in time.
        """
        reached = Reply()
        try:
            self.read(_reached, reached, None, for_learners)
        except EtcdError as error:
            return fail(error)
        return reached.done.addCallback(lambda _: None)

    def ask_leader(self, kind: str, body: bytes) -> Deferred[bytes]:
        """As `Peers.ask_leader`."""
        return self.clustering.peers.ask_leader(kind, body)

    def flush(self) -> None:
        """Hand raft what the reactor turn brought; called at its end."""
        if self._node is not None:
            self._node.flush()

    def read_slowly(self, work: Work[Any], requests: Iterable[Message] = ()) -> Deferred[Any]:
        """
        Go on with a read that takes more than a turn.

        Args:
            work: What is left of it.
            requests: What was asked for, for the log.

        Returns:
            Fires with its result.

        Raises:
            StoppedError: The member stops.
            Exception: What the work raises.
        """
        return self._reading.run(work).addBoth(self._read, self.clock.seconds(), requests)

    def _read(self, result: Any, since: float, requests: Iterable[Message]) -> Any:
        self.applying.times.read(since, requests)
        return result

    def committed_to_disk(self) -> Deferred[None]:
        """
        Fires when all that was applied by now is in the engine.

        Raises:
            StoppedError: The engine refused, or the member stopped for another reason.
        """
        return self.committer.flush().addErrback(_stopped)

    def image(self) -> Deferred[tuple[Snapshot, IImage]]:
        """
        The store of this member as it is now; see `Exchange.image`.

        Raises:
            StoppedError: The member stops.
            BackendError: The engine refused.
        """
        if self._refusal is not None:
            return fail(self._refusal)
        return self.exchange.image()

    def compact_later(self, revision: int, work: Work[None]) -> None:
        """Queue the work of a compaction that was accepted."""
        self.compactions.add(revision, work)

    def _sweep_now(self) -> None:
        self._sweep = self.clock.callLater(SWEEP_SECONDS, self._sweep_now)
        now = self.clock.seconds()
        self._new_deadline()  # a turn's requests may wait for a slow save, and later ones join them
        self.leases.sweep(now)
        self.late.tell(now, self.waits.expire(now, self.clustering.too_late))
        if self.node.proposals.waiting:
            # A request whose client was told that it timed out must not be proposed long after.
            self.node.proposals.keep(self._pending_requests)
            self._wake()  # there may be room by now
        self.clustering.expire(now)
        self.applying.expire(now, TimeoutError())
        if self._readiness.is_over:
            self.alarming.disarm()
        self.node.reads.retry(now, TimeoutError())

    def require_leader(self) -> None:
        """
        Check that this member knows a leader, for clients that require one.

        Raises:
            NoLeaderError: It knows none.
        """
        if not self._has_leader():
            raise NoLeaderError

    def _has_leader(self) -> bool:
        return bool(self.node.raft.lead)

    # Committed entries.

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry."""
        return self.applying.index

    @property
    def applied_term(self) -> int:
        """Its term."""
        return self.applying.term

    def _apply_raft_entry(self, entry: Entry) -> None:
        """Apply an entry of raft's own: the first of a leader's term, or a change of membership."""
        if entry.type:
            change = decode_change(entry)
            if isinstance(change, ConfChange):
                self.clustering.apply(change)
            else:
                self.node.raft.apply_conf_change(change)  # as raft's own, to leave a joint configuration
                self.clustering.members_changed()
        elif self.node.is_leader and entry.term == self.node.raft.term:
            self.leases.lead()

    def _applied(self) -> None:
        """Called when entries were carried out."""
        self.answered(bool(self.watches.count))
        self.watches.publish()
        self._readiness.check()
        self.committer.check()

    def _committed(self) -> None:
        """Called when the engine has a batch."""
        if self._refusal is None:
            self.quota.measure()

    def _missing(self) -> str:
        """What this member lacks to serve clients; an entry of this term tells that it is up to date."""
        raft = self.node.raft
        if not raft.lead:
            return "it knows no leader; a majority of the members has to run, and to reach each other"
        if self.applied_term != raft.term:
            return (
                f"it has applied entry {self.applied_index} of term {self.applied_term}, and none of its "
                f"leader's term {raft.term}; if that stays so, its log is not the one that the others have"
            )
        return self.clustering.missing()

    # Another store.

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """See `twistedetcd.server.raftnode.Peers.install`."""
        self.applying.hold()
        return self.exchange.install(snapshot).addErrback(self._not_installed)

    def _not_installed(self, failure: Failure) -> None:
        if self._refusal is None:
            self.failed(failure)

    def replace_store(self, put_in_place: Callable[[], tuple[int, int]]) -> None:
        """
        Go on with the store that a snapshot brought.

        Args:
            put_in_place: Replaces what the stores hold; returns index and term of the last entry in them.
        """
        self._reading.give_up(LeaderChangedError())
        self.compactions.give_up()
        index, term = put_in_place()
        self.clustering.members_changed()
        self.watches.begin_anew()
        self._readiness.check()
        self.applying.go_on(index, term)


def _reached(reply: Reply, _: None) -> None:
    reply.reply(b"")


def _stopped(failure: Failure) -> None:
    raise StoppedError from failure.value
