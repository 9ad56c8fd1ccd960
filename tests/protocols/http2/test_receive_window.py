"""A member's connection window follows what the member reads."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, frames, headers, message, request, window
from tests.protocols.http2.http2case import Case
from twistedetcd.protocols.grpc.server import Connection, Method
from twistedetcd.protocols.http2.client import ClientConnection
from twistedetcd.protocols.http2.framing import (
    ACK,
    DEFAULT_WINDOW_BYTES,
    FRAME_BYTES_MAX,
    PREFACE,
    REQUEST_WINDOW_BYTES,
    SETTINGS,
    SETTINGS_ENTRY_STRUCT,
    WINDOW_UPDATE,
    frame,
)
from twistedetcd.protocols.http2.receive_window import SMALL_WINDOW_BYTES, ReceiveWindow, is_starved
from twistedetcd.protocols.http2.server import ServerConnection
from twistedetcd.protocols.input_policy import InputPolicy

KIB = 1024
MIB = 1024 * KIB
GO_USER_AGENT = (b"user-agent", b"grpc-go/1.71.1")


class PolicyTests(SynchronousTestCase):
    def test_window_follows_the_time_to_read_half_of_it(self):
        for size, round_trip_seconds, seconds, next_size in (
            (MIB, 0, 0.19, 2 * MIB),
            (MIB, 0, 0.21, MIB),
            (MIB, 0, 0.59, MIB),
            (MIB, 0, 0.61, 512 * KIB),
            (MIB + 1, 0, 0.61, 512 * KIB + 1),
            (300 * KIB, 0, 60, 256 * KIB),
            (9 * MIB, 0, 0, 16 * MIB),
            (MIB, 0.7, 0.8, 2 * MIB),
            (MIB, 5, 1.19, 2 * MIB),
            (MIB, 5, 1.61, 512 * KIB),
        ):
            policy = ReceiveWindow(SMALL_WINDOW_BYTES)
            policy.on_first_settings(10, b"")
            policy.on_settings_acknowledged(10 + round_trip_seconds)
            policy.on_settings_acknowledged(20)
            policy.on_large_request(30, size - SMALL_WINDOW_BYTES)
            policy.on_half_used(30 + seconds)
            self.assertEqual(next_size, policy.size_bytes, (size, round_trip_seconds, seconds))

    def test_request_is_starved_if_it_needs_several_frames_and_has_waited(self):
        for request_bytes, waited_seconds, expected in (
            (FRAME_BYTES_MAX + 1, 0.5, True),
            (FRAME_BYTES_MAX, 60, False),
            (MIB, 0.49, False),
        ):
            self.assertEqual(expected, is_starved(request_bytes, waited_seconds), request_bytes)


class StarvedRequestTests(SynchronousTestCase):
    def increments(self, waited_seconds):
        """Return the connection's window updates for three frames of a request, which come after a wait."""
        methods = {b"/test.Echo/Unary": Method(unary=lambda call, _: call.reply(b""))}
        policy = InputPolicy(window_bytes_min=SMALL_WINDOW_BYTES)
        connection = Connection(methods, lambda: None, input_policy=policy)
        connection.receive(START + headers(1, [*request(), GO_USER_AGENT]), 100)
        connection.take_output()
        body = message(bytes(100 * KIB))
        for at in range(0, 3 * FRAME_BYTES_MAX, FRAME_BYTES_MAX):
            connection.receive(data(1, body[at : at + FRAME_BYTES_MAX], False), 100 + waited_seconds)
        sent = frames(b"".join(connection.take_output()))
        return [
            int.from_bytes(one.payload, "big") for one in sent if one.kind == WINDOW_UPDATE and not one.stream
        ]

    def test_request_that_waits_behind_its_clients_backlog_opens_the_largest_window_once(self):
        self.assertEqual([16 * MIB - SMALL_WINDOW_BYTES + FRAME_BYTES_MAX], self.increments(1))

    def test_request_that_arrives_promptly_leaves_the_window_small(self):
        self.assertEqual([], self.increments(0.1))


class ConnectionTests(Case):
    """``available_bytes`` is the connection's window as the client sees it."""

    def connect(self, preface=START, **options):
        self.server = ServerConnection(tuple, **options)
        self.available_bytes = DEFAULT_WINDOW_BYTES
        self.now = 0.0
        self.stream_id = -1
        self.send(preface)

    def setUp(self):
        self.connect(window_bytes_min=SMALL_WINDOW_BYTES)

    def send(self, sent_bytes=b""):
        self.server.receive(sent_bytes, self.now)
        for sent in self.out():
            if sent.kind == WINDOW_UPDATE and not sent.stream:
                increment = int.from_bytes(sent.payload, "big")
                self.assertGreater(increment, 0)
                self.available_bytes += increment

    def send_request(self, size=FRAME_BYTES_MAX, end=True, more_headers=(GO_USER_AGENT,)):
        self.stream_id += 2
        self.available_bytes -= size
        fields = [*request(), *more_headers]
        self.send(headers(self.stream_id, fields) + data(self.stream_id, bytes(size), end))

    def send_until_refill(self, after_seconds):
        self.now += after_seconds
        while True:
            expected_bytes = self.available_bytes - FRAME_BYTES_MAX
            self.send_request()
            if self.available_bytes > expected_bytes:
                return self.available_bytes

    def grant(self, size):
        self.send_request(end=False)
        self.server.open_receive_window(self.server.streams[self.stream_id], size)
        self.send()

    def test_window_starts_small_grows_with_fast_reads_and_shrinks_with_slow_reads(self):
        self.assertEqual(256 * KIB, self.available_bytes)
        sizes = [self.send_until_refill(seconds) // KIB for seconds in (0, 0, 0, 1, 1, 1)]
        self.assertEqual([256, 512, 1024, 512, 256, 256], sizes)

    def test_window_of_a_distant_client_grows(self):
        self.now = 0.3
        self.send(frame(SETTINGS, ACK, 0))
        self.send_until_refill(0)
        self.assertEqual(512 * KIB, self.send_until_refill(0.3))

    def test_large_request_needs_no_further_round_trip(self):
        self.grant(MIB)
        self.assertGreaterEqual(self.available_bytes, self.server.streams[1].receive_window)

    def test_ordinary_refill_of_a_stream_does_not_grow_the_window(self):
        self.grant(FRAME_BYTES_MAX)
        self.assertLess(self.available_bytes, 256 * KIB)

    def test_our_client_keeps_the_largest_window(self):
        self.connect(b"".join(ClientConnection().out), window_bytes_min=SMALL_WINDOW_BYTES)
        self.assertEqual(16 * MIB, self.available_bytes)
        self.assertEqual(16 * MIB, self.send_until_refill(60))

    def test_client_with_any_setting_has_the_largest_window_for_its_first_burst(self):
        """Node's client announces only the default window of a stream."""
        settings = frame(SETTINGS, 0, 0, SETTINGS_ENTRY_STRUCT.pack(4, DEFAULT_WINDOW_BYTES))
        self.connect(PREFACE + settings, window_bytes_min=SMALL_WINDOW_BYTES)
        self.assertEqual(16 * MIB, self.available_bytes)
        self.assertEqual(16 * MIB, self.send_until_refill(60))

    def test_client_without_settings_keeps_the_small_window_only_if_it_is_gos(self):
        for more_headers, expected_bytes in (
            ([GO_USER_AGENT], 256 * KIB),
            ([(b"user-agent", b"my-program/2 grpc-go/1.71.1")], 256 * KIB),
            ([(b"user-agent", b"grpc-node-js/1.8.20")], 16 * MIB),
            ([(b"x-note", b"grpc-go/1.71.1")], 16 * MIB),
            ([], 16 * MIB),
        ):
            self.setUp()
            self.send_request(0, more_headers=more_headers)
            self.assertEqual(expected_bytes, self.available_bytes, more_headers)
            self.assertEqual(expected_bytes, self.send_until_refill(60), more_headers)

    def test_later_settings_do_not_open_the_largest_window(self):
        """Go's client sends them once it has received large responses."""
        self.send_request()
        self.send(frame(SETTINGS, 0, 0, SETTINGS_ENTRY_STRUCT.pack(4, MIB)) + window(0, 16 * MIB))
        self.assertLess(self.available_bytes, 256 * KIB)

    def test_largest_window_that_is_kept_does_not_shrink_with_slow_reads(self):
        self.server.keep_largest_window()
        self.send()
        self.assertEqual([16 * MIB] * 2, [self.send_until_refill(60) for _ in range(2)])

    def test_window_is_the_largest_by_default(self):
        self.connect()
        self.assertEqual(16 * MIB, self.available_bytes)
        self.assertEqual(16 * MIB, self.send_until_refill(60))

    def test_client_can_always_send_a_streams_window_and_never_more_than_the_largest(self):
        random = Random(1)
        for _ in range(2000):
            self.now += random.choice([0, 0, 0, 0.3])
            self.send_request(random.randrange(FRAME_BYTES_MAX))
            if random.random() < 0.002:
                self.grant(random.randrange(20 * MIB))
            self.assertTrue(REQUEST_WINDOW_BYTES <= self.available_bytes <= 16 * MIB, self.available_bytes)
