"""Many callers on one connection to a port on a fake clock, as behind a proxy. Flow control is obeyed."""

from collections import Counter, deque
from dataclasses import dataclass
from math import inf

import hpack
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, frames, headers, request, window
from tests.protocols.portcase import StreamRecorder
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import message_prefix
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.http2.framing import (
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_STREAM,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    REQUEST_WINDOW_BYTES,
    RST_STREAM,
    SETTINGS,
    SETTINGS_ENTRY_STRUCT,
    WINDOW_UPDATE,
)
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn

MIB = 1 << 20
MESSAGE_BYTES_MAX = 2 * MIB
READ, WRITE, WAIT, STREAM = b"/t/Read", b"/t/Write", b"/t/Wait", b"/t/Stream"
STEP_SECONDS = 0.02
ZEROS = bytes(MIB)


@dataclass(eq=False)
class Caller:
    """One call. Its request begins with the size of the response that it wants."""

    request_bytes: int = 4
    response_bytes: int = 0
    path: bytes = READ
    sends_at_most: float = inf
    reads: bool = True
    id: int = 0
    sent: int = 0
    received: int = 0
    window: int = REQUEST_WINDOW_BYTES
    status: int | str | None = None
    error: str = ""

    @property
    def succeeded(self):
        return self.status == 0 and self.received == self.response_bytes + 5

    def next_frame(self):
        total = self.request_bytes + 5
        length = min(FRAME_BYTES_MAX, self.window, min(total, self.sends_at_most) - self.sent)
        if length <= 0 or self.status is not None:
            return b""
        start = (message_prefix(self.request_bytes) + self.response_bytes.to_bytes(4))[self.sent :]
        self.sent += length
        self.window -= length
        body = start[:length].ljust(length, b"\0")
        return data(self.id, body, end=self.sent == total and self.path != STREAM)


class Crowd:
    """Interleaves its callers' frames, like Go's client, or sends each as far as it can, like grpcio."""

    interleaves = True
    initial_window = REQUEST_WINDOW_BYTES
    settings_count = 0
    bytes_per_step = 8 * MIB
    is_frozen = False

    def __init__(self, factory):
        self.transport, self.protocol = StringTransport(), factory.buildProtocol(None)
        self.protocol.makeConnection(self.transport)
        self.protocol.dataReceived(START + window(0, 16 * MIB - DEFAULT_WINDOW_BYTES))
        self.server = list(factory.connections)[-1].grpc
        self.callers, self.senders, self.decoder = {}, deque(), hpack.Decoder()
        self.peak_request_bytes = self.peak_response_bytes = 0

    def call(self, *sizes, **behavior):
        caller = Caller(*sizes, **behavior, id=2 * len(self.callers) + 1, window=self.initial_window)
        self.callers[caller.id] = caller
        self.senders.append(caller)
        self.protocol.dataReceived(headers(caller.id, request(caller.path)))
        return caller

    def step(self):
        self.peak_response_bytes = max(
            self.peak_response_bytes, self.server.response_buffers.unread_response_bytes()
        )
        if self.is_frozen:
            return
        self.receive()
        sent_bytes = 0
        while self.senders and sent_bytes < self.bytes_per_step:
            caller = self.senders.popleft()
            if chunk := caller.next_frame():
                self.senders.insert(len(self.senders) if self.interleaves else 0, caller)
                self.protocol.dataReceived(chunk)
                sent_bytes += len(chunk)
                buffered_bytes = self.server.request_buffers.buffered_bytes
                self.peak_request_bytes = max(self.peak_request_bytes, buffered_bytes)

    def change_initial_window(self, size):
        change, self.initial_window = size - self.initial_window, size
        self.settings_count += 1
        for caller in self.callers.values():
            caller.window += change
        if change > 0:
            self.senders += self.callers.values()

    def receive(self):
        received, updates = frames(self.transport.value()), Counter()
        self.transport.clear()
        for kind, flags, stream, payload in received:
            assert kind != GOAWAY, payload
            if kind == SETTINGS and payload:
                self.change_initial_window(dict(SETTINGS_ENTRY_STRUCT.iter_unpack(payload))[4])
            if not stream:
                continue
            caller = self.callers[stream]
            if kind == WINDOW_UPDATE:
                caller.window += int.from_bytes(payload)
                self.senders.append(caller)
            elif kind == DATA:
                updates[0] += len(payload)
                if caller.reads and not caller.received:
                    updates[stream] += caller.response_bytes + 5  # for the whole message, as Go does
                caller.received += len(payload)
            elif kind == HEADERS and flags & END_STREAM:
                trailers = dict(self.decoder.decode(payload))
                caller.status, caller.error = int(trailers["grpc-status"]), trailers.get("grpc-message", "")
            elif kind == RST_STREAM and caller.status is None:
                caller.status = "reset"
        if updates:
            self.protocol.dataReceived(b"".join(window(*update) for update in updates.items()))


def write(call, body):
    whole, rest = divmod(int.from_bytes(body[:4]), MIB)
    call.reply_in_parts([ZEROS] * whole + [ZEROS[:rest]])


def read(call, body):
    size = body[:4]
    call.again = lambda: read(call, size)
    write(call, size)


class CrowdCase(SynchronousTestCase):
    """A port with the real limits, and one connection to it."""

    def setUp(self):
        self.clock, self.refusals, self.waiting, self.streams, self.crowds = Clock(), [], [], [], []
        methods = {
            READ: Method(unary=read),
            WRITE: Method(unary=write),
            WAIT: Method(unary=lambda call, body: self.waiting.append(call)),
            STREAM: Method(stream=self.open_stream),
        }
        counters = CallCounters(record_refusal=self.refusals.append)
        self.factory = ClientPortFactory(
            self.clock, Turn(self.clock), methods, message_bytes_max=MESSAGE_BYTES_MAX, counters=counters
        )
        self.factory.doStart()
        self.crowd = self.connect()

    def tearDown(self):
        for crowd in self.crowds:
            crowd.protocol.connectionLost()
        totals = self.factory.buffers.requests
        self.assertEqual(0, totals.buffered_bytes)
        self.assertEqual(0, totals.granted.used_bytes)
        self.assertEqual(0, totals.ungranted.used_bytes)
        self.assertFalse(totals.messages or totals.granted.waiting)

    def open_stream(self, call):
        self.streams.append(StreamRecorder(call))
        return self.streams[-1]

    def connect(self):
        self.crowds.append(Crowd(self.factory))
        return self.crowds[-1]

    def run_for(self, seconds, until=bool):
        for _ in range(round(seconds / STEP_SECONDS)):
            for crowd in self.crowds:
                crowd.step()
            self.clock.advance(STEP_SECONDS)
            if until():
                break

    def assert_served(self, callers, within_seconds=120):
        """Assert that the calls succeed, within a time on the fake clock."""
        self.run_for(within_seconds, until=lambda: all(one.status is not None for one in callers))
        self.assertEqual([], [one for one in callers if not one.succeeded][:3])
