"""Members whose wall clocks differ say so; nothing else comes of it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import TimeoutError, UnsupportedError
from twistedetcd.server.coordination.clocks import LOOK_SECONDS, TIME, Clocks

UNIX = 1.7e9


class FakePeers:
    """Carries a question to the other member's answer, which takes a while both ways."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.answers: dict[str, Callable[[bytes], Deferred[bytes]]] = {}
        self.other: FakePeers | None = None
        self.way_seconds = 0.0
        self.error: Exception | None = None

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        if self.error is not None:
            return fail(self.error)
        assert self.other is not None
        answered: Deferred[bytes] = Deferred()
        answer = self.other.answers[kind]
        there = self.way_seconds
        self._clock.callLater(there, lambda: answer(body).addCallback(self._back, answered))
        return answered

    def _back(self, answer: bytes, answered: Deferred[bytes]) -> None:
        self._clock.callLater(self.way_seconds, answered.callback, answer)


class ClocksTests(SynchronousTestCase):
    """Two members, 1 and 2."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.offset = 0.0
        self.peers, other = FakePeers(self.clock), FakePeers(self.clock)
        self.peers.other = other
        self.clocks = Clocks(self.clock, self.wall, cast(Any, self.peers), lambda: [2])
        Clocks(self.clock, lambda: self.wall() + self.offset, cast(Any, other), lambda: [1])

    def wall(self) -> float:
        """The wall clock of member 1."""
        return UNIX + self.clock.seconds()

    def told(self, offset: float = 0.0, way_seconds: float = 0.0) -> list[tuple[str, str, str]]:
        """What is said when the other clock is so far ahead."""
        self.offset, self.peers.way_seconds = offset, way_seconds
        with capturedLogs() as events:
            self.clocks.start()
            self.clock.advance(way_seconds)
            self.clock.advance(way_seconds)
        self.clocks.stop()
        self.assertEqual([], self.clock.getDelayedCalls())
        return [(event["etcd_message"], event["remote_peer_id"], event["clock_drift"]) for event in events]

    def test_set(self) -> None:
        """More than a second in either direction is told, by etcd's words; the way there does not count."""
        words = "prober found high clock drift"
        self.assertEqual([(words, "2", "3600s")], self.told(3600))
        self.assertEqual([(words, "2", "1.5s")], self.told(-1.5))
        self.assertEqual([(words, "2", "2s")], self.told(2, way_seconds=0.4))

    def test_close(self) -> None:
        """Clocks that nearly agree are not told of, however slow the way is."""
        for offset, way in ((0.0, 0.0), (0.9, 0.0), (-0.9, 0.4), (0.0, 0.4)):
            self.assertEqual([], self.told(offset, way))

    def test_no_answer(self) -> None:
        """A member that is away, or of a version that does not know the question, is left alone."""
        for error in (TimeoutError(), UnsupportedError("this member does not answer 'time'")):
            self.peers.error = error
            self.assertEqual([], self.told(3600))

    def test_again(self) -> None:
        """It is asked at intervals, so a clock that is set later is found."""
        self.clocks.start()
        self.clock.pump([0, 0])
        self.offset = -5.0
        with capturedLogs() as events:
            self.clock.advance(LOOK_SECONDS)
            self.clock.advance(0)
            self.clock.advance(0)
        self.clocks.stop()
        self.assertEqual(["5s"], [event["clock_drift"] for event in events])
        self.assertEqual(8, len(self.successResultOf(self.peers.other.answers[TIME](b""))))
