"""Maintenance.Snapshot on a member without a disk."""

import hashlib
from typing import Any, NoReturn

from tests.api.calls import APICase, FakeStream
from twistedetcd.api.rpc import snapshot as snapshot_api
from twistedetcd.api.rpc.snapshot import (
    ACTIVE_DOWNLOADS_MAX,
    SLOT_WAIT_SECONDS,
    SNAPSHOT_BYTES_PER_MESSAGE,
)
from twistedetcd.backends.memory import MemoryView
from twistedetcd.errors import (
    BackendError,
    NoLeaderError,
    SnapshotBrokenOffError,
    StoppedError,
    TooManyRequestsError,
)
from twistedetcd.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from twistedetcd.protocols.grpc.server import Receiver
from twistedetcd.snap.bbolt.writing import OUTPUT_CHUNK_BYTES, prepare_db_snapshot
from twistedetcd.snap.stores import OutgoingSnapshot, extra_records_for_etcd
from twistedetcd.util.pacing import TimeBudget
from twistedetcd.util.work import run_to_completion

SNAPSHOT = b"/etcdserverpb.Maintenance/Snapshot"
STOPPED = (StoppedError.code, StoppedError.message)
BROKEN_OFF = (SnapshotBrokenOffError.code, SnapshotBrokenOffError.message)
VALUE = bytes(100_000)
KEYS = 12
TURNS = 200  # more than any of these snapshots takes
BYTES_PER_TURN = 2 * OUTPUT_CHUNK_BYTES
_QUEUED_BYTES_MAX = OUTPUT_CHUNK_BYTES + 2000  # includes the framing of a chunk's messages


class SnapshotCase(APICase):
    """A store that spans several turns, with a count of how often each snapshot was closed."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(snapshot_api, "BYTES_PER_TURN_MAX", BYTES_PER_TURN)
        for number in range(KEYS):
            self.put(b"k%02d" % number, VALUE)
        self.receivers: dict[FakeStream, Receiver] = {}
        self.closed: dict[OutgoingSnapshot, int] = {}
        close = OutgoingSnapshot.close

        def counted(snapshot: OutgoingSnapshot) -> None:
            self.closed[snapshot] = self.closed.get(snapshot, 0) + 1
            close(snapshot)

        self.patch(OutgoingSnapshot, "close", counted)

    def request_snapshot(self, *headers: tuple[bytes, bytes], window: int | None = None) -> FakeStream:
        """Request a snapshot without ending the reactor turn."""
        call: Any = FakeStream(*headers)
        call.window = window
        stream = self.methods[SNAPSHOT].stream
        assert stream is not None
        receiver = self.receivers[call] = stream(call)
        receiver.message_received(SnapshotRequest().SerializeToString())
        receiver.half_closed()
        fake: FakeStream = call
        return fake

    def run_turns(self, count: int = TURNS) -> None:
        for _ in range(count):
            self.running.one_turn()

    def read(self, call: FakeStream, window: int | None = None) -> None:
        """Open the client's flow-control window."""
        if call.open(window):
            self.receivers[call].writable()
        self.run_turns()

    def cancel_call(self, call: FakeStream) -> None:
        call.done = True
        self.receivers[call].cancelled()

    def received_bytes(self, call: FakeStream) -> bytes:
        """Join the blobs that the client received since the previous call."""
        return b"".join(SnapshotResponse.FromString(message).blob for message in call.messages())

    def expected_file(self) -> bytes:
        """Return the backend's contents as a snapshot file."""
        view = self.running.backend.read()
        data = b"".join(run_to_completion(prepare_db_snapshot(view, extra_records_for_etcd(view))).chunks())
        view.close()
        return data + hashlib.sha256(data).digest()

    def assert_released(self, snapshots: int = 1) -> None:
        """Check that each snapshot was closed once, and that only the member's own view is open."""
        self.assertEqual([1] * snapshots, list(self.closed.values()))
        self.assertEqual(1, len(self.running.backend.open_views))


class SnapshotContentTests(SnapshotCase):
    """What a client receives."""

    def test_snapshot_is_sent_as_32_kib_messages_followed_by_its_digest(self) -> None:
        """Each has the version and the remaining byte count, and no header."""
        call = self.request_snapshot()
        self.run_turns()
        self.assertTrue(call.finished)
        *pieces, digest = [SnapshotResponse.FromString(message) for message in call.messages()]
        data = b"".join(piece.blob for piece in pieces)
        self.assertEqual(self.expected_file(), data + digest.blob)
        self.assertEqual({SNAPSHOT_BYTES_PER_MESSAGE}, {len(piece.blob) for piece in pieces[:-1]})
        remaining = [len(data) - SNAPSHOT_BYTES_PER_MESSAGE * number for number in range(1, len(pieces))]
        self.assertEqual([*remaining, 0, 0], [each.remaining_bytes for each in (*pieces, digest)])
        self.assertEqual({"3.6.0"}, {each.version for each in (*pieces, digest)})
        self.assertFalse(any(each.HasField("header") for each in (*pieces, digest)))
        self.assert_released()

    def test_snapshot_contains_exactly_the_writes_acknowledged_before_it(self) -> None:
        self.put(b"last", b"acknowledged before")
        self.assertNotIn(b"acknowledged before", self.expected_file())
        call = self.request_snapshot(window=0)
        self.run_turns()
        before = self.expected_file()
        self.put(b"later", b"too late")
        self.running.pump(0.5)
        self.assertIn(b"too late", self.expected_file())
        self.read(call)
        self.assertEqual(before, self.received_bytes(call))
        self.assertIn(b"acknowledged before", before)

    def test_learner_serves_a_snapshot_of_its_store(self) -> None:
        self.patch(self.member.clustering.role, "is_learner", True)
        call = self.request_snapshot()
        self.run_turns()
        self.assertEqual(self.expected_file(), self.received_bytes(call))

    def test_snapshot_needs_no_leader_unless_the_client_requires_one(self) -> None:
        self.running.raft._raft.lead = 0
        refused = self.request_snapshot((b"hasleader", b"true"))
        self.assertEqual((NoLeaderError.code, NoLeaderError.message), refused.status)
        call = self.request_snapshot()
        self.run_turns()
        self.assertEqual(self.expected_file(), self.received_bytes(call))


class SnapshotFlowControlTests(SnapshotCase):
    """A snapshot blocks no other client, and is produced only as fast as its client reads."""

    def bytes_sent_in_each_turn(self) -> list[int]:
        call = self.request_snapshot()
        sizes = []
        while not call.done:
            self.run_turns(1)
            sizes.append(len(self.received_bytes(call)))
        return [size for size in sizes if size][:-2]  # without the end of the file and the digest

    def test_snapshot_produces_a_bounded_number_of_bytes_per_reactor_turn(self) -> None:
        self.assertEqual({BYTES_PER_TURN}, set(self.bytes_sent_in_each_turn()))

    def test_snapshot_yields_to_other_clients_once_its_time_is_spent(self) -> None:
        self.patch(TimeBudget, "is_spent", lambda budget: True)
        self.assertEqual({OUTPUT_CHUNK_BYTES}, set(self.bytes_sent_in_each_turn()))

    def test_slow_client_gets_the_whole_snapshot_with_bounded_buffering(self) -> None:
        call = self.request_snapshot(window=0)
        self.run_turns()
        assert call.queue is not None
        self.assertLessEqual(call.queue.bytes, _QUEUED_BYTES_MAX)
        waiting = call.queue.bytes
        self.read(call, waiting - 1)
        assert call.queue is not None
        self.assertEqual(1, call.queue.bytes)
        data = self.received_bytes(call)
        while not call.done:
            self.read(call, 50_000)
            self.assertLessEqual(call.queue.bytes if call.queue else 0, _QUEUED_BYTES_MAX)
            data += self.received_bytes(call)
        self.read(call)
        self.assertEqual(self.expected_file(), data + self.received_bytes(call))
        self.assert_released()

    def test_snapshot_requests_beyond_the_concurrency_limit_wait_for_a_running_one_to_end(self) -> None:
        """A request is refused only if no download ends for a long time."""
        calls = [self.request_snapshot(window=0) for _ in range(ACTIVE_DOWNLOADS_MAX)]
        refused = self.request_snapshot()
        self.cancel_call(self.request_snapshot())
        self.run_turns()
        self.assertIsNone(refused.status)
        self.member.clock.advance(SLOT_WAIT_SECONDS)
        self.assertEqual((TooManyRequestsError.code, TooManyRequestsError.message), refused.status)
        another = self.request_snapshot()
        self.cancel_call(calls[0])
        self.run_turns()
        self.assertTrue(another.finished)
        for call in calls[1:]:
            self.read(call)
            self.assertTrue(call.finished)
        self.assert_released(ACTIVE_DOWNLOADS_MAX + 1)


class SnapshotCleanupTests(SnapshotCase):
    """However a snapshot ends, it is closed once and its backend view is released."""

    def test_cancelling_a_snapshot_at_any_stage_releases_it_at_once(self) -> None:
        self.running.writer.holding = True
        awaiting_flush = self.request_snapshot()
        self.cancel_call(awaiting_flush)
        self.running.writer.holding = False
        self.running.writer.release()
        self.assert_released(0)
        measuring = self.request_snapshot()
        self.run_turns(1)
        self.assertEqual(2, len(self.running.backend.open_views))
        self.cancel_call(measuring)
        self.assert_released(0)
        sending = self.request_snapshot()
        while not sending.messages():
            self.run_turns(1)
        self.cancel_call(sending)
        self.assert_released(1)
        stalled = self.request_snapshot(window=0)
        self.run_turns()
        self.cancel_call(stalled)
        self.assert_released(2)
        self.run_turns()
        self.assertEqual([], sending.messages())

    def test_snapshots_at_every_stage_fail_when_the_member_stops(self) -> None:
        stalled = self.request_snapshot(window=0)
        self.run_turns()
        sending = self.request_snapshot()
        while not sending.messages():
            self.run_turns(1)
        measuring = self.request_snapshot()
        self.running.put(b"k")
        self.run_turns(1)
        self.running.writer.holding = True
        awaiting_flush = self.request_snapshot()
        stopped = self.member.stop()
        for call in (stalled, sending, measuring, awaiting_flush):
            self.assertEqual(STOPPED, call.status)
        self.assertEqual(STOPPED, self.request_snapshot().status)
        self.running.writer.holding = False
        self.running.writer.release()
        self.successResultOf(stopped)
        self.assert_released(2)

    def test_backend_error_during_a_snapshot_fails_the_stream(self) -> None:
        call = self.request_snapshot()
        while not call.messages():
            self.run_turns(1)
        self.patch(MemoryView, "_read_next_pairs", _raise_backend_error)
        self.run_turns()
        self.assertEqual(BROKEN_OFF, call.status)
        self.assert_released()

    def test_backend_error_when_opening_a_snapshot_fails_the_stream(self) -> None:
        self.running.pump(0.5)
        self.patch(self.running.backend, "read", _raise_backend_error)
        self.assertEqual(BROKEN_OFF, self.request_snapshot().status)
        self.assert_released(0)

    def test_failed_flush_before_a_snapshot_stops_the_member_and_fails_the_call(self) -> None:
        self.put(b"k")
        self.running.backend.error = BackendError("no space")
        call = self.request_snapshot()
        self.run_turns()
        self.assertEqual(STOPPED, call.status)
        self.assertEqual(1, len(self.running.failures))


def _raise_backend_error(*_: Any) -> NoReturn:
    raise BackendError("the disk is broken")
