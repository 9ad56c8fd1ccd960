"""Switches the Raft configuration when a change is applied (dissertation, 4) or a snapshot is restored."""

from twistedetcd.raft.confchange import ConfChanger, restore
from twistedetcd.raft.describe import describe
from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.progress import Progress
from twistedetcd.raft.replication import broadcast_append, maybe_commit, send_append
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, ConfChangeV2, ConfState, Role, Snapshot


def apply_conf_change(raft: Raft, change: ConfChangeV2) -> ConfState:
    """
    Apply a committed configuration change and return the new configuration.

    Raises:
        InvariantError: The change was committed, but the configuration does not allow it.
    """
    tracker = raft.tracker
    changer = ConfChanger(
        tracker.configuration, tracker.members, raft.log.last_index(), raft.empty_inflight_window
    )
    try:
        changer.change(change)
    except ConfChangeError as error:
        raise InvariantError(f"a committed configuration change is invalid: {error}") from error
    configuration, members = changer.result()
    return _switch_configuration(raft, configuration, members)


def restore_snapshot(raft: Raft, snapshot: Snapshot) -> bool:
    """
    Restore the log and configuration from a leader's snapshot; return ``False`` if it is not used.

    Raises:
        ConfChangeError: The snapshot's configuration is invalid.
    """
    # A delayed snapshot would lower the commit index and discard committed entries.
    if snapshot.index <= raft.log.committed:
        return False
    if raft.role is not Role.FOLLOWER:
        if raft.trace:
            text = "{id:x} attempted to restore snapshot as leader; should never happen"
            raft.trace("WARN", text, id=raft.id)
        raft.become_follower(raft.term + 1, NO_MEMBER)
        return False
    state = snapshot.conf_state
    if raft.id not in (*state.voters, *state.learners, *state.voters_outgoing):
        if raft.trace:
            text = (
                "{id:x} attempted to restore snapshot but it is not in the ConfState {configuration}; "
                "should never happen"
            )
            raft.trace("WARN", text, id=raft.id, configuration=describe(state))
        return False
    # The log already contains the snapshot.  Restoring it would discard the later entries, which this member
    # may have acknowledged and the leader counted towards a quorum.
    if raft.log.has_term_at_index(snapshot.index, snapshot.term):
        _trace_snapshot(raft, snapshot, "fast-forwarded commit to snapshot")
        raft.log.commit_to(snapshot.index)
        return False
    # Before anything changes, as this may raise.
    configuration, members = restore(state, snapshot.index, raft.empty_inflight_window)
    raft.log.restore(snapshot)
    _switch_configuration(raft, configuration, members)
    _trace_snapshot(raft, snapshot, "restored snapshot")
    return True


def _switch_configuration(raft: Raft, configuration: ConfState, members: dict[int, Progress]) -> ConfState:
    raft.tracker.configuration, raft.tracker.members = configuration, members
    if raft.trace:
        text = "{id:x} switched to configuration {configuration}"
        raft.trace("INFO", text, id=raft.id, configuration=describe(configuration))
    own_progress = members.get(raft.id)
    raft.is_learner = own_progress is not None and own_progress.is_learner
    if raft.role is not Role.LEADER:
        return configuration
    if own_progress is None or own_progress.is_learner:
        # By default it remains leader, without a vote, until another one is elected.
        if raft.config.step_down_on_removal:
            raft.become_follower(raft.term, NO_MEMBER)
        return configuration
    # A smaller quorum may already hold more entries, and no further response may arrive to commit them.
    if maybe_commit(raft):
        broadcast_append(raft)
    else:
        for member, progress in members.items():
            if member != raft.id:
                send_append(raft, member, progress, send_if_empty=False)
    # A target that is no longer a voter cannot campaign; do not drop proposals until the transfer times out.
    if raft.lead_transferee not in raft.tracker.voters():
        raft.lead_transferee = NO_MEMBER
    return configuration


def _trace_snapshot(raft: Raft, snapshot: Snapshot, verdict: str) -> None:
    if raft.trace:
        raft.trace(
            "INFO",
            "{id:x} [commit: {commit}, lastindex: {last}, lastterm: {last_term}] "
            + verdict
            + " [index: {index}, term: {term}]",
            id=raft.id,
            commit=raft.log.committed,
            last=raft.log.last_index(),
            last_term=raft.log.last_term(),
            index=snapshot.index,
            term=snapshot.term,
        )
