"""Busy connections share the time of a turn."""

from tests.protocols.client import data, headers, message, request, reset
from tests.protocols.portcase import ECHO, Case
from twistedetcd.protocols.grpc.server import Method
from twistedetcd.protocols.http2.keepalive import KeepalivePolicy
from twistedetcd.protocols.input_policy import InputPolicy
from twistedetcd.protocols.input_share import is_busy_read
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.util.turn_share import SHARE_SECONDS, TurnShare

CALL_SECONDS = SHARE_SECONDS / 7
"""Two reads of four calls use up the share."""


class _ManualTurns:
    """A clock whose next turn begins only when the test says so."""

    def __init__(self, clock):
        self.seconds = clock.seconds
        self._clock = clock

    def callLater(self, seconds, function, *arguments):
        self._next_turn = self._clock.callLater(1e6, function, *arguments)
        return self._next_turn

    def begin_turn(self):
        self._next_turn.reset(0)
        self._clock.advance(0)


class InputShareTests(Case):
    def setUp(self):
        super().setUp()
        self.turns = _ManualTurns(self.clock)
        self.share = TurnShare(self.turns)
        self.listen(InputPolicy(share=self.share))
        self.stream_ids = iter(range(1, 10_000, 2))

    def listen(self, policy):
        keepalive = KeepalivePolicy(interval_seconds=1, timeout_seconds=1)
        methods = {ECHO: Method(unary=self.echo_slowly)}
        self.factory = ClientPortFactory(
            self.clock, self.turn, methods, keepalive=keepalive, input_policy=policy
        )
        self.factory.doStart()

    def echo_slowly(self, call, body):
        self.clock.rightNow += CALL_SECONDS
        call.reply(body)

    def send(self, client, call_count):
        client.dataReceived(b"".join(self.call(next(self.stream_ids)) for _ in range(call_count)))
        self.end_turn()

    def start_clients(self, *call_counts):
        self.clients = [self.connect()[0] for _ in call_counts]
        for client, call_count in zip(self.clients, call_counts, strict=True):
            self.send(client, call_count)

    def paused(self):
        return [index for index, one in enumerate(self.clients) if one.transport.producerState == "paused"]

    def test_busy_connection_pauses_once_the_share_is_spent_but_gets_its_responses(self):
        self.start_clients(4, 4, 4)
        self.assertEqual([1, 2], self.paused())
        self.assertEqual(4, len(self.responses_on(self.clients[2].transport)))

    def test_quiet_connection_neither_spends_the_share_nor_waits_for_it(self):
        self.start_clients(3, 3, 3, 4, 4, 3)
        self.assertEqual([4], self.paused())

    def test_as_many_connections_as_fit_the_share_resume_in_rotation(self):
        self.start_clients(*[4] * 6)
        self.turns.begin_turn()
        self.assertEqual([3, 4, 5], self.paused())
        self.send(self.clients[1], 4)
        self.turns.begin_turn()
        self.assertEqual([1, 5], self.paused())

    def test_fewer_connections_resume_after_the_reads_of_others_have_grown(self):
        self.start_clients(4, 4, 4, 40)
        self.turns.begin_turn()
        self.assertEqual([2, 3], self.paused())

    def test_data_that_tls_delivers_after_the_pause_takes_no_second_place_in_the_rotation(self):
        self.start_clients(8)
        self.send(self.clients[0], 8)
        self.turns.begin_turn()
        self.assertEqual([], self.paused())
        self.assertFalse(self.share.has_waiting_jobs)

    def test_skipped_calls_make_a_connection_busy(self):
        self.listen(InputPolicy(share=self.share, may_skip=lambda path, message: True))
        self.start_clients(8, 0)
        self.clients[1].dataReceived(b"".join(self.call(stream) + reset(stream) for stream in (1, 3, 5, 7)))
        self.assertEqual([0, 1], self.paused())

    def test_read_is_busy_with_four_calls_or_with_two_large_requests(self):
        for size_bytes, call_count, unfinished_count, is_busy in (
            (1000, 4, 0, True),
            (16_383, 3, 1, False),
            (16_384, 2, 0, True),
            (16_384, 1, 1, True),
            (65_536, 1, 0, False),
            (65_536, 0, 1, False),
        ):
            read = (size_bytes, call_count, unfinished_count)
            self.assertEqual(is_busy, is_busy_read(*read), read)

    def test_connection_pauses_only_with_its_second_large_request(self):
        self.start_clients(8, 0)
        first_frame = message(bytes(50_000))[:16_384]
        for stream, paused in ((1, [0]), (3, [0, 1])):
            self.clients[1].dataReceived(headers(stream, request()) + data(stream, first_frame, end=False))
            self.assertEqual(paused, self.paused())

    def test_closed_connection_leaves_the_rotation(self):
        self.start_clients(8)
        self.clients[0].connectionLost()
        self.assertFalse(self.share.has_waiting_jobs)

    def test_keepalive_does_not_blame_a_paused_client(self):
        self.start_clients(8)
        self.clock.pump([0.1] * 50)
        self.assertEqual([0], self.paused())
        self.assertFalse(self.clients[0].transport.disconnecting)

    def test_port_has_no_share_by_default(self):
        self.listen(None)
        self.start_clients(40, 40)
        self.assertEqual([], self.paused())
