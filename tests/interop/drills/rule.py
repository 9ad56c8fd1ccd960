"""The rule of the drills: a call may fail only during the fault, and only if the fault could reach it."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

LEADER, FOLLOWER = ROLES = "leader", "follower"
"""The two members that have clients, named after their roles before the disturbance."""


class Interval(NamedTuple):
    began: float
    ended: float

    def overlaps(self, other: Interval) -> bool:
        return self.began <= other.ended and other.began <= self.ended


class Call(NamedTuple):
    """A finished call, or one wait for a response of a stream."""

    load: str
    role: str
    interval: Interval
    error: str | None
    key: bytes | None = None
    """The key that the call creates, or that an impatient ``Unlock`` deletes.  No other call writes it."""
    is_stored: bool = False
    """Whether the store had that change after the drill."""


class MayFail(NamedTuple):
    """The calls that a fault can reach: those of these loads on these members."""

    loads: Collection[str]
    roles: Collection[str]
    error: str = ""
    """A text that the error must contain."""
    may_be_stored: bool = True
    """Whether a put may take effect although it fails."""

    def covers(self, call: Call) -> bool:
        return (
            call.load in self.loads
            and call.role in self.roles
            and self.error in call.error
            and (self.may_be_stored or not call.is_stored)
        )


def needless_failures(calls: Iterable[Call], fault: Interval, may_fail: Collection[MayFail]) -> list[Call]:
    """Return the failed calls that the fault does not explain."""
    return [
        call
        for call in calls
        if call.error is not None
        and not (call.interval.overlaps(fault) and any(allowed.covers(call) for allowed in may_fail))
    ]
