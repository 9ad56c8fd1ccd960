"""What a member learns from passing raft messages to bring forwarded writes through a leadership transfer."""

from collections.abc import Callable, Sequence

from twistedetcd.apply.request import encoded_request_id
from twistedetcd.raft.election import LEADER_TRANSFER_CONTEXT
from twistedetcd.raft.types import Entry, Message, MessageType

TRANSFER_MESSAGE_TYPES = frozenset({MessageType.TIMEOUT_NOW, MessageType.VOTE, MessageType.PROP})
"""The messages that `TransferTracker.observe` must see."""


class TransferTracker:
    """
    Notices transfers, and tracks the writes that peers forward to a stopping leader.

    Args:
        on_transfer: Called with a term that begins with a transfer.
    """

    def __init__(self, on_transfer: Callable[[int], None]) -> None:
        self._on_transfer = on_transfer
        self._is_tracking_peer_writes = False
        self._uncommitted_request_ids: set[bytes] = set()

    @property
    def has_uncommitted_peer_writes(self) -> bool:
        """Whether a tracked write would be lost if this member exited now."""
        return bool(self._uncommitted_request_ids)

    def track_peer_writes(self) -> None:
        """Track the writes that peers forward from now on, because this leader is stopping."""
        self._is_tracking_peer_writes = True
        self._uncommitted_request_ids.clear()

    def observe(self, message: Message) -> None:
        """Record a message of one of the `TRANSFER_MESSAGE_TYPES`."""
        if message.type is MessageType.PROP:
            if self._is_tracking_peer_writes:
                self._uncommitted_request_ids |= _request_ids(message.entries)
        elif message.type is MessageType.TIMEOUT_NOW:
            self._on_transfer(message.term + 1)
        elif message.context == LEADER_TRANSFER_CONTEXT:
            self._on_transfer(message.term)

    def on_committed(self, entries: Sequence[Entry]) -> None:
        """Stop tracking the writes of these entries."""
        if self._uncommitted_request_ids:
            self._uncommitted_request_ids -= _request_ids(entries)


def _request_ids(entries: Sequence[Entry]) -> set[bytes]:
    return {encoded_request_id(entry.data) for entry in entries}
