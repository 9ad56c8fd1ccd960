"""Builds the MsgStorageAppend and MsgStorageApply messages of a Ready, and their responses."""

from collections.abc import Sequence

from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)


def storage_append_response(raft: Raft, snapshot: Snapshot | None) -> Message | None:
    """
    Build the MsgStorageAppendResp for a Ready, or return ``None`` if nothing is unstable.

    The response carries the last index of the whole log, not of this write. If Raft ignores one response
    because the term has changed, the next response therefore still covers these entries.
    """
    unstable = raft.log.unstable
    if not unstable.entries and snapshot is None:
        return None
    log_term = index = 0
    if unstable.entries:
        last = unstable.entries[-1]
        log_term, index = last.term, last.index
    # Positional arguments: naming them would cost more than the rest of this function.
    return Message(
        MessageType.STORAGE_APPEND_RESP, raft.id, APPEND_THREAD, raft.term, log_term, index, (), 0, snapshot
    )


def storage_apply_response(raft: Raft, committed: Sequence[Entry]) -> Message:
    """Build the MsgStorageApplyResp that acknowledges applied entries."""
    return Message(MessageType.STORAGE_APPLY_RESP, raft.id, APPLY_THREAD, 0, 0, 0, committed)


def build_storage_append_message(
    raft: Raft, entries: Sequence[Entry], state: HardState | None, snapshot: Snapshot | None
) -> Message | None:
    """Build the MsgStorageAppend with the state to persist and the responses to follow; ``None`` if empty."""
    if not (entries or state is not None or snapshot is not None or raft.messages_after_append):
        return None
    saved = storage_append_response(raft, snapshot)
    term, vote, commit = state if state is not None else HardState()
    return Message(
        MessageType.STORAGE_APPEND,
        to=APPEND_THREAD,
        sender=raft.id,
        term=term,
        entries=entries,
        commit=commit,
        vote=vote,
        snapshot=snapshot,
        responses=(*raft.messages_after_append, *((saved,) if saved else ())),
    )


def build_storage_apply_message(raft: Raft, committed: Sequence[Entry]) -> Message:
    """Build the MsgStorageApply that passes committed entries to the apply thread."""
    return Message(
        MessageType.STORAGE_APPLY,
        to=APPLY_THREAD,
        sender=raft.id,
        entries=committed,
        responses=(storage_apply_response(raft, committed),),
    )
