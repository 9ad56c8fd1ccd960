"""Handlers for the driver's acknowledgements that entries or a snapshot were persisted or applied."""

from collections.abc import Sequence

from twistedetcd.raft.describe import describe
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.leader import propose
from twistedetcd.raft.sizes import entries_payload_size
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import Entry, EntryType, Message, MessageType, Role


def on_storage_append_response(raft: Raft, message: Message) -> None:
    """Mark the log up to ``message.index``, and the message's snapshot if any, as persisted."""
    if message.index:
        raft.log.unstable.stable_to(message.log_term, message.index)
    on_snapshot_saved(raft, message)


def on_snapshot_saved(raft: Raft, message: Message) -> None:
    """Mark a snapshot as persisted, which also makes it applied."""
    if message.snapshot is not None:
        raft.log.unstable.stable_snapshot_to(message.snapshot.index)
        _advance_applied_index(raft, message.snapshot.index)


def on_storage_apply_response(raft: Raft, message: Message) -> None:
    """Mark the entries of ``message`` as applied."""
    on_entries_applied(raft, message.entries)


def on_entries_applied(raft: Raft, entries: Sequence[Entry]) -> None:
    """Advance the applied index past ``entries``, and subtract their size from the uncommitted bytes."""
    if entries:
        last = entries[-1].index
        _advance_applied_index(raft, last, acknowledged_through=last)
        if raft.uncommitted_bytes:
            raft.uncommitted_bytes = max(0, raft.uncommitted_bytes - entries_payload_size(entries))


def _advance_applied_index(raft: Raft, index: int, acknowledged_through: int = 0) -> None:
    # A snapshot can overtake entries that are still being applied; their acknowledgement then comes late.
    raft.log.applied_to(max(index, raft.log.applied), acknowledged_through)
    should_auto_leave = raft.tracker.configuration.auto_leave and raft.role is Role.LEADER
    if should_auto_leave and raft.log.applied >= raft.pending_conf_index:
        _propose_leave_joint(raft)


def _propose_leave_joint(raft: Raft) -> None:
    """Propose to leave the joint configuration.  If that is dropped, the next apply proposes it again."""
    configuration = describe(raft.tracker.configuration)
    entry = Entry(0, 0, b"", EntryType.CONF_CHANGE_V2)
    try:
        propose(raft, Message(MessageType.PROP, sender=raft.id, entries=(entry,)))
    except ProposalDroppedError as error:
        if raft.trace:
            raft.trace(
                "DEBUG",
                "not initiating automatic transition out of joint configuration {configuration}: {error}",
                configuration=configuration,
                error=str(error),
            )
    else:
        if raft.trace:
            text = "initiating automatic transition out of joint configuration {configuration}"
            raft.trace("INFO", text, configuration=configuration)
