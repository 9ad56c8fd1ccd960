"""The packets of the simulated network."""

from enum import IntEnum
from typing import NamedTuple

from twistedetcd.interfaces import DirectoryIdentities
from twistedetcd.raft.types import Message
from twistedetcd.wire import decode_message

__all__ = ["Lane", "Packet"]


class Lane(IntEnum):
    """An ordered packet queue between two members; packets in different lanes may overtake each other."""

    URGENT = 0
    """Lane for heartbeats, votes, acknowledgements, ReadIndex requests and peer RPCs."""
    BULK = 1
    """Lane for the other Raft messages."""
    STREAM = 2
    """Lane for database snapshots."""


class Packet(NamedTuple):
    """
    The unit of delivery on the simulated network.

    Attributes:
        sender: The sender's id.
        to: The receiver's id.
        lane: The queue in which the packet travels.
        kind: The payload type; ``message`` for a Raft message.
        body: The payload.
        number: Identifies the peer RPC or snapshot transfer.
        chunk_number: The chunk number within a snapshot transfer.
        cluster: The id of the sender's cluster.
        directories: What a real transport sends in its handshake.
    """

    sender: int
    to: int
    lane: Lane
    kind: str
    body: bytes = b""
    number: int = 0
    chunk_number: int = 0
    cluster: int = 0
    directories: DirectoryIdentities = DirectoryIdentities()
    origin: str = ""

    @property
    def message(self) -> Message | None:
        """The decoded Raft message, or ``None`` for other kinds of packet."""
        return decode_message(self.body) if self.kind == "message" else None
