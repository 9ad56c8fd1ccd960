"""Clock drift between members causes a warning, and has no other effect."""

from collections.abc import Callable
from typing import Any, cast

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.errors import TimeoutError, UnsupportedError
from twistedetcd.server.messaging.peer_rpcs import WALL_CLOCK_RPC
from twistedetcd.server.warning_list import WarningList
from twistedetcd.server.warnings.clocks import DRIFT_CHECK_INTERVAL_SECONDS, ClockDriftMonitor

UNIX_TIME = 1.7e9


class FakePeers:
    """Delivers a peer RPC to the other member's handler, with a delay in each direction."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.rpc = self
        self.handlers: dict[str, Callable[[bytes], Deferred[bytes]]] = {}
        self.other: FakePeers | None = None
        self.latency_seconds = 0.0
        self.error: Exception | None = None

    def ask(self, member: int, kind, body: bytes) -> Deferred[bytes]:
        if self.error is not None:
            return fail(self.error)
        assert self.other is not None
        done: Deferred[bytes] = Deferred()
        handler = self.other.handlers[kind.name]
        delay = self.latency_seconds
        self._clock.callLater(delay, lambda: handler(body).addCallback(self._send_response, done))
        return done

    def _send_response(self, response: bytes, done: Deferred[bytes]) -> None:
        self._clock.callLater(self.latency_seconds, done.callback, response)


class ClocksTests(SynchronousTestCase):
    """Two members, 1 and 2."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.offset = 0.0
        self.peers, other = FakePeers(self.clock), FakePeers(self.clock)
        self.peers.other = other
        self.clocks = ClockDriftMonitor(self.clock, self.wall, cast(Any, self.peers), lambda: [2], str)
        ClockDriftMonitor(self.clock, lambda: self.wall() + self.offset, cast(Any, other), lambda: [1], str)

    def wall(self) -> float:
        """The wall clock of member 1."""
        return UNIX_TIME + self.clock.seconds()

    def drift_warnings(self, offset: float = 0.0, latency_seconds: float = 0.0) -> list[tuple[str, str, str]]:
        """Return the warnings that are logged when the peer's clock is ``offset`` seconds ahead."""
        self.offset, self.peers.latency_seconds = offset, latency_seconds
        with captured_logs() as events:
            self.clocks.start()
            self.clock.advance(latency_seconds)
            self.clock.advance(latency_seconds)
            warnings = WarningList(self.clock, lambda: False)
            warnings.sources.append(self.clocks.warnings)
            warnings.poll()
        self.clocks.stop()
        self.assertEqual([], self.clock.getDelayedCalls())
        return [(event["etcd_message"], event["remote_peer_id"], event["clock_drift"]) for event in events]

    def test_clock_drift_above_one_second_is_logged_excluding_latency(self) -> None:
        message = "prober found high clock drift"
        self.assertEqual([(message, "2", "3600s")], self.drift_warnings(3600))
        self.assertEqual([(message, "2", "1.5s")], self.drift_warnings(-1.5))
        self.assertEqual([(message, "2", "2s")], self.drift_warnings(2, latency_seconds=0.4))

    def test_clock_drift_below_one_second_is_not_logged(self) -> None:
        for offset, latency in ((0.0, 0.0), (0.9, 0.0), (-0.9, 0.4), (0.0, 0.4)):
            self.assertEqual([], self.drift_warnings(offset, latency))

    def test_difference_that_the_round_trip_could_explain_is_ignored(self) -> None:
        blocked_seconds = 12
        for self.offset, warning_count in ((0, 0), (0.9, 0), (1.5, 1)):
            self.clocks.start()
            self.clock.advance(blocked_seconds)  # The peer reads its clock only afterwards.
            self.clocks.stop()
            self.assertEqual(warning_count, len(list(self.clocks.warnings())))

    def test_lead_is_how_far_this_clock_is_certainly_ahead_of_a_peer(self) -> None:
        for offset, latency, lead_seconds in ((3600, 0, 0), (0, 0.4, 0), (-60, 0, 60), (-60, 0.5, 59.5)):
            self.drift_warnings(offset, latency)
            self.assertAlmostEqual(lead_seconds, self.clocks.lead_seconds(), places=3)

    def test_peer_that_was_down_at_the_start_is_probed_as_soon_as_it_is_reached(self) -> None:
        self.offset, self.peers.error = -60.0, TimeoutError()
        self.clocks.start()
        self.peers.error = None
        self.clocks.on_peer_reached(2)
        self.clock.pump([0, 0])
        self.assertAlmostEqual(60, self.clocks.lead_seconds(), places=3)

    def test_unreachable_or_outdated_peer_causes_no_drift_warning(self) -> None:
        self.drift_warnings(3600)
        for error in (TimeoutError(), UnsupportedError("this member does not answer 'time'")):
            self.peers.error = error
            self.assertEqual([], self.drift_warnings(3600))

    def test_later_clock_drift_is_detected_by_the_next_probe(self) -> None:
        self.clocks.start()
        self.clock.pump([0, 0])
        self.offset = -5.0
        self.clock.pump([DRIFT_CHECK_INTERVAL_SECONDS, 0, 0])
        self.clocks.stop()
        self.assertEqual(["5s"], [one.log_fields["clock_drift"] for one in self.clocks.warnings()])
        self.assertEqual(8, len(self.successResultOf(self.peers.other.handlers[WALL_CLOCK_RPC.name](b""))))
