"""The Raft messages that a peer transport carries, and their conversion to bytes and back."""

from twistedetcd import wire
from twistedetcd.raft.types import Message, MessageType

__all__ = ["Message", "MessageType", "decode_message", "encode_message"]


def encode_message(message: Message) -> bytes:
    """
    Return a message as bytes, with every field that a peer needs, including those of a snapshot message.

    The format is etcd's ``raftpb.Message``, so every release can decode it.  The bytes do not state their
    own length.
    """
    return wire.encode_message(message)


def decode_message(data: bytes) -> Message:
    """
    Return the message that `encode_message` has encoded.

    Raises:
        ValueError: The bytes are not a message.
    """
    return wire.decode_message(data)
