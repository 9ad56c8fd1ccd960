"""Encoders and incremental decoders for etcd's two message streams and its snapshot requests."""

from collections.abc import Generator, Iterator
from enum import Enum

from twistedetcd.peers.limits import FRAME_LIMIT_ADVICE
from twistedetcd.raft.types import NO_MEMBER, Message, MessageType
from twistedetcd.wire import decode_entry, decode_message, encode_message

ENTRIES_PER_APPEND_MAX = 1 << 18
"""Maximum entries in one append; more than fit into etcd's batches of 1 MiB."""
_UINT64_BYTES = 8
_KEEPALIVE_RECORD, _CONTINUATION_RECORD, _FULL_MESSAGE_RECORD = b"\0", b"\1", b"\2"

_RecordParser = Generator[int, bytes, Message | None]
"""Parses one record: yields how many bytes it needs next, and returns ``None`` for a keepalive."""


class StreamType(Enum):
    """The type of an etcd Raft message stream; the value is its name in the request path."""

    MESSAGE = "message"
    APPEND = "msgapp"


def encode(stream: StreamType, message: Message) -> bytes:
    """Encode a message for a stream.  A snapshot request starts with a `StreamType.MESSAGE` record too."""
    data = encode_message(message)
    return b"".join(
        (
            _FULL_MESSAGE_RECORD if stream is StreamType.APPEND else b"",
            len(data).to_bytes(_UINT64_BYTES),
            data,
        )
    )


def encode_keepalive(stream: StreamType) -> bytes:
    """Return the record that keeps an idle stream open."""
    return (
        _KEEPALIVE_RECORD if stream is StreamType.APPEND else encode(stream, Message(MessageType.HEARTBEAT))
    )


def decode(data: bytes) -> Message:
    """Decode a message without a length prefix; raise `ValueError` if it is invalid."""
    message = decode_message(data)
    if message.snapshot is not None and message.type is not MessageType.SNAP:
        return message._replace(snapshot=None)  # etcd 3.5 puts an empty one into every message
    return message


class RaftStreamDecoder:
    """
    Splits the bytes of one stream into Raft messages.

    Args:
        stream: The kind of stream.
        bytes_max: The maximum size of a message.
        sender: The member that writes the stream; abbreviated appends omit it.
        to: The member that reads it.
    """

    def __init__(
        self, stream: StreamType, bytes_max: int, sender: int = NO_MEMBER, to: int = NO_MEMBER
    ) -> None:
        records = _RecordFormats(bytes_max, sender, to)
        self._create_record_parser = (
            records.parse_append_record if stream is StreamType.APPEND else records.parse_message_record
        )
        self._next_field_bytes = 0
        self._unparsed_bytes = bytearray()
        self._start_parsing_next_record()

    @property
    def unparsed_data(self) -> bytes:
        """The bytes that were received but not consumed yet."""
        return bytes(self._unparsed_bytes)

    def receive(self, data: bytes) -> Iterator[Message]:
        """
        Yield the messages that ``data`` completes, without keepalives.

        Raises:
            ValueError: A record is invalid or too large.  The decoder must not be used again.
        """
        buffer = self._unparsed_bytes
        buffer += data
        while len(buffer) >= self._next_field_bytes:
            field = bytes(buffer[: self._next_field_bytes])
            del buffer[: self._next_field_bytes]
            try:
                self._next_field_bytes = self._current_record_parser.send(field)
                continue
            except StopIteration as parsed:
                message = parsed.value
            self._start_parsing_next_record()
            if message is not None:
                yield message

    def _start_parsing_next_record(self) -> None:
        self._current_record_parser = self._create_record_parser()
        self._next_field_bytes = next(self._current_record_parser)


class _RecordFormats:
    """Parses records. It is separate from the decoder, with which a suspended parser would form a cycle."""

    def __init__(self, bytes_max: int, sender: int, recipient_id: int) -> None:
        self._message_bytes_max = bytes_max
        self._sender_id, self._recipient_id = sender, recipient_id
        self._previous_append_term = self._last_appended_index = 0

    def _check_message_size(self, size: int) -> int:
        if size > self._message_bytes_max:
            raise ValueError(
                f"Raft message is larger than {self._message_bytes_max} bytes; {FRAME_LIMIT_ADVICE}"
            )
        return size

    def parse_message_record(self) -> _RecordParser:
        size = self._check_message_size(int.from_bytes((yield _UINT64_BYTES)))
        message = decode((yield size))
        is_keepalive = message.type is MessageType.HEARTBEAT and message.sender == message.to == NO_MEMBER
        return None if is_keepalive else message

    def parse_append_record(self) -> _RecordParser:
        record_type = yield 1
        if record_type == _KEEPALIVE_RECORD:
            return None
        if record_type == _CONTINUATION_RECORD:
            return (yield from self._parse_continued_append())
        if record_type != _FULL_MESSAGE_RECORD:
            raise ValueError(f"unknown record type {record_type[0]} in an append stream")
        message = yield from self.parse_message_record()
        if message is not None:
            self._previous_append_term = message.term
            self._last_appended_index = message.entries[-1].index if message.entries else message.index
        return message

    def _parse_continued_append(self) -> _RecordParser:
        """Parse an append that directly follows the previous one, in the same term."""
        count = int.from_bytes((yield _UINT64_BYTES))
        if count > ENTRIES_PER_APPEND_MAX:
            raise ValueError(f"Raft message has more than {ENTRIES_PER_APPEND_MAX} entries")
        entries, total = [], 0
        for _ in range(count):
            size = int.from_bytes((yield _UINT64_BYTES))
            total = self._check_message_size(total + size)
            entries.append(decode_entry((yield size)))
        commit = int.from_bytes((yield _UINT64_BYTES))
        term, index = self._previous_append_term, self._last_appended_index
        self._last_appended_index += count
        return Message(
            MessageType.APP, self._recipient_id, self._sender_id, term, term, index, tuple(entries), commit
        )
