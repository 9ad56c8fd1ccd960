"""Text formats of Raft values in test vectors.  IDs in messages are hex; other numbers are decimal."""

from collections.abc import Iterable

from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.describe import message_type_name, quoted, role_name
from twistedetcd.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_MEMBER,
    ConfChangeSingle,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    ReadState,
    Ready,
    Snapshot,
)

_ENTRY_TYPE_NAMES = {
    EntryType.NORMAL: "EntryNormal",
    EntryType.CONF_CHANGE: "EntryConfChange",
    EntryType.CONF_CHANGE_V2: "EntryConfChangeV2",
}
_NAME_BY_RESERVED_ID = {NO_MEMBER: "None", APPEND_THREAD: "AppendThread", APPLY_THREAD: "ApplyThread"}
_CHANGE_TYPE_LETTERS = ("v", "r", "u", "l")


def format_ready(ready: Ready) -> str:
    """Format a Ready's non-empty fields, in the field order of etcd's ``raft.Ready``."""
    parts = []
    if ready.soft_state is not None:
        parts.append(f"Lead:{ready.soft_state.lead} State:{role_name(ready.soft_state.role)}")
    if ready.hard_state is not None:
        parts.append(f"HardState {_format_hard_state(ready.hard_state)}")
    if ready.read_states:
        parts.append(f"ReadStates [{' '.join(map(_format_read_state, ready.read_states))}]")
    if ready.entries:
        parts += ["Entries:", *map(format_entry, ready.entries)]
    if ready.snapshot is not None and ready.snapshot.index:
        parts.append(f"Snapshot {_format_snapshot(ready.snapshot)}")
    if ready.committed:
        parts += ["CommittedEntries:", *map(format_entry, ready.committed)]
    if ready.messages:
        parts += ["Messages:", *map(format_message, ready.messages)]
    if not parts:
        return "<empty Ready>"
    return f"Ready MustSync={_format_bool(ready.must_sync)}:\n" + "".join(part + "\n" for part in parts)


def format_message(message: Message, indent: str = "") -> str:
    """Format a Raft message without a trailing newline, prefixing each line with ``indent``."""
    words = [
        f"{indent}{_format_id(message.sender)}->{_format_id(message.to)} {message_type_name(message.type)}",
        f"Term:{message.term}",
        f"Log:{message.log_term}/{message.index}",
    ]
    if message.reject:
        words.append(f"Rejected (Hint: {message.reject_hint})")
    if message.commit:
        words.append(f"Commit:{message.commit}")
    if message.vote:
        words.append(f"Vote:{message.vote}")
    if len(message.entries) == 1:
        words.append(f"Entries:[{format_entry(message.entries[0])}]")
    elif message.entries:
        lines = (f"{indent}  {format_entry(entry)}" for entry in message.entries)
        words.append(_format_bracketed_lines("Entries", lines, indent))
    text = " ".join(words)
    if message.snapshot is not None and message.snapshot.index:
        text += f"\n{indent}  Snapshot: {_format_snapshot(message.snapshot)}"
    if message.responses:
        lines = (format_message(response, indent + "  ") for response in message.responses)
        text += " " + _format_bracketed_lines("Responses", lines, indent)
    return text


def format_entry(entry: Entry) -> str:
    """Format a log entry with its quoted data or its decoded configuration change."""
    kind = EntryType(entry.type)
    if kind is EntryType.NORMAL:
        payload = quoted(entry.data)
    else:
        payload = " ".join(map(_format_conf_change_single, decode_conf_change(entry).as_v2().changes))
    return f"{entry.term}/{entry.index} {_ENTRY_TYPE_NAMES[kind]}" + (" " + payload if payload else "")


def _format_conf_change_single(single: ConfChangeSingle) -> str:
    known = 0 <= single.type < len(_CHANGE_TYPE_LETTERS)
    return (_CHANGE_TYPE_LETTERS[single.type] if known else "unknown") + str(single.node_id)


def _format_hard_state(state: HardState) -> str:
    vote = f" Vote:{state.vote}" if state.vote else ""
    return f"Term:{state.term}{vote} Commit:{state.commit}"


def _format_read_state(read: ReadState) -> str:
    return f"{{{read.index} [{' '.join(map(str, read.context))}]}}"


def _format_snapshot(snapshot: Snapshot) -> str:
    return f"Index:{snapshot.index} Term:{snapshot.term} ConfState:{_format_conf_state(snapshot.conf_state)}"


def _format_conf_state(state: ConfState) -> str:
    return (
        f"Voters:{_format_id_list(state.voters)} VotersOutgoing:{_format_id_list(state.voters_outgoing)} "
        f"Learners:{_format_id_list(state.learners)} LearnersNext:{_format_id_list(state.learners_next)} "
        f"AutoLeave:{_format_bool(state.auto_leave)}"
    )


def _format_id_list(members: Iterable[int]) -> str:
    return "[" + " ".join(map(str, members)) + "]"


def _format_bracketed_lines(name: str, lines: Iterable[str], indent: str) -> str:
    return f"{name}:[\n" + "".join(line + "\n" for line in lines) + f"{indent}]"


def _format_id(member: int) -> str:
    return _NAME_BY_RESERVED_ID.get(member) or f"{member:x}"


def _format_bool(value: bool) -> str:
    return "true" if value else "false"
