"""
What an open member waits for before it serves clients.

Each wait is one row in `list_start_waits`.  The start, the probes, the in-process clients and the timeout of
``serve`` all read these rows, so a new wait needs no change elsewhere.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from twisted.internet.defer import Deferred

from twistedetcd.server.compatibility.applier_activation import ApplierActivation
from twistedetcd.server.leases.overdue import OverdueLeases
from twistedetcd.server.root_password import RootPasswordSetup


class Stage(Enum):
    """When a start waits.  The stages follow each other in this order."""

    JOINING = auto()
    """These waits overlap, and end once none has a reason.  ``on_waiting`` calls them all ``"quorum"``."""
    BEFORE_CLIENT_PORTS = auto()
    AFTER_CLIENT_PORTS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class StartWait:
    """One row of the table."""

    name: str
    """The name of its check in ``/readyz``, and after `Stage.JOINING` the argument of ``on_waiting``."""
    stage: Stage
    get_reason: Callable[[], str]
    """Returns why the member waits, for the log and the probes, or an empty string."""
    begin: Callable[[], Deferred[None]] | None
    """Begins a wait after `Stage.JOINING`, and fires at its end.  ``None`` if there is nothing to begin."""
    health_label: str | None
    """Precedes the reason in ``/health``.  ``None`` if the wait has no check of its own in the probes."""
    hides_data: bool
    """Whether in-process clients may not even read the member's local state until the wait has ended."""
    advice: str
    """What ``serve`` says if its timeout expires during the wait."""


class StartWaits:
    """
    Answers questions about the waits of one member.

    Attributes:
        rows: The waits, in the order in which they are reported.
    """

    def __init__(self, rows: Sequence[StartWait]) -> None:
        self.rows = rows

    def in_stage(self, stage: Stage) -> list[StartWait]:
        """Return the waits of a stage, in order."""
        return [wait for wait in self.rows if wait.stage is stage]

    def joining_reason(self) -> str:
        """Return the first reason of a wait in `Stage.JOINING`, or an empty string."""
        return next(filter(None, (wait.get_reason() for wait in self.in_stage(Stage.JOINING))), "")

    def hides_data(self) -> bool:
        """Return whether the starting member hides its data.  A wait of a later stage counts as pending."""
        return any(
            wait.hides_data and (wait.stage is not Stage.JOINING or wait.get_reason()) for wait in self.rows
        )

    def find_advice(self, announced: str) -> str | None:
        """Return the advice for what the start waits for, given the last argument of ``on_waiting``."""
        named = (wait for wait in self.rows if wait.name == announced and wait.stage is not Stage.JOINING)
        joining = (wait for wait in self.in_stage(Stage.JOINING) if wait.get_reason())
        wait = next(named, None) or next(joining, None)
        return None if wait is None else wait.advice


class SelfManagement(NamedTuple):
    """The waits that only a self-managing member has."""

    get_rival_reason: Callable[[], str]
    when_free_to_serve: Callable[[], Deferred[None]]
    when_promoted: Callable[[], Deferred[None]]


def _no_reason() -> str:
    return ""


def list_start_waits(
    get_not_joined_reason: Callable[[], str],
    root_password: RootPasswordSetup,
    applier: ApplierActivation,
    overdue_leases: OverdueLeases,
    self_management: SelfManagement | None,
) -> list[StartWait]:
    """Return the table.  A static member has all rows too, so that every member has the same probes."""
    return [
        StartWait(
            name="quorum",
            stage=Stage.JOINING,
            get_reason=get_not_joined_reason,
            begin=None,
            health_label=None,  # The probes' linearizable read fails.
            hides_data=False,
            advice=(
                "waiting for a quorum; start the other members, and check that their peer URLs are reachable"
            ),
        ),
        StartWait(
            name="authentication",
            stage=Stage.JOINING,
            get_reason=root_password.not_ready_reason,
            begin=None,
            health_label="AUTHENTICATION NOT ENABLED",
            hides_data=True,  # No permission is checked yet.
            advice="it has a root password, and the cluster has not enabled authentication yet; see its log",
        ),
        StartWait(
            name="applier",
            stage=Stage.JOINING,
            get_reason=applier.not_ready_reason,
            begin=None,
            health_label="APPLIER NOT ACTIVE",
            hides_data=True,
            advice=(
                "the cluster has not activated its applier yet; give all members the same applier and options"
            ),
        ),
        StartWait(
            name="expired leases",
            stage=Stage.JOINING,
            get_reason=overdue_leases.not_ready_reason,
            begin=None,
            health_label=None,
            hides_data=False,
            advice="it is revoking the leases that expired while it was stopped; give it more time",
        ),
        StartWait(
            name="rivals",
            stage=Stage.BEFORE_CLIENT_PORTS,
            get_reason=self_management.get_rival_reason if self_management else _no_reason,
            begin=self_management.when_free_to_serve if self_management else None,
            health_label="NOT SERVING",
            hides_data=self_management is not None,  # Its store may be about to be discarded.
            advice="another cluster may have the same seeds, and serve other data; see its log",
        ),
        StartWait(
            name="promotion",
            stage=Stage.AFTER_CLIENT_PORTS,
            get_reason=_no_reason,
            begin=self_management.when_promoted if self_management else None,
            health_label=None,  # The check ``non_learner`` fails.
            hides_data=self_management is not None,
            advice="it is a learner that waits to be promoted, which takes at least 10 s; see its log",
        ),
    ]
