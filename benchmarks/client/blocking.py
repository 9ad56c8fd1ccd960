"""A synchronous gRPC client for benchmarks."""

import socket
import ssl
from collections.abc import Iterator, Sequence

from benchmarks.client.codec import (
    CallError,
    Response,
    ResponseParser,
    ServerFaultError,
    request_frames,
    request_headers,
)
from twistedetcd.protocols.grpc.calls import message_prefix
from twistedetcd.protocols.http2.framing import DATA, END_HEADERS, END_STREAM, HEADERS, frame
from twistedetcd.protocols.http2.hpack import Header, encode

RECEIVE_BYTES = 1 << 18


def _open_socket(port: int, seconds: float) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), seconds)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Client:
    """
    A blocking gRPC connection to a local server.

    Its methods raise `CallError` if a status is not OK, `ServerFaultError` if the server closes the
    connection or violates the protocol, and `OSError` if socket I/O fails or times out.

    Attributes:
        metadata: Further headers of each request.
    """

    def __init__(self, port: int, timeout_seconds: float = 60.0, tls: ssl.SSLContext | None = None) -> None:
        self.socket = _open_socket(port, timeout_seconds)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.parser = ResponseParser()
        self._scheme = b"http" if tls is None else b"https"
        self._authority = b"127.0.0.1:%d" % port
        self.metadata: list[Header] = []
        self._next_id = 1
        self._flush()

    def close(self) -> None:
        self.socket.close()

    def call(self, path: bytes, message: bytes) -> bytes:
        """Make a unary RPC and return the encoded response."""
        return next(self.call_each(path, [message]))

    def call_each(self, path: bytes, messages: Sequence[bytes], streams: int = 10) -> Iterator[bytes]:
        """Frame one RPC per message; iterating sends up to ``streams`` at once and yields the responses."""
        block = self._headers(path)
        frames = [request_frames(self._new_id(), block, message) for message in messages]
        return self._exchange(frames, [5 + len(message) for message in messages], streams)

    def _exchange(self, frames: Sequence[bytes], sizes: Sequence[int], streams: int) -> Iterator[bytes]:
        parser, sent, done = self.parser, 0, 0
        while done < len(frames):
            end = min(done + streams, len(frames))
            while sent < end and sizes[sent] <= parser.window:
                parser.window -= sizes[sent]
                parser.out.append(frames[sent])
                sent += 1
            self._flush()
            for response in self.receive():
                done += 1
                yield bytes(response.body[5:])

    def stream(self, path: bytes, message: bytes, lasts: bool = False) -> Stream:
        """Start a streaming RPC. Make no unary RPC on this connection until it ends."""
        stream = Stream(self, self._new_id())
        self.parser.out.append(frame(HEADERS, END_HEADERS, stream.id, self._headers(path)))
        self.send(stream, message, lasts)
        return stream

    def send(self, stream: Stream, message: bytes, lasts: bool = True) -> None:
        """Send a request that fits in one frame, then half-close the stream unless ``lasts`` is true."""
        body = message_prefix(len(message)) + message
        while self.parser.window < len(body):
            self.receive()
        self.parser.window -= len(body)
        self.parser.out.append(frame(DATA, 0 if lasts else END_STREAM, stream.id, body))
        self._flush()

    def receive(self) -> list[Response]:
        """Read from the socket once, and return the responses that the new data completes."""
        data = self.socket.recv(RECEIVE_BYTES)
        if not data:
            raise ServerFaultError("the server closed the connection")
        responses = self.parser.receive(data)
        self._flush()
        for response in responses:
            if not response.ok:
                raise CallError(response)
        return responses

    def _new_id(self) -> int:
        self._next_id += 2
        return self._next_id - 2

    def _headers(self, path: bytes) -> bytes:
        return encode(request_headers(path, self._authority, scheme=self._scheme) + self.metadata)

    def _flush(self) -> None:
        if self.parser.out:
            self.socket.sendall(b"".join(self.parser.out))
            self.parser.out.clear()


class Stream:
    """The responses of a streaming RPC, up to HTTP/2's largest window of 2 GiB. Iterate to read them all."""

    def __init__(self, client: Client, stream_id: int) -> None:
        self.id = stream_id
        self._client = client
        self._remainder = b""
        self._has_ended = False

    def receive(self) -> list[bytes]:
        """Read from the socket once and return the completed messages, if this is its only stream."""
        for response in self._client.receive():
            self._has_ended = True
            return self.split(bytes(response.body))
        return self.split(self._client.parser.take_bodies().get(self.id, b""))

    def split(self, data: bytes) -> list[bytes]:
        """Split received data into gRPC messages, buffering any incomplete message at the end."""
        data = self._remainder + data
        messages, at = [], 0
        while len(data) >= (end := at + 5 + int.from_bytes(data[at + 1 : at + 5], "big")):
            messages.append(data[at + 5 : end])
            at = end
        self._remainder = data[at:]
        return messages

    def __iter__(self) -> Iterator[bytes]:
        while not self._has_ended:
            yield from self.receive()
