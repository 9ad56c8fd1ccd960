"""A follower forwards a burst of large writes to a leader that is slow to read them."""

from tests.interop.backing_up import metric
from tests.interop.clusters import ClusterCase
from tests.interop.requests import KV
from tests.interop.servers import open_channel, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest

WRITE_COUNT = 50
WRITE = PutRequest(key=b"key", value=bytes(1_500_000))
# However busy the machine is, the pause must cause neither an election nor a timeout.
LONG_TIMEOUTS = ("--election-timeout=20000", "--raft-read-timeout=1m", "--raft-write-timeout=1m")


@if_long
class ForwardingTests(ClusterCase):
    def test_no_write_is_lost_over_the_native_protocol(self):
        self.assert_burst_is_stored("--peer-transport=tcp")

    def test_no_write_is_lost_over_rafthttp(self):
        self.assert_burst_is_stored("--peer-transport=rafthttp")

    def assert_burst_is_stored(self, transport_flag):
        members = self.create_cluster(flags=(transport_flag, *LONG_TIMEOUTS))
        members.start()
        leader = members.leader()
        follower = members[min(set(members.live) - {leader})]
        channel = open_channel(follower.endpoint)
        self.addCleanup(channel.close)
        put = channel.unary_unary(f"{KV}Put", PutRequest.SerializeToString)
        members.pause(leader)
        calls = [put.future(WRITE, timeout=120) for _ in range(WRITE_COUNT)]
        wait_until(lambda: metric(follower, "proposals_pending") >= WRITE_COUNT, "the writes", follower.log)
        members.resume(leader)
        self.assertEqual([], [call.details() for call in calls if call.exception()])
        [stored] = follower.call(f"{KV}Range", RangeRequest(key=WRITE.key, keys_only=True)).kvs
        self.assertEqual(WRITE_COUNT, stored.version)
