"""A graceful stop ends the remote streams that never finish by themselves, and no other call."""

from tests.api.calls import FakeStream
from tests.api.rpc.test_lock import STOPPED, QueueCase
from twistedetcd.apply import request as kinds
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest
from twistedetcd.pb.services import METHODS

ENDLESS_METHODS = {
    "/etcdserverpb.Watch/Watch": {},
    "/etcdserverpb.Lease/LeaseKeepAlive": {},
    "/v3electionpb.Election/Observe": {"name": b"n"},
    "/grpc.health.v1.Health/Watch": {},
}
FINITE_METHODS = {
    "/v3lockpb.Lock/Unlock": {"key": b"n/1"},
    "/v3electionpb.Election/Resign": {"leader": {"key": b"n/1", "rev": 2}},
}


class DrainTests(QueueCase):
    def call_and_drain(self, path, fields):
        call = FakeStream()
        receiver = self.methods[path.encode()].stream(call)
        receiver.message_received(METHODS[path].request(**fields).SerializeToString())
        self.assertFalse(call.done, path)
        self.member.drain()
        self.run_turns()
        return call

    def test_endless_streams_end(self):
        for path, fields in ENDLESS_METHODS.items():
            self.assertEqual(STOPPED, self.call_and_drain(path, fields).status, path)

    def test_calls_that_release_a_lock_finish(self):
        for path, fields in FINITE_METHODS.items():
            self.assertTrue(self.call_and_drain(path, fields).finished, path)

    def test_lease_does_not_expire_while_its_client_is_locked_out_but_can_be_revoked(self):
        self.propose(kinds.LEASE_GRANT, LeaseGrantRequest(ID=1, TTL=3))
        self.member.drain()
        self.running.pump(7)
        self.assertIn(1, self.member.leases.lessor)
        self.revoke(1)
        self.assertNotIn(1, self.member.leases.lessor)
