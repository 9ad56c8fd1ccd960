"""
Validation of Raft messages from other members.

The handlers trust their input, and an invariant violation stops the member.  A faulty peer must not cause
that, so invalid messages are rejected here with a recoverable error.
"""

from twistedetcd.raft.describe import message_type_name
from twistedetcd.raft.errors import LocalMessageError, MalformedMessageError, PeerNotFoundError
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import APPEND_THREAD, APPLY_THREAD, NO_MEMBER, Message, MessageType

_STORAGE_THREAD_IDS = (APPEND_THREAD, APPLY_THREAD)
_LOCAL_MESSAGE_TYPES = frozenset(
    {
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    }
)
_RESPONSE_MESSAGE_TYPES = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.UNREACHABLE,
        MessageType.READ_INDEX_RESP,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY_RESP,
    }
)
_MESSAGE_TYPES_WITHOUT_TERM = frozenset({MessageType.PROP, MessageType.READ_INDEX})
_MESSAGE_TYPES_WITH_OPTIONAL_TERM = frozenset({MessageType.TRANSFER_LEADER, MessageType.FORGET_LEADER})
_TYPES_SENT_BY_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})

TERM_MAX = 2**63
"""The highest term accepted from a peer; it leaves room for further elections within 64 bits."""


def validate_peer_message(raft: Raft, message: Message) -> None:
    """
    Validate a Raft message from another member.

    Raises:
        LocalMessageError: The message type is local-only.
        PeerNotFoundError: A response of a member outside the configuration.
        MalformedMessageError: No correct member would send this message.
    """
    if message.sender in _STORAGE_THREAD_IDS:
        return
    if message.type in _LOCAL_MESSAGE_TYPES:
        raise LocalMessageError
    if message.type in _RESPONSE_MESSAGE_TYPES and message.sender not in raft.tracker.members:
        raise PeerNotFoundError
    reason = _malformed_message_reason(raft, message)
    if reason:
        raise MalformedMessageError(
            f"refused {message_type_name(message.type)} from {message.sender:x}: {reason}",
        )


def _malformed_message_reason(raft: Raft, message: Message) -> str:
    kind, entries = message.type, message.entries
    if message.term > TERM_MAX:
        return f"the message term is above {TERM_MAX}"
    if kind in _MESSAGE_TYPES_WITHOUT_TERM:
        if message.term:
            return "this message type must not have a term"
        if not entries:
            return "the message has no entries"
        if kind is MessageType.READ_INDEX and len(entries) != 1:
            return "a ReadIndex request must have exactly one entry"
    elif kind not in _MESSAGE_TYPES_WITH_OPTIONAL_TERM:
        if not message.term:
            return "the message has no term"
        if message.sender == NO_MEMBER:
            return "the message has no sender"
        if kind in _TYPES_SENT_BY_LEADER and message.sender == raft.id:
            return "a leader's message names this member as its sender"
        expected_bounds = (message.index + 1, message.index + len(entries))
        if kind is MessageType.APP and entries and (entries[0].index, entries[-1].index) != expected_bounds:
            return "the message's entries do not follow its index"
    return ""
