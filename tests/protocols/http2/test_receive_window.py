"""A member's connection window follows what the member reads."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, data, headers, request, window
from tests.protocols.http2.http2case import Case
from twistedetcd.protocols.http2.client import ClientConnection
from twistedetcd.protocols.http2.framing import (
    ACK,
    DEFAULT_WINDOW_BYTES,
    FRAME_BYTES_MAX,
    REQUEST_WINDOW_BYTES,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)
from twistedetcd.protocols.http2.receive_window import SMALL_WINDOW_BYTES, ReceiveWindow
from twistedetcd.protocols.http2.server import ServerConnection

KIB = 1024
MIB = 1024 * KIB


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
            policy.on_first_settings(10)
            policy.on_settings_acknowledged(10 + round_trip_seconds)
            policy.on_settings_acknowledged(20)
            policy.on_large_request(30, size - SMALL_WINDOW_BYTES)
            policy.on_half_used(30 + seconds)
            self.assertEqual(next_size, policy.size_bytes, (size, round_trip_seconds, seconds))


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

    def send(self, frames=b""):
        self.server.receive(frames, self.now)
        for sent in self.out():
            if sent.kind == WINDOW_UPDATE and not sent.stream:
                increment = int.from_bytes(sent.payload, "big")
                self.assertGreater(increment, 0)
                self.available_bytes += increment

    def send_request(self, size=FRAME_BYTES_MAX, end=True):
        self.stream_id += 2
        self.available_bytes -= size
        self.send(headers(self.stream_id, request()) + data(self.stream_id, bytes(size), end))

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

    def test_client_keeps_the_largest_window_only_if_its_own_is_as_large_as_grpcios(self):
        for own_bytes, expected_bytes in ((4 * MIB, 16 * MIB), (4 * MIB - 1, 256 * KIB)):
            self.setUp()
            self.send(window(0, own_bytes - DEFAULT_WINDOW_BYTES))
            self.assertEqual(expected_bytes, self.available_bytes)

    def test_client_that_opens_its_window_later_does_not_get_the_largest(self):
        """Go's client does that once it has received large responses."""
        self.send_request()
        self.send(window(0, 16 * MIB))
        self.assertLess(self.available_bytes, 256 * KIB)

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
