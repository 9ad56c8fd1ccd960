"""A peer is dialed until it is there."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.connection import Limits
from twistedetcd.peers.native.dialing import AGAIN_SECONDS, ATTEMPT_SECONDS, Line
from twistedetcd.testing.clock import SimulatedClock


class DialingTests(SynchronousTestCase):
    """An endpoint that is waited for."""

    def test_no_end(self) -> None:
        """An attempt that never ends, as a search for addresses may not, is given up and made again."""
        clock, attempts = SimulatedClock(), list[str]()

        def endpoint(url: str) -> Any:
            attempts.append(url)
            return Mock(connect=lambda factory: Deferred())

        line = Line(clock, lambda: 1.0, endpoint, ["a", "b"], Mock(), Limits(1024), Mock())
        line.dial()
        clock.advance(ATTEMPT_SECONDS + AGAIN_SECONDS)
        self.assertEqual(["a", "b"], attempts)
        line.stop()
        self.assertEqual([], clock.getDelayedCalls())

    def test_no_endpoint(self) -> None:
        """A URL that no endpoint can be made of is one more failure: others have added the member with it."""
        clock, owner = SimulatedClock(), Mock()
        endpoint = Mock(side_effect=UnicodeError("label empty or too long"))
        line = Line(clock, lambda: 1.0, endpoint, ["https://a..b:2380"], Mock(), Limits(1024), owner)
        line.dial()
        clock.advance(AGAIN_SECONDS)
        self.assertEqual(2, owner.disconnected.call_count)
        line.stop()
