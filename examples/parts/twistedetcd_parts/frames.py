"""The connections of ``--peer-transport framed``: frames, queues, pings, and HTTP on the same port."""

import struct
from collections import deque
from collections.abc import Iterator
from enum import IntEnum
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol
from twisted.internet.task import LoopingCall
from twisted.logger import Logger  # noqa: TID251

HEADER = struct.Struct(">BQI")
"""A frame's kind, the number of its RPC, and the size of its body."""
QUEUE_BYTES_MAX = 16 << 20
PING_SECONDS = 1.0
SILENT_PINGS_MAX = 5

# No kind is an upper-case letter, with which every HTTP request begins.
Kind = IntEnum("Kind", "HELLO REFUSED REMOVED PING MESSAGE REQUEST RESPONSE ERROR CHUNK END")

log = Logger()


class Connection(Protocol):
    """Sends and receives frames.  It is its transport's producer, so that it knows when to queue them."""

    transport: Any

    def __init__(self, clock: Any, frame_bytes_max: int, http: Any) -> None:
        self.clock, self._frame_bytes_max = clock, frame_bytes_max
        self.closed: Deferred[None] = Deferred()
        self._http_factory = http
        self._http: Any = None
        self._input = bytearray()
        self._urgent, self._bulk = deque[bytes](), deque[bytes]()
        self._queued_bytes = self._silent_pings = 0
        self._stream: Iterator[tuple[Kind, bytes]] | None = None
        self._is_paused = self._is_closing = False
        self._pings = LoopingCall(self._ping)
        self._pings.clock = clock

    def frame_received(self, kind: Kind, number: int, body: bytes) -> None:
        """Handle a frame.  An exception closes the connection."""

    def frames_received(self) -> None:
        """Handle the end of the frames that arrived together."""

    def connectionMade(self) -> None:
        self.transport.setTcpNoDelay(True)
        self.transport.registerProducer(self, True)
        self._pings.start(PING_SECONDS, now=False)

    def dataReceived(self, data: bytes) -> None:
        factory, self._http_factory = self._http_factory, None  # Only the first byte decides.
        if factory is not None and data[:1].isupper():
            self._pings.stop()
            self.transport.unregisterProducer()
            self._http = factory.buildProtocol(self.transport.getPeer())
            self._http.makeConnection(self.transport)
        if self._http is not None:
            self._http.dataReceived(data)
            return
        self._silent_pings = 0
        self._input += data
        while len(self._input) >= HEADER.size and not self._is_closing:
            kind, number, size = HEADER.unpack_from(self._input)
            if not Kind.HELLO <= kind <= Kind.END or size > self._frame_bytes_max:
                self.abort()  # For example, a member without data has replied in HTTP.
            elif len(self._input) < HEADER.size + size:
                break
            else:
                body = bytes(self._input[HEADER.size : HEADER.size + size])
                del self._input[: HEADER.size + size]
                self.frame_received(Kind(kind), number, body)
        self.frames_received()

    def _ping(self) -> None:
        self._silent_pings += 1
        if self._silent_pings > SILENT_PINGS_MAX:
            self.abort()
        elif self._http_factory is None:  # An HTTP client must get no frame.
            self.send(Kind.PING)

    def send(self, kind: Kind, body: bytes = b"", number: int = 0, is_bulk: bool = False) -> bool:
        """Send or queue a frame, and return false if it was dropped.  Other frames overtake bulk frames."""
        # Bulk frames may fill only half of the queue, so that they cannot crowd out heartbeats.
        if self._is_closing or self._queued_bytes > (QUEUE_BYTES_MAX // 2 if is_bulk else QUEUE_BYTES_MAX):
            return False
        frame = HEADER.pack(kind, number, len(body)) + body
        (self._bulk if is_bulk else self._urgent).append(frame)
        self._queued_bytes += len(frame)
        self._flush()
        return True

    def _flush(self) -> None:
        while not self._is_paused and (queue := self._urgent or self._bulk):
            frame = queue.popleft()
            self._queued_bytes -= len(frame)
            self.transport.write(frame)

    def stream(self, frames: Iterator[tuple[Kind, bytes]]) -> None:
        """Send one frame in each reactor turn in which the peer keeps up."""
        if self._is_paused:
            self._stream = frames
        elif not self._is_closing:
            try:
                frame = next(frames, None)
            except Exception as error:
                log.warn("cannot read the snapshot: {error}", error=error)
                self.abort()
                return
            if frame is not None:
                self.send(*frame)
                self.clock.callLater(0, self.stream, frames)

    def pauseProducing(self) -> None:
        self._is_paused = True

    stopProducing = pauseProducing

    def resumeProducing(self) -> None:
        self._is_paused = False
        self._flush()
        frames, self._stream = self._stream, None
        if frames is not None:
            self.stream(frames)

    def close_with(self, kind: Kind, body: bytes = b"") -> None:
        """Send a last frame, and close the connection."""
        self.send(kind, body)
        self._is_closing = True
        # TLS does not close while a producer is registered, so pass it all queued frames now.
        self.transport.unregisterProducer()
        self.resumeProducing()
        self.transport.loseConnection()

    def abort(self) -> Deferred[None]:
        """Close the connection without waiting for the peer, and return `closed`."""
        self._is_closing = True
        self.transport.abortConnection()
        return self.closed

    def connectionLost(self, reason: Any = None) -> None:
        self._is_closing = True
        if self._pings.running:
            self._pings.stop()
        if self._http is not None:
            self._http.connectionLost(reason)
        self.closed.callback(None)
