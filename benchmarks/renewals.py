"""
A load generator for lease keepalives; ``h2load`` does not support long-running streams.

Jobs are read as in `benchmarks.generator`: ``message`` renews the first stream's lease, and
further streams use consecutive lease IDs. Responses are validated by frame length, because the response for
an expired lease is shorter.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable

from benchmarks.blocking import RECEIVE_BYTES, TIMEOUT_SECONDS
from benchmarks.generator import Job, JobResult, serve
from benchmarks.inbox import ResponseParser, ServerFaultError, request_headers
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from twistedetcd.protocols.http2.framing import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    RST_STREAM,
    SETTINGS,
    frame,
    unpack_frame_header,
)
from twistedetcd.protocols.http2.hpack import encode

PREFIX_BYTES = 5


class KeepAliveStreams:
    """
    A sans-I/O state machine for the keepalive streams of one connection.

    Each stream has one renewal in flight, so the server's flow-control windows are assumed to stay open.

    Args:
        ids: The lease of each stream.
        renewals: How many to make over all streams; at least one on each.
        block: The header block that begins a stream.

    Attributes:
        out: Outgoing frames; the caller sends and clears them.
        response_count: Number of responses received.
        succeeded: Number of responses with a positive TTL.
        data_bytes: Total size of the DATA frames.
    """

    def __init__(self, ids: range, renewals: int, block: bytes) -> None:
        self.out: list[bytes] = []
        self.response_count = self.succeeded = self.data_bytes = 0
        self._unsent_count = renewals - len(ids)
        self._frames: dict[int, bytes] = {}
        self._sizes: dict[int, int] = {}
        self._remainder = b""
        for number, lease_id in enumerate(ids):
            message = LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
            body = b"\0" + len(message).to_bytes(4, "big") + message
            stream_id = 2 * number + 1
            self._frames[stream_id] = frame(DATA, 0, stream_id, body)
            self.out += (frame(HEADERS, END_HEADERS, stream_id, block), self._frames[stream_id])

    def receive(self, data: bytes) -> None:
        """
        Process received bytes, which may end in the middle of a frame.

        Raises:
            ServerFaultError: The server closed the connection or a stream.
        """
        if self._remainder:
            data = self._remainder + data
        at, end = 0, len(data)
        while end - at >= 9:
            high, low, kind, flags, stream_id = unpack_frame_header(data, at)
            start = at + 9
            stop = start + (high << 8 | low)
            if stop > end:
                break
            at = stop
            if kind == DATA:
                self._handle_response(stream_id, data[start:stop])
            elif flags & END_STREAM and kind == HEADERS:
                raise ServerFaultError("the server ended a stream of renewals")
            elif kind in (GOAWAY, RST_STREAM):
                raise ServerFaultError(f"unexpected frame of type {kind}")
            elif kind in (PING, SETTINGS) and not flags & ACK:
                self.out.append(frame(kind, ACK, 0, data[start:stop] if kind == PING else b""))
        self._remainder = data[at:]

    def _handle_response(self, stream_id: int, body: bytes) -> None:
        self.response_count += 1
        self.data_bytes += len(body)
        size = self._sizes.get(stream_id)
        if size is None:
            response = LeaseKeepAliveResponse.FromString(body[PREFIX_BYTES:])
            size = self._sizes[stream_id] = len(body) if response.TTL > 0 else 0
        self.succeeded += len(body) == size
        if self._unsent_count:
            self._unsent_count -= 1
            self.out.append(self._frames[stream_id])


def run(connection: socket.socket, renewals: KeepAliveStreams, count: int) -> JobResult:
    """
    Send lease renewals until ``count`` responses have arrived.

    Raises:
        ServerFaultError: The server closed the connection or a stream.
        OSError: The socket failed or timed out.
    """
    started, cpu_started = time.perf_counter(), time.process_time()
    while renewals.response_count < count:
        if renewals.out:
            connection.sendall(b"".join(renewals.out))
            renewals.out.clear()
        data = connection.recv(RECEIVE_BYTES)
        if not data:
            raise ServerFaultError("the server closed the connection")
        renewals.receive(data)
    seconds, cpu_seconds = time.perf_counter() - started, time.process_time() - cpu_started
    return JobResult(seconds, cpu_seconds, renewals.succeeded, renewals.data_bytes)


def prepare(job: Job) -> Callable[[], JobResult]:
    """Connect, build the frames, and return the function that runs the job."""
    first = LeaseKeepAliveRequest.FromString(bytes.fromhex(job.message)).ID
    block = encode(request_headers(job.path.encode(), b"127.0.0.1:%d" % job.port))
    renewals = KeepAliveStreams(range(first, first + job.streams), job.requests, block)
    connection = socket.create_connection(("127.0.0.1", job.port), TIMEOUT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(b"".join(ResponseParser().out))  # the preface, and windows that never fill

    def make_load() -> JobResult:
        with connection:
            return run(connection, renewals, job.requests)

    return make_load


if __name__ == "__main__":
    serve(prepare)
