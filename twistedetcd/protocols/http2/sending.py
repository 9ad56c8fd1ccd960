"""
The sending half of an HTTP/2 connection, with flow control.

Most responses fit one DATA frame and are sent as precomputed fragments around the body.  Blocked data is
queued per stream.  When too many streams are blocked, new ones are refused; reading cannot be paused,
because only the peer's WINDOW_UPDATE frames unblock the queues.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Any

from twistedetcd.protocols.http2.framing import (
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    FRAME_BYTES_MAX,
    HEADERS,
    PRECOMPUTED_DATA_HEADER_COUNT,
    QUEUED_RESPONSE_BYTES_MAX,
    RST_STREAM,
    SEND_QUEUE_OVERHEAD_BYTES,
    ErrorCode,
    Event,
    EventKind,
    ResponseTemplate,
    SendQueue,
    Stream,
    data_frame_header_prefix,
    frame,
    pack_frame_header,
    pack_stream_id,
)

BODY_BYTES_PER_TURN_MAX = 1 << 20
"""Maximum body bytes in ``out``.  The rest waits for a later reactor turn, for fairness between streams."""
SMALL_QUEUE_BYTES_MAX = SEND_QUEUE_OVERHEAD_BYTES + 2048
"""What a blocked stream counts for at most when refusing new ones.  The layer above limits larger queues."""
_HPACK_ZERO_SIZE_UPDATE = b"\x20"  # RFC 7541, 6.3


class FrameSender:
    """
    The output buffer and open streams of a connection.

    Sending on a closed stream, which is no longer in ``streams``, does nothing.
    """

    # Beyond 30 attributes, CPython gives each connection a dictionary of its own, which is slower.
    __slots__ = (
        "_configured_streams_max",
        "_effective_streams_max",
        "_is_hpack_size_update_due",
        "_is_output_paused",
        "_sent_header_block_count",
        "_streams_ready_to_send",
        "draining",
        "has_sent_frames_since_ping",
        "has_sent_goaway",
        "out",
        "output_body_bytes",
        "queued_response_bytes",
        "send_queues",
        "send_window",
        "streams",
    )  # fmt: skip

    def __init__(self, streams_max: int) -> None:
        self.streams: dict[int, Any] = {}
        """Streams whose response is not complete, oldest first."""
        self.out: list[bytes | memoryview] = []
        """Bytes to be written, in order; the owner empties it."""
        self.output_body_bytes = 0
        """Body bytes in ``out``, without those of small responses."""
        self.has_sent_goaway = False
        """Whether a graceful GOAWAY has been sent."""
        self.draining = False
        """Whether new streams are refused."""
        self.has_sent_frames_since_ping = False
        """Whether HEADERS or DATA were sent since this flag was last cleared."""
        # The streams that are blocked only at the connection level.
        self._streams_ready_to_send: OrderedDict[int, Any] = OrderedDict()
        self.send_window = DEFAULT_WINDOW_BYTES
        self.queued_response_bytes = 0
        """Queued response bytes, plus a fixed overhead for each blocked stream."""
        self.send_queues: dict[Any, SendQueue] = {}
        """The queue of each blocked stream."""
        self._configured_streams_max = streams_max
        self._effective_streams_max = streams_max  # 0 while no new stream may begin
        self._is_output_paused = False
        self._is_hpack_size_update_due = False
        self._sent_header_block_count = 0  # by `send_headers`, which sends every response without a body

    def send_headers(self, stream: Stream, block: bytes, end: bool = False) -> None:
        """Send a header block that fits one frame, closing the stream if ``end`` is true."""
        if stream.id not in self.streams:
            return
        if self._is_hpack_size_update_due:
            # A smaller table size must be acknowledged, although the table is unused (RFC 9113, 4.3.1).
            self._is_hpack_size_update_due = False
            block = _HPACK_ZERO_SIZE_UPDATE + block
        self.has_sent_frames_since_ping = stream.has_sent_headers = True
        self._sent_header_block_count += 1
        self.out.append(frame(HEADERS, END_HEADERS | end, stream.id, block))
        if end:
            self._remove_stream(stream.id)
            self._reset_stream_after_response(stream)

    def send_data(self, stream: Stream, *parts: bytes) -> int:
        """Send body data as far as flow control allows, and return the bytes left queued on the stream."""
        if stream.id not in self.streams:
            return 0
        queue = stream.queue
        if queue is None and len(parts) == 1:
            size = len(parts[0])
            if (
                0 < size <= FRAME_BYTES_MAX
                and size <= stream.send_window
                and size <= self.send_window
                and not self._is_output_paused
                and self.output_body_bytes < BODY_BYTES_PER_TURN_MAX
            ):
                # Fast path: a small streaming message bypasses the queue.
                stream.send_window -= size
                self.send_window -= size
                self.output_body_bytes += size
                self.has_sent_frames_since_ping = True
                self.out += (pack_frame_header(size >> 8, size & 0xFF, DATA, 0, stream.id), parts[0])
                return 0
        for part in parts:
            if part:
                if queue is None:
                    queue = stream.queue = self.send_queues[stream] = SendQueue()
                    self._update_queued_bytes(stream, SEND_QUEUE_OVERHEAD_BYTES)
                queue.parts.append(part)
                queue.bytes += len(part)
                self._update_queued_bytes(stream, len(part))
        return self._send_queued_data(stream, queue) if queue is not None else 0

    def send_trailers(self, stream: Stream, block: bytes) -> None:
        """End the response with trailers, after any queued data."""
        if stream.queue is None:
            self.send_headers(stream, block, end=True)
        else:
            stream.queue.trailers = block

    def respond(self, stream: Stream, response: ResponseTemplate, prefix: bytes, body: bytes) -> None:
        """
        Send a complete response: headers, ``prefix`` and ``body`` as data, and trailers.

        Nothing is copied if the data fits one frame and both flow-control windows.
        """
        length = len(prefix) + len(body)
        if (
            length > FRAME_BYTES_MAX
            or length > stream.send_window
            or length > self.send_window
            or stream.queue is not None
            or self._is_hpack_size_update_due
            or self._is_output_paused
        ):
            self.respond_in_parts(stream, response, prefix, body)
            return
        if self.streams.pop(stream.id, None) is None:
            return
        self.has_sent_frames_since_ping = True
        self.send_window -= length
        stream_id = pack_stream_id(stream.id)
        if length < PRECOMPUTED_DATA_HEADER_COUNT:
            head_and_data = response.prefixes_by_body_length[length]
        else:
            head_and_data = response.headers_and_data_prefix(length)
            self.output_body_bytes += length
        self.out += (
            response.headers_frame_prefix,
            stream_id,
            head_and_data,
            stream_id,
            prefix,
            body,
            response.trailers_frame_prefix,
            stream_id,
            response.trailers,
        )
        if not stream.is_remote_closed:
            self._reset_stream_after_response(stream)

    def respond_in_parts(self, stream: Stream, response: ResponseTemplate, *parts: bytes) -> None:
        """Send a complete response from several body parts, without joining them first."""
        self.send_headers(stream, response.head)
        length = sum(map(len, parts))
        if (
            length <= min(BODY_BYTES_PER_TURN_MAX, stream.send_window, self.send_window)
            and self.output_body_bytes < BODY_BYTES_PER_TURN_MAX
            and stream.queue is None
            and not self._is_output_paused
            and stream.id in self.streams
        ):
            self.send_window -= length
            self.output_body_bytes += length
            self._send_data_frames(pack_stream_id(stream.id), parts)
        else:
            self.send_data(stream, *parts)
        self.send_trailers(stream, response.trailers)

    def _send_data_frames(self, stream_id: bytes, parts: Iterable[bytes]) -> None:
        """Pack parts into DATA frames, splitting large ones.  The caller has checked flow control."""
        out = self.out
        start, free_bytes = len(out), FRAME_BYTES_MAX  # of the frame that is being filled
        out += (b"", stream_id)
        for part in parts:
            pieces: Iterable[bytes | memoryview] = (part,)
            if len(part) > FRAME_BYTES_MAX:
                view = memoryview(part)
                offsets = range(free_bytes, len(part), FRAME_BYTES_MAX)
                pieces = (view[:free_bytes], *[view[at : at + FRAME_BYTES_MAX] for at in offsets])
            for piece in pieces:
                length = len(piece)
                if length > free_bytes:
                    out[start] = data_frame_header_prefix(FRAME_BYTES_MAX - free_bytes)
                    start, free_bytes = len(out), FRAME_BYTES_MAX
                    out += (b"", stream_id)
                out.append(piece)
                free_bytes -= length
        out[start] = data_frame_header_prefix(FRAME_BYTES_MAX - free_bytes)

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        """Close a stream with RST_STREAM."""
        if self._remove_stream(stream.id) is not None:
            self.out.append(frame(RST_STREAM, 0, stream.id, int(code).to_bytes(4, "big")))
            self._record_reset_stream(stream.id)

    def pause_output(self) -> None:
        """Queue all body data until `resume_output`, because the transport's buffer is full."""
        self._is_output_paused = True

    def resume_output(self) -> list[Event]:
        """Resume sending data paused by backpressure or the per-turn limit; return the WRITABLE events."""
        events: list[Event] = []
        self._is_output_paused = False
        self._resume_blocked_streams(events)
        return events

    def _send_queued_data(self, stream: Stream, queue: SendQueue) -> int:
        """Send a stream's queued data as far as flow control allows, and return the bytes left."""
        while queue.parts and stream.send_window > 0 and self._may_send_data_frame():
            self._send_next_data_frame(stream, queue)
        if queue.parts and stream.send_window > 0:
            self._streams_ready_to_send[stream.id] = stream
        return queue.bytes

    def _may_send_data_frame(self) -> bool:
        """Return whether another DATA frame may be sent in this reactor turn."""
        return (
            self.send_window > 0
            and self.output_body_bytes < BODY_BYTES_PER_TURN_MAX
            and not self._is_output_paused
        )

    def _send_next_data_frame(self, stream: Stream, queue: SendQueue) -> None:
        """Send one DATA frame from a stream's queue, and the trailers if it was the last."""
        piece = queue.take(min(FRAME_BYTES_MAX, stream.send_window, self.send_window))
        stream.send_window -= len(piece)
        self.send_window -= len(piece)
        self._update_queued_bytes(stream, -len(piece))
        self.output_body_bytes += len(piece)
        self.has_sent_frames_since_ping = True
        self.out.append(frame(DATA, 0, stream.id, piece))
        if not queue.parts:
            self.discard_queue(stream)
            if queue.trailers is not None:
                self.send_headers(stream, queue.trailers, end=True)

    def _resume_blocked_streams(self, events: list[Event]) -> None:
        """Serve the waiting streams round-robin, one frame each, so that none waits for a whole response."""
        while self._streams_ready_to_send and self._may_send_data_frame():
            _, stream = self._streams_ready_to_send.popitem(last=False)
            if stream.send_window <= 0:
                continue  # its WINDOW_UPDATE makes it ready again
            self._send_next_data_frame(stream, stream.queue)
            if stream.queue is None:
                if stream.id in self.streams:
                    events.append((EventKind.WRITABLE, stream, None))
            elif stream.send_window > 0:
                self._streams_ready_to_send[stream.id] = stream

    @property
    def ready(self) -> bool:
        """Whether flow control allows any stream to send queued data."""
        return bool(self._streams_ready_to_send) and self.send_window > 0

    def _remove_stream(self, stream_id: int) -> Any:
        """Remove a stream and its queue; return the stream, or ``None`` if it is unknown."""
        stream = self.streams.pop(stream_id, None)
        if stream is not None and stream.queue is not None:
            self.discard_queue(stream)
        return stream

    def discard_queue(self, stream: Stream) -> None:
        """Drop a stream's unsent data and trailers, if it has any."""
        queue = self.send_queues.pop(stream, None)
        if queue is not None:
            stream.queue = None
            self._streams_ready_to_send.pop(stream.id, None)
            self._update_queued_bytes(stream, -queue.bytes - SEND_QUEUE_OVERHEAD_BYTES)

    def count_stalls(self) -> None:
        """Update ``stalled_checks`` of each queue.  Less than a frame is no progress."""
        is_sending = any(queue.sent_bytes >= FRAME_BYTES_MAX for queue in self.send_queues.values())
        for stream, queue in self.send_queues.items():
            # A stream with an open window only waits for its turn, unless the whole connection has stalled.
            if queue.sent_bytes >= FRAME_BYTES_MAX or (is_sending and stream.send_window > 0):
                queue.sent_bytes = queue.stalled_checks = 0
            else:
                queue.stalled_checks += 1
                queue.free_sent_data()

    def _record_reset_stream(self, stream_id: int) -> None:
        """Record a locally reset stream, on which the peer may still be sending."""
        raise NotImplementedError

    def _reset_stream_after_response(self, stream: Stream) -> None:
        """Tell a peer that is still sending to stop, as the response is complete (RFC 9113, 8.1)."""
        if not stream.is_remote_closed:
            self.out.append(frame(RST_STREAM, 0, stream.id, int(ErrorCode.NO_ERROR).to_bytes(4, "big")))
            self._record_reset_stream(stream.id)

    @property
    def has_too_many_blocked_streams(self) -> bool:
        """Whether so many streams are blocked that even small responses fill the buffer."""
        small_bytes = min(self.queued_response_bytes, len(self.send_queues) * SMALL_QUEUE_BYTES_MAX)
        return small_bytes > QUEUED_RESPONSE_BYTES_MAX

    def _update_queued_bytes(self, stream: Stream, change: int) -> None:
        self.queued_response_bytes += change
        if (budget := stream.send_budget) is not None:
            if stream.queue is None:
                budget.release(stream)
            else:
                budget.hold(stream, stream.queue.bytes + SEND_QUEUE_OVERHEAD_BYTES)
        refusing = self.draining or (
            self.queued_response_bytes > QUEUED_RESPONSE_BYTES_MAX and self.has_too_many_blocked_streams
        )
        self._effective_streams_max = 0 if refusing else self._configured_streams_max
