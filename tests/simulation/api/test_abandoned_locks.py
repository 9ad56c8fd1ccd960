"""Abandoned Lock calls in a cluster whose commits are delayed."""

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, RangeRequest
from twistedetcd.pb.v3lock_pb2 import LockRequest
from twistedetcd.raft.types import MessageType

LOCK = LockRequest(name=b"job", lease=1)


class AbandonedLockTests(MembershipScenario):
    def response_to(self, request):
        call = self.caller.ask(self.leader, request)
        self.run_for(0.5)
        return self.successResultOf(call)

    def test_late_join_at_one_member_does_not_undo_the_repetition_at_another(self):
        self.response_to(LeaseGrantRequest(ID=LOCK.lease, TTL=60))
        appends = self.world.network.hold(is_message(MessageType.APP))
        self.caller.ask(self.followers[0], LOCK, timeout_seconds=0.1)
        self.run_for(0.2)
        repeated = self.caller.ask(self.followers[1], LOCK)
        self.run_for(0.1)
        appends.end()
        self.run_for(1)
        key = self.successResultOf(repeated).key
        self.assertEqual(1, self.response_to(RangeRequest(key=key)).count)

    def test_abandoned_join_that_waits_for_its_turn_is_dropped(self):
        self.response_to(LeaseGrantRequest(ID=LOCK.lease, TTL=60))
        self.node(self.leader).writes.window.bytes_max = 2500
        appends = self.world.network.hold(is_message(MessageType.APP))
        puts = [self.caller.ask(self.leader, PutRequest(key=b"k", value=bytes(1000))) for _ in range(6)]
        self.run_for(0.1)
        self.caller.ask(self.leader, LOCK, timeout_seconds=0.1)
        self.run_for(0.2)
        appends.end()
        self.run_for(1)
        last_put_revision = max(self.successResultOf(put).header.revision for put in puts)
        self.assertEqual(last_put_revision, self.response_to(RangeRequest(key=b"k")).header.revision)
