"""The life of an HTTP/1.1 connection: every cell of the table in `lifecycle`, and the rules behind them."""

from tests.protocols.http1.ports import (
    CALL,
    HUGE_BYTES,
    LARGE_BYTES,
    LAST_CALL,
    OVERSIZED,
    PROBE,
    STALL_SECONDS,
    STREAM,
    PortCase,
)
from tests.state_table import read_state_table
from twistedetcd.protocols.grpc import response_buffers
from twistedetcd.protocols.http1 import lifecycle
from twistedetcd.protocols.http1.lifecycle import PIPELINED_BYTES_MAX, REQUEST_STALL_SECONDS, State
from twistedetcd.protocols.port_memory import UNSENT_RESPONSE_SECONDS, Reservation

TABLE = read_state_table(lifecycle, State)
REQUESTS = {
    State.RECEIVING: CALL[:-1],
    State.SERVING_API: CALL,
    State.SERVING_HTTP: PROBE,
    State.HALF_CLOSED: PROBE,
    State.STREAMING: STREAM,
    State.LINGERING: OVERSIZED,
}
INPUTS = {State.RECEIVING: CALL[-1:], State.STREAMING: b"1\r\nx\r\n"}
"""The input that continues a request. In the other states, it is a new call."""


class TableTests(PortCase):
    """Each cell brings a connection into its state, causes its event, and compares the outcome."""

    has_cached_headers = False

    def enter(self, state):
        """Return a client whose connection is in ``state``, with no other connection on the port."""
        if self.has_cached_headers:
            self.call(self.connect()).socket.is_input_closed = True
            self.run_reactor()
        if state in (State.BLOCKED, State.CLOSING):
            client = self.start_download(CALL if state is State.BLOCKED else LAST_CALL)
        elif state is State.IDLE:
            client = self.call(self.connect())
        else:
            client = self.send(self.connect(), REQUESTS[state])
        if state is State.HALF_CLOSED:
            self.half_close(client)
            self.run_reactor()
        self.assertIs(state, client.lifecycle.state)
        return client

    def input(self, client):
        self.send(client, INPUTS.get(client.lifecycle.state, CALL))

    def stall_timer(self, client):
        self.wait(REQUEST_STALL_SECONDS, 1)

    def full_port(self, client):
        if client.lifecycle.state in (State.BLOCKED, State.CLOSING):
            self.wait(UNSENT_RESPONSE_SECONDS, 1)
        self.port.connections_max = 1
        self.factory.buildProtocol(None)

    def memory_limit(self, client):
        for request in self.application.requests:
            client.socket.send_window = 0
            request.write(bytes(LARGE_BYTES))
            if self.has_cached_headers:  # such a request writes nothing before it finishes
                client.lifecycle.transport.write(bytes(LARGE_BYTES))
        self.start_download(size=LARGE_BYTES + 1000)  # the largest response is not counted
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", 1)
        self.wait(2 * STALL_SECONDS)

    def half_close(self, client):
        client.socket.is_input_closed = True

    def drain(self, client):
        client.lifecycle.drain()

    def count_progress(self):
        """Count the requests that the application has, and the bytes of their bodies."""
        return sum(1 + getattr(request, "body_bytes", 0) for request in self.application.requests)

    def check_read_waits(self, client):
        self.fill_memory()
        repeated = []
        reservation = self.application.requests[0].reserve(HUGE_BYTES, lambda: repeated.append(True))
        self.assertIs(Reservation.POSTPONED, reservation)
        self.wait(STALL_SECONDS - 1)
        self.assertEqual([], repeated)
        self.wait(2)
        self.assertEqual(([True], True), (repeated, client.is_open))

    def check_cell(self, state, event, fate):
        client = self.enter(state)
        if fate == "waits":
            self.check_read_waits(client)
            return
        progress = self.count_progress()
        getattr(self, event.replace(" ", "_").replace("-", "_"))(client)
        self.run_reactor()
        self.assertEqual(fate in ("closed", "reset"), client.socket.is_closed)
        self.assertEqual(fate == "reset", client.socket.was_reset)
        self.assertEqual((event, fate) == ("input", "unread"), bool(client.socket.input))
        self.assertEqual(fate == "parsed", event == "input" and self.count_progress() > progress)
        if fate in ("closed", "reset"):
            self.assertIs(State.CLOSED, client.lifecycle.state)
        elif fate == "finishes":
            self.assert_closes_after_one_response(client)
        elif fate != "parsed":
            self.assertIs(State[fate] if fate.isupper() else state, client.lifecycle.state)
        if fate == "queued":
            self.respond()
            self.run_reactor()
            self.assertEqual(1, len(self.application.requests))

    def assert_closes_after_one_response(self, client):
        if client.lifecycle.state is State.RECEIVING:
            self.input(client)
        self.respond()
        self.run_reactor()
        self.assertTrue(client.receive().endswith(b"\r\n\r\nok"))
        self.assertEqual((True, False), (client.socket.is_closed, client.socket.was_reset))

    def test_response_that_has_begun_is_reset_at_the_memory_limit_instead_of_waiting(self):
        self.check_cell(State.SERVING_API, "memory limit", "reset")

    def test_read_within_a_stream_waits_at_the_memory_limit(self):
        self.check_cell(State.STREAMING, "memory limit", "waits")

    def test_table_has_a_row_for_every_open_state(self):
        self.assertEqual(set(State) - {State.CLOSED}, {state for state, _ in TABLE})


def _add_cell_test(state, event, fate):
    name = f"test_{state.name}_connection_at_{event}_{fate}".lower().replace(" ", "_").replace("-", "_")
    setattr(TableTests, name, lambda self: self.check_cell(state, event, fate))


for (_state, _event), _fate in TABLE.items():
    _add_cell_test(_state, _event, _fate)


class FastPathTableTests(TableTests):
    """The same cells for calls whose headers are cached."""

    has_cached_headers = True


class RuleTests(PortCase):
    """The exceptions that the numbered rules add to the table."""

    def test_stream_is_not_read_while_its_send_buffer_is_full(self):
        client = self.send(self.connect(), STREAM)
        client.socket.send_window = 0
        self.application.requests[0].write(bytes(LARGE_BYTES))
        self.assertTrue(self.send(client, INPUTS[State.STREAMING]).socket.input)
        client.socket.send_window = 2 * LARGE_BYTES
        self.run_reactor()
        self.assertFalse(client.socket.input)

    def test_stream_stays_unread_when_its_send_buffer_empties_while_its_application_is_behind(self):
        client = self.send(self.connect(), STREAM)
        [request] = self.application.requests
        request.pauseProducing()
        request.write(bytes(LARGE_BYTES))
        self.run_reactor()
        self.assertTrue(self.send(client, INPUTS[State.STREAMING]).socket.input)
        request.resumeProducing()
        self.run_reactor()
        self.assertFalse(client.socket.input)

    def test_reading_pauses_once_enough_input_is_queued_behind_a_request(self):
        client = self.send(self.connect(), CALL)
        self.send(client, bytes(10 * PIPELINED_BYTES_MAX))
        self.assertGreaterEqual(len(client.socket.input), 8 * PIPELINED_BYTES_MAX)

    def test_half_closed_connection_is_not_evicted_while_it_has_unsent_output(self):
        self.port.connections_max = 1
        client = self.send(self.connect(), PROBE)
        client.socket.is_input_closed, client.socket.send_window = True, 0
        self.application.requests[0].write(b"the beginning")
        self.run_reactor()
        self.assertIsNone(self.factory.buildProtocol(None))

    def test_application_learns_that_a_half_closed_connection_was_evicted(self):
        self.port.connections_max = 1
        self.send(self.connect(), PROBE).socket.is_input_closed = True
        self.run_reactor()
        finished = self.application.requests.pop().notifyFinish()
        self.call(self.connect())
        self.failureResultOf(finished)

    def test_connection_closes_like_an_idle_one_until_the_first_line_is_complete(self):
        half_closed, drained = [self.send(self.connect(), CALL[:10]) for _ in range(2)]
        half_closed.socket.is_input_closed = True
        drained.lifecycle.drain()
        self.run_reactor()
        for client in (half_closed, drained):
            self.assertEqual((True, False), (client.socket.is_closed, client.socket.was_reset))
