"""
The leader's part in leases: it counts their time, renews them, and revokes ended ones through the log.

Only a committed revoke ends a lease.  A client that is told that its lease was renewed can rely on it for the
TTL from that moment on; one that is told that it is gone will not find its keys any more.

A leader may have been deposed without knowing it.  So before it renews or revokes, a quorum confirms that it
leads, in the same way and in the same message as for a read.  Other members ask the leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.apply import request as kinds
from twistedetcd.errors import (
    AppliedTooSlowlyError,
    BadAnswerError,
    Code,
    EtcdError,
    LeaderChangedError,
    LeaseNotFoundError,
    NoLeaderError,
    NotPrimaryError,
    StoppedError,
)
from twistedetcd.interfaces import ILessor
from twistedetcd.pb.rpc_pb2 import LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest
from twistedetcd.server.apply_loop import ApplyLoop
from twistedetcd.server.consensus.intake import Intake
from twistedetcd.server.consensus.readindex import when_confirmed
from twistedetcd.server.coordination.clustering import Clustering
from twistedetcd.server.coordination.peers import read_number
from twistedetcd.server.slices import Slices
from twistedetcd.server.wait import Waiter
from twistedetcd.util.work import begin

LOOK_SECONDS = 0.5  # how often the leader looks for leases that ended
DUE_MAX = 500  # taken in one look, so that no more than a thousand end in a second
REVOKES_MAX = 16  # on their way through the log; a lease may have a thousand keys to be deleted in one turn
CHECKPOINTS_MAX = 1000  # leases in one entry
CHECKPOINT_ENTRIES_MAX = 5  # in one look
APPLIED_SECONDS_MAX = 1.0  # how long a request waits for entries committed before it to be applied


class LeaseContext(NamedTuple):
    """The components of the member that `Leases` works with."""

    intake: Intake
    apply_loop: ApplyLoop
    clustering: Clustering
    slices: Slices
    """Runs work that takes many reactor turns."""
    failed: Callable[[Failure], None]
    """Stops the member."""


RENEW = "lease-renew"
"""Asks the leader to renew a lease: its id in eight bytes; answered with its TTL in eight, 0 if gone."""


class Renewal(Protocol):
    """Gets the outcome of `Leases.renew`: one of these is called, once."""

    def renewed(self, ttl_seconds: int) -> None:
        """The lease lasts for so long from now on; 0 if it is gone."""

    def fail(self, code: Code, message: str) -> None:
        """The lease could not be renewed."""


class Leases:
    """
    The leases of one member.

    Args:
        clock: A monotonic one.
        lessor: The leases themselves.
        member: The member's other components.
        extend_seconds: What a new leader adds to each lease: an election timeout.
        retry_seconds: When a lease whose revoke got lost is revoked again.

    Attributes:
        expired: How many leases this member has ended because their time was up.
    """

    _log = Logger()

    def __init__(
        self,
        clock: IReactorTime,
        lessor: ILessor,
        member: LeaseContext,
        extend_seconds: float,
        retry_seconds: float,
    ) -> None:
        self._clock = clock
        self._now = clock.seconds
        self.lessor = lessor
        self._member = member
        member.clustering.peers.answers[RENEW] = self.answer_renewal
        self._extend_seconds = extend_seconds
        self._retry_seconds = retry_seconds
        self._timer: IDelayedCall | None = None
        self._due: deque[int] = deque()
        """Leases that ended, and are not being revoked yet; at most `DUE_MAX`."""
        self._revoking = 0
        self.expired = 0
        self._proving = False
        self._waiting: deque[tuple[float, Callable[[], None], Callable[[EtcdError], None]]] = deque()
        """Requests that wait for entries to be applied: the deadline, what to call then, and on a refusal."""
        self._ending: dict[int, list[Renewal]] = {}
        """Renewals of leases that ended, by lease: answered when the lease is revoked."""

    # Its member's life.

    def lead(self) -> None:
        """Begin to count: the member leads, and has applied all that was acknowledged before."""
        work = begin(self.lessor.promote(self._now(), self._extend_seconds))
        if work is not None:
            self._member.slices.run(work).addErrback(self._not_counted)
        if self._timer is None:
            self._timer = self._clock.callLater(LOOK_SECONDS, self._look)

    def follow(self) -> None:
        """Stop counting: the member does not lead, or not any more."""
        self.lessor.demote()
        self._stop_looking()
        self._fail_ending(NotPrimaryError())

    def stop(self, error: EtcdError) -> None:
        """Fail all that waits, since the member stops."""
        self._stop_looking()
        self._fail_ending(error)
        waiting, self._waiting = self._waiting, deque()
        for _, _, refuse in waiting:
            refuse(error)

    def _stop_looking(self) -> None:
        self._due.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fail_ending(self, error: EtcdError) -> None:
        ending, self._ending = self._ending, {}
        for renewals in ending.values():
            for renewal in renewals:
                renewal.fail(error.code, error.message)

    def _not_counted(self, failure: Failure) -> None:
        if not failure.check(StoppedError):
            self._member.failed(failure)

    def applied(self) -> None:
        """Go on with what waited for entries that are applied now."""
        if self.lessor.granted:
            self.lessor.count_granted(self._now())
        if self._ending:
            for lease_id in [lease_id for lease_id in self._ending if lease_id not in self.lessor]:
                for renewal in self._ending.pop(lease_id):
                    renewal.renewed(0)
        while self._waiting and not self._member.apply_loop.behind:
            self._waiting.popleft()[1]()

    def sweep(self, now: float) -> None:
        """Refuse requests that have waited too long."""
        while self._waiting and self._waiting[0][0] <= now:
            self._waiting.popleft()[2](AppliedTooSlowlyError())

    # Called for clients.

    @property
    def here(self) -> bool:
        """Whether this member can say how long leases last, as far as it knows."""
        return self.lessor.primary or self._member.clustering.alone

    def when_applied(self, go_on: Callable[[], None], refuse: Callable[[EtcdError], None]) -> None:
        """
        Call ``go_on`` once this primary has applied all that is committed here: at once, as a rule.

        Unless this member is alone, a quorum confirms first that it leads.

        Args:
            go_on: Reads the lease, or renews it.
            refuse: Called with the reason instead, when that takes too long.

        Raises:
            NoLeaderError: This member does not lead.
        """
        if not self.lessor.primary:
            raise NoLeaderError
        if not self._member.clustering.alone:
            self._member.intake.read(_go_on, _Asker(refuse), go_on)
        elif self._member.apply_loop.behind:
            self._waiting.append((self._clock.seconds() + APPLIED_SECONDS_MAX, go_on, refuse))
        else:
            go_on()

    def _when_leading(self, go_on: Callable[[], None], refuse: Callable[[EtcdError], None]) -> None:
        """
        Call ``go_on`` once a quorum has confirmed that this member still leads.

        Raises:
            NoLeaderError: This member knows that it does not lead.
        """
        if not self.lessor.primary:
            raise NoLeaderError
        if self._member.clustering.alone:
            go_on()
        else:
            self._member.intake.read(when_confirmed, _Asker(refuse), go_on)

    def renew_at_once(self, lease_id: int) -> int | None:
        """Renew a lease if nobody has to be asked; returns its TTL, or ``None`` if only `renew` can do it."""
        member = self._member
        if self.lessor.primary and member.clustering.alone and not member.apply_loop.behind:
            return self.lessor.renew(lease_id, self._now())
        return None

    def renew(self, lease_id: int, renewal: Renewal) -> None:
        """
        Renew a lease: it lasts for its TTL from now on.

        Raises:
            NoLeaderError: This member does not lead.
        """
        member = self._member
        ttl = self.renew_at_once(lease_id)
        if ttl is not None:
            renewal.renewed(ttl)
            return
        if self.here:
            # An entry may take longer to apply than a lease lasts.  So only the renewal of a lease that may
            # be about to be granted, or to be revoked, waits for it.
            known = lease_id in self.lessor and lease_id != member.apply_loop.revoking
            when = self._when_leading if known else self.when_applied
            when(lambda: self._renew(lease_id, renewal), lambda error: _refuse(renewal, error))
        else:
            asked = member.clustering.peers.ask_leader(RENEW, lease_id.to_bytes(8, "big", signed=True))
            asked.addCallback(_ttl).addCallbacks(renewal.renewed, _not_asked, errbackArgs=(renewal,))

    def answer_renewal(self, body: bytes) -> Deferred[bytes]:
        """
        Renew a lease for another member.

        Raises:
            NoLeaderError: This member does not lead.
        """
        answer = _RenewalOfOthers()
        if not self.lessor.primary:
            raise NoLeaderError
        self.renew(_signed(read_number(body)), answer)
        return answer.done

    def _renew(self, lease_id: int, renewal: Renewal) -> None:
        lessor, now = self.lessor, self._now()
        if not lessor.primary:
            _refuse(renewal, NotPrimaryError())
            return
        if lease_id == self._member.apply_loop.revoking:
            self.renew(lease_id, renewal)  # since a moment ago: wait until it is gone
            return
        ttl = lessor.renew(lease_id, now)
        if ttl is not None:
            renewal.renewed(ttl)
        elif lessor.ended(lease_id, now):
            self._ending.setdefault(lease_id, []).append(renewal)
        else:
            # The next leader must not count from an old checkpoint.  The lease may end before that is reset.
            forget = LeaseCheckpointRequest(checkpoints=[LeaseCheckpoint(ID=lease_id)])
            try:
                self._checkpoint(forget, _Then(lambda: self._renew(lease_id, renewal), renewal.fail))
            except EtcdError as error:
                _refuse(renewal, error)

    def time_to_live(self, lease_id: int) -> tuple[int, int] | None:
        """
        Whole seconds that remain of a lease, and its TTL; ``None`` if there is no such lease.

        Raises:
            LeaderChangedError: This member does not lead any more.
        """
        if not self.lessor.primary:
            raise LeaderChangedError
        try:
            left, ttl = self.lessor.time_to_live(lease_id, self._now())
        except LeaseNotFoundError:
            return None
        return int(left), ttl

    # Ending what is due.

    def _look(self) -> None:
        self._timer = None
        seconds = LOOK_SECONDS
        now = self._now()
        if not self._due:
            due, complete = self.lessor.due(now, DUE_MAX, self._retry_seconds)
            self._due.extend(due)
            seconds = LOOK_SECONDS if complete else 0.0
        self._timer = self._clock.callLater(seconds, self._look)
        self._revoke_if_leading()
        self._note_what_remains(now)

    def _revoke_if_leading(self) -> None:
        if self._due and not self._proving:
            self._proving = True
            try:
                self._when_leading(self._proven, self._not_proven)
            except EtcdError as error:
                self._not_proven(error)

    def _proven(self) -> None:
        """Revoke: a quorum has confirmed that this member still leads."""
        self._proving = False
        if self.lessor.primary:
            self._revoke()

    def _not_proven(self, error: EtcdError) -> None:
        self._proving = False
        self._log.debug("No lease is ended: {error}", error=error)

    def _revoke(self) -> None:
        while self._due and self._revoking < REVOKES_MAX:
            lease_id = self._due.popleft()
            # A client may have revoked it already, and granted another one with the same id.
            if lease_id not in self.lessor or not self.lessor.ended(lease_id, self._now()):
                continue
            request = LeaseRevokeRequest(ID=lease_id)
            waiter = _Then(self._revoked, self._not_revoked)
            try:
                self._member.intake.propose_as_leader(kinds.LEASE_REVOKE, request, waiter)
            except EtcdError:
                self._due.appendleft(lease_id)  # until the next look
                return
            self._revoking += 1

    def _revoked(self) -> None:
        self._revoking -= 1
        self.expired += 1
        self._revoke_if_leading()

    def _not_revoked(self, code: Code, message: str) -> None:
        # A client revoked it, or it will be due again.
        self._log.debug("A lease that ended was not revoked: {reason}", reason=message)
        self._revoking -= 1

    def _note_what_remains(self, now: float) -> None:
        for _ in range(CHECKPOINT_ENTRIES_MAX):
            found = self.lessor.checkpoints(now, CHECKPOINTS_MAX)
            if not found:
                return
            request = LeaseCheckpointRequest(
                checkpoints=[LeaseCheckpoint(ID=lease_id, remaining_TTL=left) for lease_id, left in found]
            )
            try:
                self._checkpoint(request, None)
            except EtcdError as error:
                self._log.debug("What remains of leases was not noted: {error}", error=error)
                return

    def _checkpoint(self, request: LeaseCheckpointRequest, waiter: Waiter | None) -> None:
        self._member.intake.propose_as_leader(kinds.LEASE_CHECKPOINT, request, waiter)


class _Then:
    """A waiter that ignores the response."""

    def __init__(self, done: Callable[[], None], failed: Callable[[Code, str], None]) -> None:
        self._done = done
        self.fail = failed

    def reply(self, message: bytes) -> None:
        """See `Waiter`."""
        self._done()


def _refuse(renewal: Renewal, error: EtcdError) -> None:
    renewal.fail(error.code, error.message)


def _signed(number: int) -> int:
    return number - (1 << 64) if number >> 63 else number


def _ttl(answer: bytes) -> int:
    """
    Raises:
        BadAnswerError: The answer is no TTL.
    """
    ttl = read_number(answer)
    if ttl >> 63:
        raise BadAnswerError
    return ttl


def _not_asked(failure: Failure, renewal: Renewal) -> None:
    failure.trap(EtcdError)
    error = failure.value
    assert isinstance(error, EtcdError), "or it would not have been trapped"
    _refuse(renewal, error)


class _RenewalOfOthers:
    """Answers another member with the outcome of a renewal."""

    def __init__(self) -> None:
        self.done: Deferred[bytes] = Deferred()

    def renewed(self, ttl_seconds: int) -> None:
        """See `Renewal`."""
        self.done.callback(ttl_seconds.to_bytes(8, "big", signed=True))

    def fail(self, code: Code, message: str) -> None:
        """See `Renewal`."""
        self.done.errback(EtcdError.told(code, message))


class _Asker:
    """The ``call`` of a read, made from a function that takes the refusal."""

    def __init__(self, refuse: Callable[[EtcdError], None]) -> None:
        self._refuse = refuse

    def fail(self, code: Code, message: str) -> None:
        """It could not be confirmed that this member leads."""
        self._refuse(EtcdError.told(code, message))


def _go_on(call: Any, go_on: Callable[[], None]) -> None:
    """A read that only calls ``go_on``."""
    go_on()
