"""
Clients that create keys at a fixed rate, whether or not the server keeps up.

Like etcd's Go client, they obey the connection's window, drop a request that times out before it is sent,
and cancel one that times out afterwards.
"""

import selectors
import socket
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import cycle

from benchmarks.client.blocking import RECEIVE_BYTES
from benchmarks.client.codec import ResponseParser, ServerFaultError, request_frames, request_headers
from benchmarks.client.messages import TXN
from twistedetcd.pb.queues import create_revision_equals
from twistedetcd.pb.rpc_pb2 import TxnRequest
from twistedetcd.protocols.grpc.calls import MESSAGE_PREFIX_BYTES
from twistedetcd.protocols.http2.framing import RST_STREAM, ErrorCode, frame
from twistedetcd.protocols.http2.hpack import encode

TIMEOUT_SECONDS = 1
TICK_SECONDS = 0.005
_KEY_FORMAT = b"flood/%012d"
_TEMPLATE_KEY = _KEY_FORMAT % 0
_TEMPLATE = TxnRequest(
    compare=[create_revision_equals(_TEMPLATE_KEY, 0)],
    success=[{"request_put": {"key": _TEMPLATE_KEY, "value": bytes(1000)}}],
).SerializeToString()
_BODY_BYTES = MESSAGE_PREFIX_BYTES + len(_TEMPLATE)
_HEADERS = encode([*request_headers(TXN, b"127.0.0.1"), (b"grpc-timeout", b"%dS" % TIMEOUT_SECONDS)])


class _Connection:
    def __init__(self, port: int, selector: selectors.BaseSelector) -> None:
        self._port = port
        self._selector = selector
        self._waiting: deque[tuple[float, int]] = deque()
        """The deadline and key number of each request that waits for the window."""
        self._connect()

    def _connect(self) -> None:
        self._socket = socket.create_connection(("127.0.0.1", self._port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.setblocking(False)
        self._selector.register(self._socket, selectors.EVENT_READ, self)
        self._parser = ResponseParser(settings=b"")  # as Go's client does, which decides the member's window
        self._deadline_by_stream: OrderedDict[int, float] = OrderedDict()
        self._next_stream_id = 1
        self._unsent = bytearray()

    def close(self) -> None:
        self._selector.unregister(self._socket)
        self._socket.close()

    @property
    def call_count(self) -> int:
        return len(self._waiting) + len(self._deadline_by_stream)

    def start_call(self, now: float, key_number: int) -> None:
        self._waiting.append((now + TIMEOUT_SECONDS, key_number))

    def send(self, now: float) -> None:
        """Give up the calls that have timed out, and send what the window and the socket take."""
        parser = self._parser
        while self._deadline_by_stream and next(iter(self._deadline_by_stream.values())) <= now:
            stream_id, _ = self._deadline_by_stream.popitem(last=False)
            parser.out.append(frame(RST_STREAM, 0, stream_id, ErrorCode.CANCEL.to_bytes(4, "big")))
        while self._waiting and parser.window >= _BODY_BYTES:
            deadline, key_number = self._waiting.popleft()
            if deadline > now:
                message = _TEMPLATE.replace(_TEMPLATE_KEY, _KEY_FORMAT % key_number)
                parser.out.append(request_frames(self._next_stream_id, _HEADERS, message))
                parser.window -= _BODY_BYTES
                self._deadline_by_stream[self._next_stream_id] = deadline
                self._next_stream_id += 2
        self._unsent += b"".join(parser.out)
        parser.out.clear()
        if self._unsent:
            with suppress(BlockingIOError, ConnectionError):  # `receive` notices a lost connection.
                del self._unsent[: self._socket.send(self._unsent)]

    def receive(self) -> int:
        """Return how many calls have succeeded in time.  Those of a lost connection have failed."""
        try:
            data = self._socket.recv(RECEIVE_BYTES)
            if not data:
                raise ServerFaultError("the server closed the connection")
            responses = self._parser.receive(data)
        except ServerFaultError, ConnectionError:
            self.close()
            self._connect()
            return 0
        now = time.monotonic()
        return sum(self._deadline_by_stream.pop(one.stream_id, now) > now and one.ok for one in responses)


class Flood:
    """Connections to a local server, which take turns to create keys with values of 1,000 bytes."""

    def __init__(self, port: int, connection_count: int) -> None:
        self._selector = selectors.DefaultSelector()
        self._connections = [_Connection(port, self._selector) for _ in range(connection_count)]
        self._rotation = cycle(self._connections)
        self._started_count = 0

    def close(self) -> None:
        """Close the connections."""
        for connection in self._connections:
            connection.close()
        self._selector.close()

    def keep_in_flight(self, call_count: int, seconds: float) -> float:
        """Replace each call as it ends, and return the successes per second."""
        return self._run(seconds, lambda _: call_count - sum(one.call_count for one in self._connections))

    def offer(self, calls_per_second: float, seconds: float) -> float:
        """Start calls at a fixed rate, and return the successes per second."""
        first = self._started_count
        return self._run(
            seconds, lambda elapsed: first + int(elapsed * calls_per_second) - self._started_count
        )

    def _run(self, seconds: float, count_due_calls: Callable[[float], int]) -> float:
        began = time.monotonic()
        success_count = 0
        while (now := time.monotonic()) < began + seconds:
            for _ in range(count_due_calls(now - began)):
                self._started_count += 1
                next(self._rotation).start_call(now, self._started_count)
            for connection in self._connections:
                connection.send(now)
            time.sleep(TICK_SECONDS)
            success_count += sum(key.data.receive() for key, _ in self._selector.select(0))
        return success_count / (now - began)
