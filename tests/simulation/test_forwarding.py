"""A follower that receives more writes than it may forward at once."""

from tests.simulation.members import MembershipScenario
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.consensus import intake, proposals

WRITE_COUNT = 20


class ForwardingTests(MembershipScenario):
    def setUp(self):
        super().setUp()
        self.patch(proposals, "FORWARDING_WINDOW_BYTES", 2500)
        self.patch(intake, "QUEUED_PROPOSAL_BYTES_MAX", 5000)
        self.follower, self.paused = self.followers[0], self.leader
        self.paused.pause()
        for _ in range(WRITE_COUNT):
            self.send_request(pb.PutRequest(key=b"k", value=bytes(1000)), self.follower)
            self.run_for(0.01)

    def applied_count(self):
        self.run_for(6)
        return self.request_and_wait(pb.RangeRequest(key=b"k"), self.follower).kvs[0].version

    def test_each_write_of_a_burst_is_applied_once(self):
        self.paused.resume()
        self.assertEqual(WRITE_COUNT, self.applied_count())

    def test_writes_beyond_the_window_go_to_the_next_leader(self):
        self.assertEqual(WRITE_COUNT - 2, self.applied_count())
