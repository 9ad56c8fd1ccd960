"""What is told and counted when connections between members come and go."""

from __future__ import annotations

from collections import Counter
from typing import Any

from twisted.internet.error import ConnectionLost

from tests.peers.test_port import CLUSTER, MESSAGE, OTHER, OURS, THEIRS, PeerPortCase, Stranger
from twistedetcd.interfaces import PeerStatistics
from twistedetcd.peers.native.connection import SILENCE_SECONDS
from twistedetcd.peers.native.dialing import AGAIN_SECONDS_MAX
from twistedetcd.peers.native.frames import Kind, Lane, frame
from twistedetcd.testing.receiver import RecordingReceiver
from twistedetcd.wire import encode_message

ESTABLISHED = "established TCP streaming connection with remote peer"
LOST = "lost TCP streaming connection with remote peer"
ACTIVE = "peer became active"
INACTIVE = "peer became inactive (message send to peer failed)"
URL = f"http://member/{THEIRS:x}"


class LostConnectionsCase(PeerPortCase):
    """A peer, known by its URL."""

    def setUp(self) -> None:
        super().setUp()
        self.transport.add_peer(THEIRS, [URL])

    def told(self) -> Counter[str]:
        """How often each of etcd's lines about the peer was logged since the last time."""
        name = f"{THEIRS:x}"
        events = [one for one in self.logged if name in (one.get("peer_id"), one.get("remote_peer_id"))]
        self.logged.clear()
        for event in events:
            self.assertEqual(event["etcd_message"] in (LOST, INACTIVE), "error" in event)
        return Counter(str(event["etcd_message"]) for event in events)

    @property
    def statistics(self) -> PeerStatistics:
        return self.transport.statistics()[THEIRS]


class ActiveTests(LostConnectionsCase):
    """A peer that is there, and then not."""

    def start_peer(self) -> Any:
        peer = self.make(THEIRS)
        peer.add_peer(OURS, [f"http://member/{OURS:x}"])
        peer.start(RecordingReceiver(THEIRS, CLUSTER))
        self.addCleanup(peer.stop)
        self.clock.advance(2 * AGAIN_SECONDS_MAX)
        return peer

    def test_comes_and_goes(self) -> None:
        """Each connection is told, and once whether the peer is active; one that never came is no loss."""
        self.clock.advance(5.0)
        self.assertEqual(Counter(), self.told())
        for count in (1, 2):
            peer = self.start_peer()
            self.assertEqual(Counter({ESTABLISHED: 4, ACTIVE: 1}), self.told())
            self.assertEqual((True, count - 1), (self.statistics.active, self.statistics.disconnections))
            peer.stop()
            self.clock.advance(1.0)
            self.assertEqual(Counter({LOST: 4, INACTIVE: 1}), self.told())
            self.assertEqual((False, count), (self.statistics.active, self.statistics.disconnections))
        self.assertEqual(0, self.statistics.received_failures, "it closed them in order")

    def test_silence(self) -> None:
        """A peer that takes everything and says nothing is not active for long."""
        self.start_peer()
        self.told()
        self.network.stall(OURS)  # nothing arrives here
        self.clock.advance(SILENCE_SECONDS + 2.0)
        self.assertEqual(1, self.told()[INACTIVE])
        self.assertEqual(1, self.statistics.disconnections)
        self.network.go_on(OURS)
        self.clock.advance(2 * AGAIN_SECONDS_MAX)
        self.assertEqual(1, self.told()[ACTIVE])


class ReceivedFailuresTests(LostConnectionsCase):
    """What a peer sends is cut off, or makes no sense."""

    def end(self, stranger: Stranger, data: bytes, reason: Exception | None = None) -> int:
        """Say something, and end the connection; returns how many failures there have been."""
        if data:
            self.say(stranger, data)
        if reason is None:
            stranger.transport.loseConnection()
        else:
            stranger.transport.lost(reason)
        self.clock.advance(0.1)
        return self.statistics.received_failures

    def test_failures(self) -> None:
        """A frame that is no frame, no message, or not whole, however the connection ends."""
        whole = frame(Kind.MESSAGE, encode_message(MESSAGE))
        for count, (data, reason) in enumerate(
            (
                (b"\xff" * 5, None),
                (frame(Kind.MESSAGE, b"\xff"), None),
                (whole[:-1], None),
                (whole + whole[:3], None),
                (whole + whole[:1], ConnectionLost()),
            ),
            1,
        ):
            self.assertEqual(count, self.end(self.member(lane=Lane.BULK), data, reason), (data, reason))

    def test_in_order(self) -> None:
        """A connection that ends between two frames is none, as when a member stops; nor is a stranger's."""
        self.assertEqual(0, self.end(self.member(), frame(Kind.MESSAGE, encode_message(MESSAGE))))
        self.assertEqual(0, self.end(self.member(), b"", ConnectionLost()))
        self.assertEqual(0, self.end(self.member(sender=OTHER), b"\xff" * 5))
