"""Decides whether ``backup prune`` may delete a timeline.  It does no I/O."""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import NamedTuple


class KeepReason(Enum):
    """Why a timeline stays."""

    COPY = auto()
    MISSING_KEY = auto()
    IN_USE = auto()
    REJECTED = auto()
    NO_SUCCESSOR = auto()
    LATER_REVISIONS = auto()
    WITHIN_WINDOW = auto()
    LAST_SNAPSHOT = auto()


class PruneFacts(NamedTuple):
    """
    What is known about one timeline.  Its *successors* are the timelines in use that back up its cluster.

    Attributes:
        is_named: Whether the user named it with ``--timeline``, and so has decided that its history can go.
        is_copy: Whether it is an operator's copy of another timeline.
        missing_key: Says which key is needed to read it; empty if it is readable.
        is_in_use: Whether a member has written to its directory recently.
        may_be_rejected: Whether ``backup keep`` preferred another history, or a damaged record may say so.
        highest_revision: Its highest revision.
        successor_revisions: The highest revision of each successor.
        needed_points: Describes the revisions and times that it can restore, but no timeline in use can.
            Empty once its retention window has passed.
        has_intact_survivor: Whether a successor has a snapshot that was read and found intact.  If
            ``is_named``, any other timeline's snapshot counts.
    """

    is_named: bool = False
    is_copy: bool = False
    missing_key: str = ""
    is_in_use: bool = False
    may_be_rejected: bool = False
    highest_revision: int = 0
    successor_revisions: Sequence[int] = ()
    needed_points: str = ""
    has_intact_survivor: bool = False


_ROWS: Sequence[tuple[Callable[[PruneFacts], object], KeepReason]] = (
    (lambda it: it.is_copy, KeepReason.COPY),
    (lambda it: it.missing_key, KeepReason.MISSING_KEY),
    (lambda it: it.is_in_use, KeepReason.IN_USE),
    # The operator may want to reverse the choice.
    (lambda it: not it.is_named and it.may_be_rejected, KeepReason.REJECTED),
    # The cluster may be waiting for a restore.
    (lambda it: not it.is_named and not it.successor_revisions, KeepReason.NO_SUCCESSOR),
    # The cluster may have come back empty.
    (
        lambda it: not it.is_named and it.highest_revision > max(it.successor_revisions),
        KeepReason.LATER_REVISIONS,
    ),
    (lambda it: not it.is_named and it.needed_points, KeepReason.WITHIN_WINDOW),
    # This row is last so that a caller can put off reading snapshots until it applies.
    (lambda it: not it.has_intact_survivor, KeepReason.LAST_SNAPSHOT),
)


def find_reason_to_keep(facts: PruneFacts) -> KeepReason | None:
    """Return the reason of the first row that applies, or ``None`` if the timeline may be deleted."""
    return next((reason for applies, reason in _ROWS if applies(facts)), None)
