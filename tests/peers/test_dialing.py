"""A peer is redialed until it accepts a connection."""

from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.connection import PeerConnectionLimits
from twistedetcd.peers.native.dialing import (
    CONNECT_TIMEOUT_SECONDS,
    RECONNECT_DELAY_SECONDS,
    ReconnectingConnection,
)
from twistedetcd.testing.clock import SimulatedClock


class DialingTests(SynchronousTestCase):
    def test_hanging_connection_attempt_times_out_and_tries_the_next_url(self) -> None:
        clock, attempts = SimulatedClock(), list[str]()

        def endpoint(url: str) -> Any:
            attempts.append(url)
            return Mock(connect=lambda factory: Deferred())

        outbound = ReconnectingConnection(
            clock, lambda: 1.0, endpoint, 2, ["a", "b"], Mock(), PeerConnectionLimits(1024), Mock()
        )
        outbound.dial()
        clock.advance(CONNECT_TIMEOUT_SECONDS + RECONNECT_DELAY_SECONDS)
        self.assertEqual(["a", "b"], attempts)
        outbound.stop()
        self.assertEqual([], clock.getDelayedCalls())

    def test_invalid_peer_url_counts_as_a_failed_attempt(self) -> None:
        """The URL comes from the membership, so this member cannot reject it."""
        clock, owner = SimulatedClock(), Mock()
        endpoint = Mock(side_effect=UnicodeError("label empty or too long"))
        outbound = ReconnectingConnection(
            clock, lambda: 1.0, endpoint, 2, ["https://a..b:2380"], Mock(), PeerConnectionLimits(1024), owner
        )
        outbound.dial()
        clock.advance(RECONNECT_DELAY_SECONDS)
        self.assertEqual(2, owner.on_outbound_disconnected.call_count)
        outbound.stop()
