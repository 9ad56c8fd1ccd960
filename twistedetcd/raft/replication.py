"""How a leader appends to its log, sends it to the members, and commits it (raft paper, 5.3 and 5.4)."""

from collections.abc import Sequence

from twistedetcd.raft.errors import (
    InvariantError,
    LogCompactedError,
    LogUnavailableError,
    SnapshotTemporarilyUnavailableError,
)
from twistedetcd.raft.progress import Progress, ProgressState
from twistedetcd.raft.reads import start_deferred_reads
from twistedetcd.raft.sizes import entries_payload_size
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import Entry, Message, MessageType, Snapshot


def append_as_leader(raft: Raft, entries: Sequence[Entry]) -> bool:
    """
    Append a leader's entries, numbered by the caller from the end of its log.

    The leader's own acknowledgement, a message to itself, waits until they are saved.

    Returns:
        ``False``, and nothing was appended, when too much is uncommitted.
    """
    if not _reserve_uncommitted_bytes(raft, entries):
        if raft.trace:
            text = (
                "{id:x} appending new entries to log would exceed uncommitted entry size limit; "
                "dropping proposal"
            )
            raft.trace("WARN", text, id=raft.id)
        return False
    raft.queue_append_response(raft.id, raft.log.append(entries))
    return True


def _reserve_uncommitted_bytes(raft: Raft, entries: Sequence[Entry]) -> bool:
    bytes_max = raft.config.max_uncommitted_bytes
    if bytes_max:
        size = entries_payload_size(entries)
        # The first proposal passes whatever its size, and empty entries always do: a leader needs one.
        if raft.uncommitted_bytes and size and raft.uncommitted_bytes + size > bytes_max:
            return False
        raft.uncommitted_bytes += size
    return True


def maybe_commit(raft: Raft) -> bool:
    """Commit quorum-replicated entries; return whether the commit index rose.  The caller broadcasts it."""
    if not raft.log.maybe_commit(raft.tracker.committed(), raft.term):
        return False
    start_deferred_reads(raft)
    return True


def broadcast_append(raft: Raft) -> None:
    """Send each member the entries it lacks, or at least the commit index."""
    for member, progress in raft.tracker.members.items():
        if member != raft.id:
            send_append(raft, member, progress)


def repeat_probe(raft: Raft, to: int, progress: Progress) -> None:
    """
    Probe a paused member again, without entries, and keep it paused.

    The last probe may be lost, or merely still in flight.  Every read causes a heartbeat response and so a
    repetition: with entries, the copies would fill a distant member's link faster than it drains.  The
    response to an empty append shows just as well where the logs match.
    """
    progress.append_flow_paused = False
    send_append(raft, to, progress, with_entries=False)
    # Otherwise the next proposal would send the entries again.
    progress.append_flow_paused = True


def send_append(
    raft: Raft, to: int, progress: Progress, *, send_if_empty: bool = True, with_entries: bool = True
) -> bool:
    """
    Send one append, or the snapshot when the log does not go back far enough.

    Args:
        raft: A leader.
        to: The member to send to.
        progress: That member's progress.
        send_if_empty: Send even without entries, to probe or to convey the commit index.
        with_entries: Whether the append may carry entries.

    Returns:
        Whether something was sent.
    """
    has_entries = with_entries and progress.next <= raft.log.last_index()
    if not (has_entries or send_if_empty) or progress.is_paused():
        return False
    previous = progress.next - 1
    try:
        previous_term = raft.log.term(previous)
    except LogCompactedError, LogUnavailableError:
        return _send_snapshot(raft, to, progress)
    entries: Sequence[Entry] = ()
    # With a full window an empty append is still sent: its response reveals lost entries.
    if has_entries and (progress.state is not ProgressState.REPLICATE or not progress.inflights.is_full()):
        try:
            entries = raft.log.entries(progress.next, raft.config.max_bytes_per_message)
        except LogCompactedError:
            return send_if_empty and _send_snapshot(raft, to, progress)
    if not entries and not send_if_empty:
        return False
    commit = raft.log.committed
    # Queued as `Raft.send` does, without its checks, which the write path does not need.
    raft.messages.append(
        Message(MessageType.APP, to, raft.id, raft.term, previous_term, previous, entries, commit)
    )
    progress.record_sent_entries(len(entries), entries_payload_size(entries) if entries else 0)
    progress.sent_commit_index = commit
    return True


def _send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    # A snapshot is as large as the database; do not build one for a member that is probably down.
    if not progress.recent_active:
        if raft.trace:
            raft.trace("DEBUG", "ignore sending snapshot to {to:x} since it is not recently active", to=to)
        return False
    snapshot = _snapshot_to_send(raft, to)
    if snapshot is None:
        return False
    if raft.trace:
        raft.trace(
            "DEBUG",
            "{id:x} [firstindex: {first}, commit: {commit}] sent snapshot[index: {index}, term: {term}] "
            "to {to:x} [{progress}]",
            id=raft.id,
            first=raft.log.first_index(),
            commit=raft.log.committed,
            index=snapshot.index,
            term=snapshot.term,
            to=to,
            progress=str(progress),
        )
    progress.become_snapshot(snapshot.index)
    if raft.trace:
        text = "{id:x} paused sending replication messages to {to:x} [{progress}]"
        raft.trace("DEBUG", text, id=raft.id, to=to, progress=str(progress))
    raft.send(Message(MessageType.SNAP, to=to, snapshot=snapshot))
    return True


def _snapshot_to_send(raft: Raft, to: int) -> Snapshot | None:
    if raft.log.unstable.snapshot is not None:
        return raft.log.unstable.snapshot
    try:
        snapshot = raft.config.storage.snapshot()
    except SnapshotTemporarilyUnavailableError:
        if raft.trace:
            text = "{id:x} failed to send snapshot to {to:x} because snapshot is temporarily unavailable"
            raft.trace("DEBUG", text, id=raft.id, to=to)
        return None
    if not snapshot.index:
        raise InvariantError(f"the log is compacted, but there is no snapshot to send to {to:x}")
    return snapshot
