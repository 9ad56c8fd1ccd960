"""Encodes the messages of JSON streams as lines, and an event only once for all its watches."""

from google.protobuf.message import Message

from twistedetcd.api.http.gateway.mapping import encode
from twistedetcd.api.rpc.watchbytes import find_events_field
from twistedetcd.pb.rpc_pb2 import WatchResponse


class StreamLineEncoder:
    """
    Encodes the stream messages of one member.

    The watches of a range get the same events one after another, so only the last events are cached.
    """

    def __init__(self) -> None:
        self._events_protobuf = b""
        self._events_json = b""

    def encode(self, response_class: type[Message], message: bytes) -> bytes:
        """Return the line for a protobuf message."""
        start = find_events_field(message) if response_class is WatchResponse else len(message)
        other_fields = encode(response_class.FromString(message[:start]))
        events = message[start:]
        if not events:
            return b'{"result":%b}\n' % other_fields
        if events != self._events_protobuf:
            self._events_json = encode(WatchResponse.FromString(events)).removeprefix(b"{")
            self._events_protobuf = events
        return b'{"result":%b,%b}\n' % (other_fields.removesuffix(b"}"), self._events_json)
