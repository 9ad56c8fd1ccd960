"""
The client side of HTTP/2 (RFC 9113) as a sans-I/O state machine: bytes in, events and bytes out.

Frame dispatch, flow control and flood limits are shared with the server side through `BaseConnection`.
"""

from typing import Any

from twistedetcd.protocols.http2.control import BaseConnection
from twistedetcd.protocols.http2.floods import EMPTY_DATA_FRAME_LIMIT
from twistedetcd.protocols.http2.framing import (
    CACHED_HEADER_BLOCKS_MAX,
    DATA,
    END_STREAM,
    FRAME_BYTES_MAX,
    PADDED,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    SETTINGS_ENTRY_STRUCT,
    STREAM_RECEIVE_WINDOW,
    STREAMS_MAX,
    WINDOW_MAX,
    ConnectionFaultError,
    ErrorCode,
    Event,
    EventKind,
    Stream,
    StreamFaultError,
    frame,
    strip_padding,
    unpack_frame_header,
)
from twistedetcd.protocols.http2.hpack import Decoder, HeaderBlockError, HeaderListTooLargeError
from twistedetcd.protocols.http2.sending import BODY_BYTES_PER_TURN_MAX

HeaderFields = dict[bytes, bytes]
"""Decoded header fields.  If a name is repeated, the last value wins."""

TLS_ALERT_PREFIX = b"\x15\x03"
"""The first bytes of the alert that a TLS server sends to a plaintext client."""


class ClientStream(Stream):
    """
    The client-side state of one HTTP/2 stream.

    Attributes:
        half_closed: Whether the request is complete.  Part of it may still be queued by flow control.
        response_headers: The response headers; ``None`` until they arrive.
        window_growth_bytes: What the next refill adds to the receive window for good.  A small response
            ends before any refill, and so costs no frame.
    """

    initial_receive_window = receive_window = STREAM_RECEIVE_WINDOW
    window_growth_bytes = 0
    half_closed = False
    response_headers: HeaderFields | None = None


class ClientConnection(BaseConnection):
    """
    The client-side state of one HTTP/2 connection.

    Each stream produces these `EventKind` events: OPENED, with the response headers; DATA, which the caller
    acknowledges with ``acknowledge_data``; and ENDED, with the trailers, or the headers if there are none.
    RESET with REFUSED_STREAM means that the server did not process the stream.

    Attributes:
        goaway_reason: The reason given in the server's GOAWAY frame; ``None`` until one arrives.
        is_goaway_graceful: Whether that frame reported no error, and accepted at least one of our streams.
        streams_max: The server's limit on concurrent streams.
    """

    def __init__(self) -> None:
        super().__init__(STREAMS_MAX, None)
        self.goaway_reason: str | None = None
        self.is_goaway_graceful = False
        self.streams_max = STREAMS_MAX
        self._highest_stream_id = -1
        self._hpack_decoder = Decoder()
        self._header_fields_by_block: dict[bytes, HeaderFields] = {}
        # Turn off ENABLE_PUSH, and set INITIAL_WINDOW_SIZE.  A member responds to any settings with its
        # largest window, which keeps our writes in order; see `receive_window`.
        settings = SETTINGS_ENTRY_STRUCT.pack(2, 0) + SETTINGS_ENTRY_STRUCT.pack(4, STREAM_RECEIVE_WINDOW)
        self.out += [PREFACE, frame(SETTINGS, 0, 0, settings)]
        self._refill_window()

    @property
    def ready(self) -> bool:
        """Whether the server's initial SETTINGS frame has arrived."""
        return not self._is_awaiting_peer_settings

    @property
    def can_open_stream(self) -> bool:
        """Whether the concurrency limit and the remaining stream IDs allow another stream."""
        return len(self.streams) < self.streams_max and self._highest_stream_id < WINDOW_MAX - 2

    # Requests.

    def open(self, block: bytes, request: Any) -> ClientStream:
        """Open a stream with a header block that fits in one frame, and attach ``request`` to it."""
        self._highest_stream_id += 2
        stream = ClientStream(self._highest_stream_id, request, self._peer_initial_window, False)
        self.streams[stream.id] = stream
        super().send_headers(stream, block)
        return stream

    def request(self, stream: ClientStream, body: bytes, end: bool) -> None:
        """Send part of the request body, subject to flow control.  ``end`` marks the last part."""
        if stream.id not in self.streams or stream.half_closed:
            return
        stream.half_closed = end
        length = len(body)
        sendable_bytes = min(FRAME_BYTES_MAX, stream.send_window, self.send_window)
        may_send = stream.queue is None and self.output_body_bytes < BODY_BYTES_PER_TURN_MAX
        if end and may_send and length <= sendable_bytes:
            stream.send_window -= length
            self.send_window -= length
            self.output_body_bytes += length
            self.out.append(frame(DATA, END_STREAM, stream.id, body))
            return
        self.send_data(stream, body)
        if end:
            self.send_trailers(stream, b"")

    def send_headers(self, stream: Stream, block: bytes, end: bool = False) -> None:
        """End a request with an empty DATA frame instead of trailers, keeping the stream for the response."""
        if stream.id in self.streams:
            self.out.append(frame(DATA, END_STREAM, stream.id))

    # Responses.

    def open_receive_window(self, stream: Stream, length: int) -> None:
        """Let the server send ``length`` more bytes on a stream, and apply the window's growth."""
        assert isinstance(stream, ClientStream)
        growth_bytes, stream.window_growth_bytes = stream.window_growth_bytes, 0
        super().open_receive_window(stream, length + growth_bytes)

    def _on_connection_error(self, fault: ConnectionFaultError, events: list[Event]) -> None:
        self.closed = True
        events.append((EventKind.TERMINATED, None, fault))

    def _parse_frames(self, data: bytes, events: list[Event]) -> None:
        at, end = 0, len(data)
        if self._is_awaiting_peer_settings:
            self._check_server_preface(data)
        while end - at >= 9:
            high, low, kind, flags, stream_id = unpack_frame_header(data, at)
            length = high << 8 | low
            if length > FRAME_BYTES_MAX:
                raise ConnectionFaultError(
                    ErrorCode.FRAME_SIZE_ERROR, f"a frame of {length} bytes is too large"
                )
            start = at + 9
            stop = start + length
            if stop > end:
                break
            at = stop
            try:
                self._handle_frame(kind, flags, stream_id & WINDOW_MAX, data[start:stop], events)
            except StreamFaultError as fault:  # treated as a connection error (RFC 9113, 5.4.1)
                raise ConnectionFaultError(fault.code, str(fault)) from fault
        self._input_buffer = data[at:]
        self._resume_streams_and_refill_window(events)

    @staticmethod
    def _check_server_preface(data: bytes) -> None:
        """Reject a server whose first frame is not SETTINGS (RFC 9113, 3.4), based on its first bytes."""
        if data.startswith(TLS_ALERT_PREFIX):
            raise ConnectionFaultError(ErrorCode.PROTOCOL_ERROR, "the server expects TLS; use https://")
        if len(data) > 3 and (data[0] or data[3] != SETTINGS):
            raise ConnectionFaultError(
                ErrorCode.PROTOCOL_ERROR,
                f"the server does not speak HTTP/2 (it sent {data[:24]!r}); check that the endpoint is etcd",
            )

    def _on_data(self, flags: int, stream_id: int, payload: bytes, events: list[Event]) -> None:
        length = len(payload)
        self._check_stream_not_idle(stream_id, "DATA")
        self._bytes_since_window_update += length
        stream: ClientStream | None = self.streams.get(stream_id)
        if stream is None:  # the server sent this before it saw our RST_STREAM
            return
        if stream.response_headers is None:
            raise StreamFaultError(stream_id, ErrorCode.PROTOCOL_ERROR, "DATA before HEADERS")
        stream.receive_window -= length
        if stream.receive_window < 0:
            raise StreamFaultError(stream_id, ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the stream window")
        data = strip_padding(payload) if flags & PADDED else payload
        self.acknowledge_data(stream, length - len(data))
        if data:
            events.append((EventKind.DATA, stream, data))
        if flags & END_STREAM:
            self._on_response_ended(stream, stream.response_headers, events)
        elif not data:
            self._flood_token_buckets.spend_tokens(EMPTY_DATA_FRAME_LIMIT, self._last_received_at)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes, events: list[Event]) -> None:
        self._check_stream_not_idle(stream_id, "HEADERS")
        super()._on_headers(flags, stream_id, payload, events)

    def _on_header_block(self, stream_id: int, flags: int, block: bytes, events: list[Event]) -> None:
        fields = self._header_fields_by_block.get(block) or self._decode_header_block(block)
        stream: ClientStream | None = self.streams.get(stream_id)
        if stream is None:
            return
        is_last = bool(flags & END_STREAM)
        if stream.response_headers is None:
            if b":status" not in fields:
                raise StreamFaultError(stream_id, ErrorCode.PROTOCOL_ERROR, "response has no :status header")
            if fields[b":status"].startswith(b"1") and not is_last:
                return  # an interim response (RFC 9113, 8.1)
            stream.response_headers = fields
            events.append((EventKind.OPENED, stream, fields))
        elif not is_last:
            raise StreamFaultError(stream_id, ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
        if is_last:
            self._on_response_ended(stream, fields, events)

    def _decode_header_block(self, block: bytes) -> HeaderFields:
        try:
            fields = dict(self._hpack_decoder.decode(block))
        except (HeaderBlockError, HeaderListTooLargeError) as error:
            raise ConnectionFaultError(ErrorCode.COMPRESSION_ERROR, str(error)) from error
        # A change of the HPACK dynamic table makes the cached blocks stale.
        if self._hpack_decoder.has_table_changed:
            self._header_fields_by_block.clear()
        elif len(self._header_fields_by_block) < CACHED_HEADER_BLOCKS_MAX and len(block) < FRAME_BYTES_MAX:
            self._header_fields_by_block[block] = fields
        return fields

    def _on_response_ended(self, stream: ClientStream, fields: HeaderFields, events: list[Event]) -> None:
        incomplete = stream.queue is not None or not stream.half_closed
        self._remove_stream(stream.id)
        if incomplete:  # the server will not read the rest of the request
            self.out.append(frame(RST_STREAM, 0, stream.id, int(ErrorCode.CANCEL).to_bytes(4, "big")))
        events.append((EventKind.ENDED, stream, fields))

    def _on_settings(self, flags: int, stream_id: int, payload: bytes, events: list[Event]) -> None:
        super()._on_settings(flags, stream_id, payload, events)
        self.streams_max = dict(SETTINGS_ENTRY_STRUCT.iter_unpack(payload)).get(3, self.streams_max)

    def _on_goaway(self, flags: int, stream_id: int, payload: bytes, events: list[Event]) -> None:
        super()._on_goaway(flags, stream_id, payload, events)
        last_id, code = int.from_bytes(payload[:4], "big") & WINDOW_MAX, int.from_bytes(payload[4:8], "big")
        self.goaway_reason = payload[8:].decode(errors="replace") or f"code {code}"
        self.is_goaway_graceful = code == ErrorCode.NO_ERROR and min(last_id, self._highest_stream_id) > 0
        for stream in [stream for stream in self.streams.values() if stream.id > last_id]:
            self._remove_stream(stream.id)
            events.append((EventKind.RESET, stream, ErrorCode.REFUSED_STREAM))
