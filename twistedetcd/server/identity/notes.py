"""
Keeps a running member's `MembershipNotes`.

The member list does not say who asked for a change.  The leader therefore marks its automatic changes in a
part of the entry that etcd ignores, and each member that applies one takes a note.
"""

import json
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.members import Cluster
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.raft.types import ConfChange, ConfChangeType
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.util.logger import Logger

REPLACED_IDS_MAX = 64
AUTOMATIC_REMOVAL_CONTEXT = b"automatic"
_SELF_JOINED_FIELD = "isSelfJoined"


def encode_self_joined_context(learner: Member) -> bytes:
    """Return the context of the change that adds a learner at its own request."""
    fields = json.loads(learner.to_conf_change_context()) | {_SELF_JOINED_FIELD: True}
    return json.dumps(fields, separators=(",", ":")).encode()


class NoteKeeper:
    """
    Takes notes of the applied membership changes.

    Args:
        notes: What was saved before.
        save: Replaces the saved notes.  Successive saves complete in order.
        last_index_at_start: The end of the log when the member started.

    Attributes:
        notes: The current notes.
        held_peer_ids: The peers that are unused according to the disk.  Their Raft messages are dropped until
            that has been corrected, so that no vote or acknowledgment counts under an unused ID.
    """

    _log = Logger()

    def __init__(
        self,
        notes: MembershipNotes,
        save: Callable[[MembershipNotes], Deferred[None]],
        cluster: Cluster,
        node: RaftNode,
        last_index_at_start: int,
    ) -> None:
        self.notes = notes
        self._save = save
        self._cluster = cluster
        self._node = node
        self._last_index_at_start = last_index_at_start
        self.held_peer_ids = set(notes.unused_ids)
        self._is_unsaved = False
        self._is_saving_failing = False

    def refresh(self, seed_urls: tuple[str, ...]) -> None:
        """Note the current seeds and the members that have started, and repeat a save that has failed."""
        # Followers exchange no messages before an election, which dropping the first of them would delay.
        started_ids = {member.id for member in self._cluster.members if member.is_started}
        unused_ids = tuple(member_id for member_id in self.notes.unused_ids if member_id not in started_ids)
        self._update(self.notes._replace(seed_urls=seed_urls, unused_ids=unused_ids))

    def record_change(self, change: ConfChange) -> None:
        """Note a membership change that was applied."""
        notes, changed = self.notes, change.node_id
        member = self._cluster.member(changed)
        if member is None:
            if change.context == AUTOMATIC_REMOVAL_CONTEXT and changed not in notes.replaced_ids:
                notes = notes._replace(replaced_ids=(*notes.replaced_ids, changed)[-REPLACED_IDS_MAX:])
        elif change.type == ConfChangeType.ADD_LEARNER_NODE:
            if json.loads(change.context).get(_SELF_JOINED_FIELD):
                notes = notes._replace(self_joined_ids=(*notes.self_joined_ids, changed))
        elif self._is_new_place(change, member):
            notes = notes._replace(unused_ids=(*notes.unused_ids, changed))
            self.held_peer_ids.add(changed)
        learner_ids = {learner.id for learner in self._cluster.learners}
        self._update(
            notes._replace(
                self_joined_ids=tuple(sorted(learner_ids.intersection(notes.self_joined_ids))),
                unused_ids=tuple(
                    member_id for member_id in notes.unused_ids if not self._cluster.is_removed(member_id)
                ),
            )
        )

    def _is_new_place(self, change: ConfChange, member: Member) -> bool:
        # An entry that was in the log at the start may have been applied, and its member used, before.
        return (
            change.type == ConfChangeType.ADD_NODE
            and not json.loads(change.context).get("isPromote")
            and not member.is_started
            and member.id != self._node.raft.id
            and self._node.applied_index >= self._last_index_at_start
        )

    def record_message_from(self, peer: int) -> None:
        """Note that a held peer has sent a Raft message."""
        self._update(
            self.notes._replace(
                unused_ids=tuple(member_id for member_id in self.notes.unused_ids if member_id != peer)
            )
        )

    def _update(self, notes: MembershipNotes) -> None:
        if notes != self.notes or self._is_unsaved:
            self.notes, self._is_unsaved = notes, False
            self._save(notes).addCallbacks(lambda _: self._on_saved(notes), self._on_save_failed)

    def _on_saved(self, notes: MembershipNotes) -> None:
        if self._is_saving_failing:
            self._log.info("saved the membership notes")
        self._is_saving_failing = False
        self.held_peer_ids.intersection_update((*notes.unused_ids, *self.notes.unused_ids))

    def _on_save_failed(self, failure: Failure) -> None:
        failure.trap(OSError)
        if not self._is_saving_failing:
            self._log.warn(
                "failed to save the membership notes; retrying: {error}", error=failure.getErrorMessage()
            )
        self._is_saving_failing = self._is_unsaved = True
