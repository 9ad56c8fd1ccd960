"""A follower never reuses the context of a ReadIndex request."""

from tests.simulation.members import MembershipScenario, is_message
from tests.simulation.stale_reads import reuse_contexts_after_a_restart
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedetcd.raft.types import MessageType


class RestartTests(MembershipScenario):
    def test_response_from_before_a_restart_confirms_no_read(self):
        self.assertEqual(1, self.read_beside_a_response_from_before_a_restart().count)

    def test_contexts_that_begin_at_one_in_every_run_give_a_stale_read(self):
        """Random faults do not find this: it needs two runs of one member to reach the same context."""
        with reuse_contexts_after_a_restart():
            self.followers[0].kill()
            self.wait_until_serving()
            self.assertEqual(0, self.read_beside_a_response_from_before_a_restart().count)

    def read_beside_a_response_from_before_a_restart(self):
        """Return what a follower reads of a key that was put after it restarted."""
        follower, leader, network = self.followers[0], self.leader, self.world.network
        responses = network.hold(is_message(MessageType.READ_INDEX_RESP))
        self.send_request(RangeRequest(key=b"k"), follower)
        self.run_for(0.1)
        follower.kill()
        self.wait_until_serving()

        is_append = is_message(MessageType.APP)
        appends = network.hold(lambda packet: is_append(packet) and packet.to == follower.member_id)
        self.request_and_wait(PutRequest(key=b"k"), leader)
        read = self.send_request(RangeRequest(key=b"k"), follower)
        self.run_for(0.1)
        responses.release(1)
        self.run_for(0.1)

        responses.end()
        appends.end()
        self.wait_until(lambda: read)
        return read[0]
