"""
Lets calls through whose callers may make them.  While authentication is off, that is everybody.

A member may be behind: it may not know yet of a user, a right or a token that another member has answered
for. So it refuses nothing before it has applied all that was committed when the call came.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias

from twisted.internet.defer import Deferred

from twistedetcd.api.calls import refuse
from twistedetcd.api.security.identity import Identity
from twistedetcd.apply.permissions import Permissions
from twistedetcd.auth.store import NOBODY, Caller
from twistedetcd.errors import AuthOldRevisionError, Code, EtcdError, UserEmptyError
from twistedetcd.interfaces import Work
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.wait import Waiter

Check: TypeAlias = Callable[[Caller], None]
"""Raises `EtcdError` if a caller may not do something."""
Admit: TypeAlias = Callable[[Any, Callable[[], None]], None]
"""Called with a call and what it is to do, which may raise `EtcdError`; ends the call if it is refused."""


class Access:
    """
    The access to one member.

    Args:
        member: The member.
        identity: Tells who makes a call.

    Attributes:
        auth: The users and roles; ``auth.enabled`` says whether any of this is needed.
        may: Checks requests about keys.
    """

    def __init__(self, member: EtcdServer, identity: Identity) -> None:
        self._member = member
        self.identity = identity
        self._caller = identity.caller
        self.auth = member.auth
        self.may = Permissions(member.auth, member.leases.lessor)

    def check(self, call: Any, check: Check) -> Caller:
        """
        Check a caller by what this member knows now; for members that have caught up.

        Raises:
            EtcdError: The caller may not.
        """
        caller = self._caller(call)
        check(caller)
        return caller

    def admit(
        self,
        call: Any,
        check: Check,
        go_on: Callable[[Caller | None], None],
        refused: Callable[[EtcdError], None],
    ) -> None:
        """
        Do something for a caller who may; soon, if this member has to catch up first.

        Args:
            call: The caller's.
            check: Whether the caller may.
            go_on: Called with the caller, or with ``None`` if authentication is off; may raise `EtcdError`.
            refused: Called with the reason instead.
        """
        try:
            caller = self.check(call, check) if self.auth.enabled else None
        except EtcdError:
            self._admit_later(_Judged(call, check, go_on, refused))
        else:
            _go_on(caller, go_on, refused)

    def _admit_later(self, judged: _Judged) -> None:
        """
        Judge again once this member has caught up.

        While there is no leader it cannot: then the client is told that, and may ask another member.
        """
        try:
            self._member.require_leader()
            self._member.read(self._judge_again, judged, None, for_learners=True)
        except EtcdError as unable:
            judged.refused(unable)

    def _judge_again(self, judged: _Judged, _: None) -> None:
        try:
            caller = self.check(judged.call, judged.check) if self.auth.enabled else None
        except EtcdError as error:
            judged.refused(error)
        else:
            _go_on(caller, judged.go_on, judged.refused)

    def for_users(self, call: Any, go_on: Callable[[], None]) -> None:
        """An `Admit`: any user will do, but there must be one."""
        self._admit_call(call, check_user, go_on)

    def for_root(self, call: Any, go_on: Callable[[], None]) -> None:
        """An `Admit`: the user must have the role root."""
        self._admit_call(call, self.auth.check_root, go_on)

    def _admit_call(self, call: Any, check: Check, go_on: Callable[[], None]) -> None:
        if self.auth.enabled:
            self.admit(call, check, lambda caller: go_on(), partial(refuse, call))
        else:
            go_on()

    def admission(self, call: Any, check: Check) -> Deferred[Caller | None]:
        """
        Wait until a caller is admitted.

        Raises:
            EtcdError: The caller may not.
        """
        admitted: Deferred[Caller | None] = Deferred()
        self.admit(call, check, admitted.callback, admitted.errback)
        return admitted

    def linearized(self, call: Any, check: Check) -> Deferred[Caller | None]:
        """
        Catch up with the cluster, then check the caller of a linearizable read.

        In the opposite order, a lagging member would return data written after a permission was revoked.

        Returns:
            The caller, or ``None`` if authentication is disabled.

        Raises:
            EtcdError: The caller is refused, or the member cannot catch up.
        """
        caught_up = self._member.caught_up()
        return caught_up.addCallback(lambda _: self.check(call, check) if self.auth.enabled else None)

    def propose(self, kind: str, raw: bytes, message: Any, call: Any, waiter: Waiter | None = None) -> None:
        """
        Propose a request in its caller's name; see `EtcdServer.propose`.

        The caller is checked here and once more when the request is applied.  So what is refused here costs
        no entry, and what has changed since counts.

        Args:
            kind: As for `EtcdServer.propose`.
            raw: Likewise.
            message: Likewise.
            call: The caller's; it ends if the request is refused.
            waiter: Gets the response, or the refusal; ``call`` unless given.

        Raises:
            EtcdError: As `EtcdServer.propose`, while authentication is off.
        """
        waiter = call if waiter is None else waiter
        if not self.auth.enabled:
            self._member.propose(kind, raw, message, waiter)
            return
        self.admit(
            call,
            lambda caller: self._check_proposal(kind, caller, message),
            lambda caller: self._member.propose(kind, raw, message, waiter, caller),
            partial(refuse, waiter),
        )

    def _check_proposal(self, kind: str, caller: Caller, message: Any) -> None:
        if caller is NOBODY:  # also for requests that need no permission, such as a lease grant
            raise UserEmptyError
        self.may.check(kind, caller, message)

    def unless_changed(self, work: Work[Any], revision: int) -> Work[Any]:
        """The same work, whose result is refused if users or roles have changed since a revision."""
        result = yield from work
        if self.auth.enabled and revision not in (0, self.auth.revision):
            raise AuthOldRevisionError
        return result


def check_user(caller: Caller) -> None:
    """
    Check that a call says who makes it.

    Raises:
        UserEmptyError: It does not.
    """
    if not caller.revision:
        raise UserEmptyError


@dataclass(frozen=True, slots=True)
class _Judged:
    """A call whose caller is judged again: the ``call`` of a linearizable read that reads nothing."""

    call: Any
    check: Check
    go_on: Callable[[Caller | None], None]
    refused: Callable[[EtcdError], None]

    def fail(self, code: Code, message: str) -> None:
        """The member cannot catch up."""
        self.refused(EtcdError.told(code, message))


def _go_on(
    caller: Caller | None, go_on: Callable[[Caller | None], None], refused: Callable[[EtcdError], None]
) -> None:
    try:
        go_on(caller)
    except EtcdError as error:
        refused(error)
