"""
Which history of a source is current, for ``backup list``, ``restore`` and ``verify``.

The rule is that of ``restore_decision``.  A member applies it to the cluster with its own token and seeds.
The commands have neither, so they apply it once for each token and list of seeds that the source records.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from twistedetcd.backup.restore_decision import Action, HistoryFacts, Reason, Situation, TargetFacts, decide

_REASONS_THAT_KEEP_ENDS = (Reason.SEVERAL_HISTORIES, Reason.MOVED, Reason.NO_SNAPSHOT, Reason.DAMAGED)


class State(StrEnum):
    """What the members make of a history.  ``backup list`` prints the values."""

    CURRENT = "current"
    """The members of its cluster would restore it."""
    UNDECIDED = "undecided"
    """Nothing has replaced it, but its members would wait for an operator."""
    MOVED = "moved"
    """A descendant has continued it with another token or other seeds, which may have been a drill."""
    REPLACED = "replaced"
    REJECTED = "rejected"
    """``backup keep`` has preferred another history."""


class Standing(NamedTuple):
    """
    The result of the rule for one history.

    Attributes:
        successor_id: A timeline of the descendant, if the history is replaced or has moved.
        timeline_to_keep: The argument with which ``backup keep`` would make it current, if that can.
        missing_key: Names a key that ``backup keep`` needs first.
    """

    state: State
    successor_id: str = ""
    timeline_to_keep: str = ""
    missing_key: str = ""


def find_standings(whole: TargetFacts, clusters: Sequence[TargetFacts]) -> list[Standing]:
    """
    Return the standing of each history.  All facts must have the same histories in the same order.

    Args:
        whole: The facts about all clusters together.
        clusters: What a member of each cluster would see.
    """
    losses = [Situation(target=facts) for facts in clusters]
    standings = []
    for position, history in enumerate(whole.histories):
        # The members of one history can have different seeds, as after one has joined a static cluster.
        views = [(loss, own) for loss in losses if (own := loss.target.histories[position]).is_ours]
        standing = _find_state(whole, history, views)
        # One view is enough to replace a history.  Another view may be that of a removed seed, whose
        # timeline has the old list of seeds for ever, and which takes the descendant for another cluster's.
        if standing.state is not State.REPLACED:
            standing = _add_keep_offer(standing, views)
        standings.append(standing)
    return standings


def _add_keep_offer(standing: Standing, views: Sequence[tuple[Situation, HistoryFacts]]) -> Standing:
    for loss, own in views:
        if _would_keep_help(loss, own):
            missing_key = loss.target.key_needed_to_keep(own)
            return standing._replace(timeline_to_keep=own.our_timeline_id, missing_key=missing_key)
    return standing


def _find_state(
    whole: TargetFacts, history: HistoryFacts, views: Sequence[tuple[Situation, HistoryFacts]]
) -> Standing:
    for loss, own in views:
        if successor := loss.successor_of(own):
            return Standing(State.REPLACED, successor.timeline_ids[0])
    # A choice also rejects a drill with another token, unless that was chosen for its own cluster.
    is_kept = any(keep.kept_timeline_id in history.timeline_ids for keep in whole.keeps)
    keeps = [keep for loss, _ in views for keep in loss.target.keeps] if is_kept else whole.keeps
    if any(map(history.is_replaced_by_keep, keeps)):
        return Standing(State.REJECTED)
    if any(_would_restore(loss, own) for loss, own in views):
        return Standing(State.CURRENT)
    if successor := Situation(target=whole).successor_of(history):
        return Standing(State.MOVED, successor.timeline_ids[0])
    return Standing(State.UNDECIDED)


def _would_restore(loss: Situation, history: HistoryFacts) -> bool:
    return decide(loss).action is Action.RESTORE and loss.chosen is history


def _would_keep_help(loss: Situation, history: HistoryFacts) -> bool:
    if not history.has_had_snapshot:
        return False
    action, reason = decide(loss)
    return loss.chosen is not history if action is Action.RESTORE else reason in _REASONS_THAT_KEEP_ENDS
