"""
Computes a new configuration from the current one and a change.  Nothing is changed in place.

A change of one voter may be made at once.  Anything larger goes through a joint configuration: the current
voters become its outgoing half, the change is made to the incoming half, and leaving drops the outgoing one.
"""

from collections.abc import Mapping, Sequence

from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.progress import Inflights, Progress
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
)

type ProgressMap = dict[int, Progress]


def restore(state: ConfState, last_index: int, window: Inflights) -> tuple[ConfState, ProgressMap]:
    """
    Rebuild the configuration from a stored ``ConfState``, with fresh progress for each member.

    Raises:
        ConfChangeError: No sequence of valid changes produces this configuration.
    """
    add = ConfChangeType.ADD_NODE
    add_learner = ConfChangeType.ADD_LEARNER_NODE
    remove = ConfChangeType.REMOVE_NODE
    changer = ConfChanger(ConfState(), {}, last_index, window)
    incoming = [ConfChangeSingle(add, member) for member in state.voters]
    incoming += [ConfChangeSingle(add_learner, member) for member in state.learners]
    incoming += [ConfChangeSingle(add_learner, member) for member in state.learners_next]
    if state.voters_outgoing:
        for member in state.voters_outgoing:
            changer.simple([ConfChangeSingle(add, member)])
        outgoing = [ConfChangeSingle(remove, member) for member in state.voters_outgoing]
        changer.enter_joint(outgoing + incoming, auto_leave=state.auto_leave)
    else:
        for single in incoming:
            changer.simple([single])
    configuration, members = changer.result()
    if configuration != _sorted_conf_state(state):
        raise ConfChangeError(f"inconsistent Raft configuration: {state} restores as {configuration}")
    return configuration, members


def _sorted_conf_state(state: ConfState) -> ConfState:
    return ConfState(
        voters=tuple(sorted(state.voters)),
        learners=tuple(sorted(state.learners)),
        voters_outgoing=tuple(sorted(state.voters_outgoing)),
        learners_next=tuple(sorted(state.learners_next)),
        auto_leave=state.auto_leave,
    )


class ConfChanger:
    """
    A mutable copy of a configuration, used to compute one membership change.

    If a method raises, discard the changer; the original is unaffected.  `result` sorts the member IDs.
    """

    def __init__(
        self, configuration: ConfState, members: Mapping[int, Progress], last_index: int, window: Inflights
    ) -> None:
        """
        Args:
            configuration: The current configuration.
            members: The progress of each member in it; not changed.
            last_index: The last index of the log; new members are first probed there.
            window: The template for a new member's in-flight limits.
        """
        self._voters = set(configuration.voters)
        self._voters_outgoing = set(configuration.voters_outgoing)
        self._learners = set(configuration.learners)
        self._learners_next = set(configuration.learners_next)
        self._auto_leave_joint = configuration.auto_leave
        self._progress_by_member = {member: progress.copy() for member, progress in members.items()}
        self._last_index, self._empty_inflight_window = last_index, window
        self._check_conf_invariants()

    def result(self) -> tuple[ConfState, ProgressMap]:
        """Return the new configuration and its members, ids ascending."""
        self._check_conf_invariants()
        configuration = ConfState(
            voters=tuple(sorted(self._voters)),
            learners=tuple(sorted(self._learners)),
            voters_outgoing=tuple(sorted(self._voters_outgoing)),
            learners_next=tuple(sorted(self._learners_next)),
            auto_leave=self._auto_leave_joint,
        )
        return configuration, {
            member: self._progress_by_member[member] for member in sorted(self._progress_by_member)
        }

    def change(self, conf_change: ConfChangeV2) -> None:
        """
        Apply a configuration change, either directly or by entering or leaving joint consensus.

        Raises:
            ConfChangeError: The current configuration does not allow the change.
        """
        if conf_change.transition == ConfChangeTransition.AUTO and not conf_change.changes:
            self.leave_joint()
        elif conf_change.transition != ConfChangeTransition.AUTO or len(conf_change.changes) > 1:
            auto_leave = conf_change.transition != ConfChangeTransition.JOINT_EXPLICIT
            self.enter_joint(conf_change.changes, auto_leave=auto_leave)
        else:
            self.simple(conf_change.changes)

    def simple(self, changes: Sequence[ConfChangeSingle]) -> None:
        """Apply changes without joint consensus; at most one voter may be added or removed."""
        if self._voters_outgoing:
            raise ConfChangeError("can't apply simple config change in joint config")
        before = set(self._voters)
        self._apply_single_conf_changes(changes)
        if len(before ^ self._voters) > 1:
            raise ConfChangeError("more than one voter changed without entering joint config")

    def enter_joint(self, changes: Sequence[ConfChangeSingle], *, auto_leave: bool) -> None:
        """Enter joint consensus: keep the current voters as outgoing, and change the incoming set."""
        if self._voters_outgoing:
            raise ConfChangeError("config is already joint")
        if not self._voters:
            raise ConfChangeError("can't make a zero-voter config joint")
        self._voters_outgoing = set(self._voters)
        self._apply_single_conf_changes(changes)
        self._auto_leave_joint = auto_leave

    def leave_joint(self) -> None:
        """Leave joint consensus: drop the outgoing voters and turn ``learners_next`` into learners."""
        if not self._voters_outgoing:
            raise ConfChangeError("can't leave a non-joint config")
        for member in sorted(self._learners_next):
            self._progress_by_member[member].is_learner = True
        self._learners |= self._learners_next
        self._learners_next = set()
        for member in sorted(self._voters_outgoing - self._voters - self._learners):
            del self._progress_by_member[member]
        self._voters_outgoing = set()
        self._auto_leave_joint = False

    def _apply_single_conf_changes(self, changes: Sequence[ConfChangeSingle]) -> None:
        for single in changes:
            if single.node_id == NO_MEMBER:
                continue
            if single.type == ConfChangeType.ADD_NODE:
                self._make_voter(single.node_id)
            elif single.type == ConfChangeType.ADD_LEARNER_NODE:
                self._make_learner(single.node_id)
            elif single.type == ConfChangeType.REMOVE_NODE:
                self._remove_member(single.node_id)
            elif single.type != ConfChangeType.UPDATE_NODE:
                raise ConfChangeError(f"unexpected conf type {int(single.type)}")
        if not self._voters:
            raise ConfChangeError("removed all voters")

    def _init_member_progress(self, member: int, *, is_learner: bool) -> None:
        # Active from the start: a quorum check right after the change must not depose the leader for it.
        window = self._empty_inflight_window.empty_copy()
        self._progress_by_member[member] = Progress(
            0, max(self._last_index, 1), window, recent_active=True, is_learner=is_learner
        )

    def _make_voter(self, member: int) -> None:
        if member in self._progress_by_member:
            self._progress_by_member[member].is_learner = False
            self._learners.discard(member)
            self._learners_next.discard(member)
        else:
            self._init_member_progress(member, is_learner=False)
        self._voters.add(member)

    def _make_learner(self, member: int) -> None:
        progress = self._progress_by_member.get(member)
        if progress is None:
            self._init_member_progress(member, is_learner=True)
            self._learners.add(member)
        elif not progress.is_learner:
            self._voters.discard(member)
            # Still a voter of the outgoing half: a learner only once that half is gone.
            if member in self._voters_outgoing:
                self._learners_next.add(member)
            else:
                progress.is_learner = True
                self._learners.add(member)

    def _remove_member(self, member: int) -> None:
        self._voters.discard(member)
        self._learners.discard(member)
        self._learners_next.discard(member)
        if member not in self._voters_outgoing:
            self._progress_by_member.pop(member, None)

    def _check_conf_invariants(self) -> None:
        members = self._progress_by_member
        for member in sorted(self._voters | self._voters_outgoing | self._learners | self._learners_next):
            if member not in members:
                raise InvariantError(f"no progress for {member}")
        for member in sorted(self._learners_next):
            if member not in self._voters_outgoing:
                raise InvariantError(f"{member} is in LearnersNext, but not Voters[1]")
            if members[member].is_learner:
                raise InvariantError(f"{member} is in LearnersNext, but is already marked as learner")
        for member in sorted(self._learners):
            if member in self._voters_outgoing:
                raise InvariantError(f"{member} is in Learners and Voters[1]")
            if member in self._voters:
                raise InvariantError(f"{member} is in Learners and Voters[0]")
            if not members[member].is_learner:
                raise InvariantError(f"{member} is in Learners, but is not marked as learner")
        if not self._voters_outgoing and self._learners_next:
            raise InvariantError("cfg.LearnersNext must be nil when not joint")
        if not self._voters_outgoing and self._auto_leave_joint:
            raise InvariantError("AutoLeave must be false when not joint")
