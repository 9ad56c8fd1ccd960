"""Log messages and statistics for peer connections that are established and lost."""

from collections import Counter
from typing import Any

from twisted.internet.error import ConnectionLost

from tests.peers.port_support import CLUSTER, MESSAGE, OTHER, OURS, THEIRS, PeerPortCase, RemoteEnd
from tests.tiers import extended
from twistedetcd.interfaces import PeerStatistics
from twistedetcd.peers.native.connection import PEER_READ_TIMEOUT_SECONDS
from twistedetcd.peers.native.connection_log import RECOVERED_AFTER_SECONDS
from twistedetcd.peers.native.dialing import RECONNECT_DELAY_SECONDS_MAX
from twistedetcd.peers.native.frames import FrameKind, Lane, frame
from twistedetcd.testing.receiver import RecordingReceiver
from twistedetcd.util.log_limit import SUPPRESS_REPEATS_SECONDS
from twistedetcd.wire import encode_message

ESTABLISHED = "established TCP streaming connection with remote peer"
LOST = "lost TCP streaming connection with remote peer"
ACTIVE = "peer became active"
INACTIVE = "peer became inactive (message send to peer failed)"
URL = f"http://member/{THEIRS:x}"


class LostConnectionsCase(PeerPortCase):
    """A transport with one added peer."""

    def setUp(self) -> None:
        super().setUp()
        self.transport.add_peer(THEIRS, [URL])

    def take_log_counts(self) -> Counter[str]:
        """Count each of etcd's log messages about the peer since the previous call."""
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
    """A peer that becomes active and inactive."""

    def start_peer(self) -> Any:
        peer = self.make(THEIRS)
        peer.add_peer(OURS, [f"http://member/{OURS:x}"])
        peer.start(RecordingReceiver(THEIRS, CLUSTER))
        self.addCleanup(peer.stop)
        self.clock.advance(2 * RECONNECT_DELAY_SECONDS_MAX)
        return peer

    def test_connections_that_open_or_close_together_are_logged_once(self) -> None:
        """A peer that never connected is not logged as lost."""
        self.clock.advance(5.0)
        self.assertEqual(Counter(), self.take_log_counts())
        for count in (1, 2, 3):
            peer = self.start_peer()
            self.assertEqual(Counter({ESTABLISHED: 1, ACTIVE: 1}), self.take_log_counts())
            self.assertEqual((True, count - 1), (self.statistics.active, self.statistics.disconnections))
            self.clock.advance(RECOVERED_AFTER_SECONDS)
            peer.stop()
            self.clock.advance(1.0)
            self.assertEqual(Counter({LOST: 1, INACTIVE: 1}), self.take_log_counts())
            self.assertEqual((False, count), (self.statistics.active, self.statistics.disconnections))
        self.assertEqual(0, self.statistics.received_failures, "it closed them in order")

    def restart_peer(self, times: int) -> None:
        for _ in range(times):
            self.start_peer().stop()
            self.clock.advance(1.0)

    @extended
    def test_peer_that_keeps_failing_at_once_is_logged_rarely_but_always_counted(self) -> None:
        self.restart_peer(2)
        self.take_log_counts()
        self.restart_peer(5)
        self.assertLessEqual(set(self.take_log_counts().elements()), {ESTABLISHED})
        self.assertEqual(7, self.statistics.disconnections)
        self.clock.advance(SUPPRESS_REPEATS_SECONDS)
        self.restart_peer(1)
        self.assertEqual(Counter({LOST: 1, INACTIVE: 1}), self.take_log_counts())
        self.start_peer()
        self.assertEqual(Counter({ESTABLISHED: 1, ACTIVE: 1}), self.take_log_counts())

    def test_stopped_peer_is_logged_as_unreachable_only_with_the_reason_of_the_next_attempt(self) -> None:
        peer = self.start_peer()
        self.logged.clear()
        peer.stop()
        self.clock.advance(2 * RECONNECT_DELAY_SECONDS_MAX)
        [warning] = [text for text in self.warnings() if text.startswith("cannot reach")]
        self.assertIn("refused", warning)

    def test_silent_peer_becomes_inactive_after_the_read_timeout(self) -> None:
        self.start_peer()
        self.take_log_counts()
        self.network.stall(OURS)  # this member receives nothing
        self.clock.advance(PEER_READ_TIMEOUT_SECONDS + 2.0)
        self.assertEqual(1, self.take_log_counts()[INACTIVE])
        self.assertEqual(1, self.statistics.disconnections)
        self.network.unstall(OURS)
        self.clock.advance(2 * RECONNECT_DELAY_SECONDS_MAX)
        self.assertEqual(1, self.take_log_counts()[ACTIVE])


class ReceivedFailuresTests(LostConnectionsCase):
    """Truncated and invalid frames from a peer."""

    def send_and_close(self, remote: RemoteEnd, data: bytes, reason: Exception | None = None) -> int:
        """Send data, close the connection, and return the total number of receive failures."""
        if data:
            self.send_data(remote, data)
        if reason is None:
            remote.transport.loseConnection()
        else:
            remote.transport.lost(reason)
        self.clock.advance(0.1)
        return self.statistics.received_failures

    def test_invalid_or_truncated_frame_counts_as_a_receive_failure(self) -> None:
        whole = frame(FrameKind.MESSAGE, encode_message(MESSAGE))
        for count, (data, reason) in enumerate(
            (
                (b"\xff" * 5, None),
                (frame(FrameKind.MESSAGE, b"\xff"), None),
                (whole[:-1], None),
                (whole + whole[:3], None),
                (whole + whole[:1], ConnectionLost()),
            ),
            1,
        ):
            self.assertEqual(
                count,
                self.send_and_close(self.connect_as_member(lane=Lane.BULK), data, reason),
                (data, reason),
            )

    def test_close_between_frames_is_not_a_receive_failure(self) -> None:
        """Neither is an invalid frame from another sender."""
        self.assertEqual(
            0,
            self.send_and_close(self.connect_as_member(), frame(FrameKind.MESSAGE, encode_message(MESSAGE))),
        )
        self.assertEqual(0, self.send_and_close(self.connect_as_member(), b"", ConnectionLost()))
        self.assertEqual(0, self.send_and_close(self.connect_as_member(sender=OTHER), b"\xff" * 5))
