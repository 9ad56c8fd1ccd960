"""
A minimal sans-I/O gRPC codec for the blocking client, built on the HTTP/2 framing in ``protocols``.

It is fast enough to generate benchmark load and supports only what that requires: each request must fit a
stream's initial flow-control window.  Applications use `twistedetcd.protocols.http2.client` instead.
"""

from typing import NamedTuple
from urllib.parse import unquote

from twistedetcd.protocols.http2.framing import (
    ACK,
    CONTINUATION,
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY_FLAG,
    RST_STREAM,
    SETTINGS,
    SETTINGS_ENTRY_STRUCT,
    WINDOW_MAX,
    WINDOW_UPDATE,
    ErrorCode,
    frame,
    unpack_frame_header,
)
from twistedetcd.protocols.http2.hpack import Decoder, Header, HeaderBlockError, HeaderListTooLargeError

HEADER_CACHE_MAX = 1000
_OK = b"0"
_RESETS: dict[int, bytes] = {
    ErrorCode.REFUSED_STREAM: b"14",
    ErrorCode.CANCEL: b"1",
    ErrorCode.ENHANCE_YOUR_CALM: b"8",
}
"""The gRPC status for each RST_STREAM code (gRPC over HTTP/2, "Errors").  Others map to 13, INTERNAL."""
# Set INITIAL_WINDOW_SIZE, and turn off ENABLE_PUSH.
_SETTINGS = SETTINGS_ENTRY_STRUCT.pack(4, WINDOW_MAX) + SETTINGS_ENTRY_STRUCT.pack(2, 0)


class Response(NamedTuple):
    """
    The complete response to one RPC.

    Attributes:
        stream_id: The RPC's HTTP/2 stream ID.
        status: The value of ``grpc-status``; empty when the server sent none.
        text: The value of ``grpc-message``.
        body: The bytes of all DATA frames.
    """

    stream_id: int
    status: bytes
    text: bytes
    body: bytes | bytearray

    @property
    def ok(self) -> bool:
        return self.status == _OK


class ServerFaultError(Exception):
    """The server closed the connection, or sent frames that are not valid gRPC over HTTP/2."""


class CallError(Exception):
    """An RPC ended with a gRPC status other than OK."""

    def __init__(self, response: Response) -> None:
        super().__init__(f"status {response.status.decode()}: {unquote(response.text.decode())}")
        self.response = response


class ResponseParser:
    """
    A parser for the HTTP/2 frames that a gRPC server sends on one connection.

    It tracks only the connection-level window, so each request must fit a stream's initial window.

    Args:
        settings: The payload of the client's SETTINGS frame.  With the default, no window limits a response.
    """

    def __init__(self, settings: bytes = _SETTINGS) -> None:
        window = (WINDOW_MAX - DEFAULT_WINDOW_BYTES).to_bytes(4, "big")
        self.out: list[bytes] = [PREFACE, frame(SETTINGS, 0, 0, settings), frame(WINDOW_UPDATE, 0, 0, window)]
        """Outgoing frames.  The caller writes them to the socket and clears the list."""
        self.window = DEFAULT_WINDOW_BYTES
        """The connection's remaining send window in bytes.  The caller subtracts the DATA it sends."""
        self._decoder = Decoder()
        self._header_cache: dict[bytes, tuple[bytes, bytes]] = {}
        self._bodies: dict[int, bytes | bytearray] = {}
        self._remainder = b""
        self._received = 0

    def receive(self, data: bytes) -> list[Response]:
        """
        Parse a chunk of received bytes and return the responses that it completes.

        Raises:
            ServerFaultError: The server sent GOAWAY or violated the protocol.
        """
        if self._remainder:
            data = self._remainder + data
        responses: list[Response] = []
        bodies = self._bodies
        at, end = 0, len(data)
        while end - at >= 9:
            high, low, kind, flags, stream_id = unpack_frame_header(data, at)
            start = at + 9
            stop = start + (high << 8 | low)
            if stop > end:
                if stop - start > FRAME_BYTES_MAX:
                    raise ServerFaultError(f"the server sent an oversized frame of {stop - start} bytes")
                break
            at = stop
            if kind == DATA and not flags & (PADDED | END_STREAM):
                self._received += stop - start
                before = bodies.get(stream_id)
                if before is None:
                    bodies[stream_id] = data[start:stop]
                else:
                    # Append in place: a large response spans thousands of frames.
                    buffer = before if isinstance(before, bytearray) else bytearray(before)
                    buffer += data[start:stop]
                    bodies[stream_id] = buffer
            elif kind == HEADERS and flags & END_HEADERS and not flags & (PADDED | PRIORITY_FLAG):
                block = data[start:stop]
                status, text = self._header_cache.get(block) or self._fields(block)
                if flags & END_STREAM:
                    responses.append(Response(stream_id, status, text, bodies.pop(stream_id, b"")))
            elif kind == RST_STREAM:
                code = int.from_bytes(data[start:stop], "big")
                if code != ErrorCode.NO_ERROR:  # NO_ERROR follows a complete response (RFC 9113, 8.1)
                    status, text = _RESETS.get(code, b"13"), b"the server reset the stream, code %d" % code
                    responses.append(Response(stream_id, status, text, bodies.pop(stream_id, b"")))
            else:
                self._control(kind, flags, stream_id, data[start:stop])
        self._remainder = data[at:]
        if self._received > WINDOW_MAX // 4:
            self.out.append(frame(WINDOW_UPDATE, 0, 0, self._received.to_bytes(4, "big")))
            self._received = 0
        return responses

    def take_bodies(self) -> dict[int, bytes]:
        """Remove and return the data received so far on unfinished streams, keyed by stream ID."""
        bodies, self._bodies = self._bodies, {}
        return {stream_id: bytes(body) for stream_id, body in bodies.items()}

    def _fields(self, block: bytes) -> tuple[bytes, bytes]:
        try:
            headers = dict(self._decoder.decode(block))
        except (HeaderBlockError, HeaderListTooLargeError) as error:
            raise ServerFaultError(f"cannot decode the response headers: {error}") from error
        fields = headers.get(b"grpc-status", b""), headers.get(b"grpc-message", b"")
        if self._decoder.has_table_changed:  # the HPACK dynamic table changed, so cached blocks are stale
            self._header_cache.clear()
        elif len(self._header_cache) < HEADER_CACHE_MAX:
            self._header_cache[block] = fields
        return fields

    def _control(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if kind == SETTINGS:
            if not flags & ACK:
                self.out.append(frame(SETTINGS, ACK, 0))
        elif kind == PING:
            if not flags & ACK:
                self.out.append(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            if stream_id == 0:
                self.window += int.from_bytes(payload, "big")
        elif kind == GOAWAY:
            raise ServerFaultError(f"the server ended the connection: {payload[8:].decode(errors='replace')}")
        elif kind in (DATA, HEADERS, CONTINUATION):
            raise ServerFaultError(f"unexpected frame of type {kind} with flags {flags}")


def request_headers(path: bytes, authority: bytes, scheme: bytes = b"http") -> list[Header]:
    """Return the request headers that grpc-go sends, in the same order."""
    return [
        (b":method", b"POST"),
        (b":scheme", scheme),
        (b":path", path),
        (b":authority", authority),
        (b"content-type", b"application/grpc"),
        (b"user-agent", b"grpc-go/1.59.0"),
        (b"te", b"trailers"),
    ]


def request_frames(stream_id: int, block: bytes, message: bytes) -> bytes:
    """Encode a unary request as HEADERS and DATA frames within HTTP/2's default frame size limit."""
    body = b"\0" + len(message).to_bytes(4, "big") + message
    if len(body) > DEFAULT_WINDOW_BYTES:
        raise ValueError(f"a request of {len(body)} bytes exceeds the initial HTTP/2 stream window")
    pieces = [body[at : at + FRAME_BYTES_MAX] for at in range(0, len(body), FRAME_BYTES_MAX)]
    parts = [frame(HEADERS, END_HEADERS, stream_id, block)]
    parts += [frame(DATA, 0, stream_id, piece) for piece in pieces[:-1]]
    parts.append(frame(DATA, END_STREAM, stream_id, pieces[-1]))
    return b"".join(parts)
