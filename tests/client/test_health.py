"""The table of a connection's states, executed on a real connection."""

from twisted.internet.defer import CancelledError

from tests.client.test_connection import RANGE, ConnectionCase, goaway
from twistedetcd.client import health
from twistedetcd.client.health import ConnectionState
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import RangeRequest
from twistedetcd.protocols.http2.framing import ACK, PING, frame

HEALTHY, SUSPECT, SUSPENDED, DRAINING, CLOSED = ConnectionState

TRANSITIONS = (
    # The events, of which a number is that many seconds of silence, and the resulting state.
    ((), HEALTHY),
    (("early_cancellation",), HEALTHY),
    (("timeout",), SUSPECT),
    (("timeout", 5.5), SUSPECT),
    (("timeout", 6), CLOSED),
    (("timeout", 5.5, "input", 60), HEALTHY),
    (("cancellation",), SUSPECT),
    (("cancellation", 5.5), SUSPECT),
    (("cancellation", 5.5, "input", 60), HEALTHY),
    (("cancellation", 6), SUSPENDED),
    (("cancellation", 4.5, "timeout", 0.5), SUSPENDED),
    (("cancellation", 6, 9.5), SUSPENDED),
    (("cancellation", 6, 9.5, "input", 60), HEALTHY),
    (("cancellation", 6, 10), CLOSED),
    (("cancellation", 6, 10, "input"), CLOSED),
    (("retirement",), CLOSED),
    (("call", "retirement"), DRAINING),
    (("call", "goaway"), DRAINING),
    (("call", "retirement", "end_of_call"), CLOSED),
    (("call", "cancellation", "retirement", 6), DRAINING),
    (("call", "cancellation", 6, "retirement", "input"), DRAINING),
    (("call", "timeout", "retirement", 6), CLOSED),
)


class StateTableTests(ConnectionCase):
    def start_call(self, seconds=None):
        call = self.connection.call(RANGE, RangeRequest(), seconds)
        return call.addErrback(lambda failure: failure.trap(EtcdError, CancelledError))

    def on_call(self):
        self.call_in_flight = self.start_call()

    def on_end_of_call(self):
        self.call_in_flight.cancel()

    def on_timeout(self):
        self.start_call(seconds=1)
        self.clock.advance(1)

    def on_cancellation(self):
        call = self.start_call()
        self.clock.advance(1)
        call.cancel()

    def on_early_cancellation(self):
        self.start_call().cancel()

    def on_input(self):
        self.connection.dataReceived(frame(PING, ACK, 0, b"anybody?"))

    def on_goaway(self):
        self.connection.dataReceived(goaway(last=1))

    def on_retirement(self):
        self.connection.retire()

    def test_events_lead_to_the_states_of_the_table(self):
        for events, state in TRANSITIONS:
            self.setUp()
            for event in events:
                if isinstance(event, str):
                    getattr(self, f"on_{event}")()
                else:
                    self.clock.advance(event)
            self.assertIs(state, self.connection._health.state, events)
            self.assertEqual(state is CLOSED, self.transport.disconnecting, events)
            if state is not CLOSED:
                [row] = [line for line in health.__doc__.splitlines() if line.startswith(state.name.title())]
                takes_calls = not row.split()[1].startswith("None")
                self.assertEqual(takes_calls, self.connection.can_open_stream, events)
