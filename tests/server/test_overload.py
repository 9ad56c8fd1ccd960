"""What a member refuses, and what it does not, when its queue of writes is full."""

from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.server.harness import MemberHarness
from twistedetcd.apply import request as kinds
from twistedetcd.errors import TooManyRequestsError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.consensus import intake, window


class OverloadTests(SynchronousTestCase):
    def setUp(self):
        self.running = running = MemberHarness()
        running.start()
        running.put(b"a")
        running.propose(kinds.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=60))
        running.end_turn()
        self.patch(intake, "QUEUED_PROPOSALS_MAX", 2)
        self.patch(type(running.write_buffer), "is_full", True)
        self.waiting = [running.put(b"b"), running.put(b"c")]

    def test_refusals_are_counted_and_logged_once_per_interval(self):
        with captured_logs() as events:
            for _ in range(3):
                self.assertRaises(TooManyRequestsError, self.running.put, b"d")
        self.assertEqual({"writes": 3}, self.running.member.overload_rejections.counts)
        self.assertEqual(1, len([event for event in events if "limit on writes" in formatEvent(event)]))

    def test_compaction_alarms_and_revocations_overtake_the_waiting_writes(self):
        exempt = [
            self.running.propose(kinds.COMPACTION, pb.CompactionRequest(revision=2)),
            self.running.propose(kinds.ALARM, pb.AlarmRequest()),
            self.running.propose(kinds.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1)),
        ]
        self.running.pump(0.2)
        self.assertEqual([bytes] * 3, [type(request.outcome) for request in exempt])
        self.assertEqual([None, None], [write.outcome for write in self.waiting])

    def test_writes_that_wait_for_a_stalled_wal_are_bounded_in_bytes(self):
        running = self.running
        self.patch(intake, "QUEUED_PROPOSALS_MAX", 5000)
        running.member.writes.window.bytes_max = 1000
        self.patch(window, "WAITING_BYTES_MAX", 1000)
        self.patch(type(running.write_buffer), "is_full", False)
        running.wal.holding = True
        running.end_turn()
        running.put(b"k" * 1000)
        running.pump(1.2)
        self.assertRaises(TooManyRequestsError, running.put, b"d")
