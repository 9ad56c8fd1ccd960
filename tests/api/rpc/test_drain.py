"""A graceful stop ends the remote streams that never finish by themselves, and no other call."""

from tests.api.calls import FakeStream
from tests.api.rpc.test_lock import STOPPED, QueueCase
from twistedetcd.errors import StoppedError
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
        self.member.streams.drain(StoppedError())
        self.run_turns()
        return call

    def test_endless_streams_end(self):
        for path, fields in ENDLESS_METHODS.items():
            self.assertEqual(STOPPED, self.call_and_drain(path, fields).status, path)

    def test_calls_that_release_a_lock_finish(self):
        for path, fields in FINITE_METHODS.items():
            self.assertTrue(self.call_and_drain(path, fields).finished, path)
