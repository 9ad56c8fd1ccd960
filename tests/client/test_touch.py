"""`touch` extends an expiring key."""

from tests.client.test_failures import ClusterClientCase
from tests.tiers import extended
from twistedetcd.client.lease import LEASE_KEEPALIVE_RPC_PATH, discard_lease
from twistedetcd.pb.rpc_pb2 import LeaseLeasesRequest

TTL_SECONDS = 4


class TouchTests(ClusterClientCase):
    def setUp(self):
        super().setUp()
        self.revision = self.result(self.client.put("app/k", "", ttl_seconds=TTL_SECONDS))

    @extended
    def test_key_lives_while_it_is_touched_without_a_write_or_another_lease(self):
        prefixed = self.client.prefixed("app/")
        for _ in range(3):
            self.cluster.advance(TTL_SECONDS - 1)
            self.assertIs(True, self.result(prefixed.touch("k")))
        found = self.result(self.client.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest()))
        self.assertEqual(1, len(found.leases))
        self.assertEqual(self.revision, found.header.revision)
        self.cluster.advance(TTL_SECONDS + 1)
        self.assertIs(False, self.result(prefixed.touch("k")))

    def test_key_without_a_lease_is_not_touched(self):
        self.put("app/k", "permanent")
        self.assertIs(False, self.result(self.client.touch("app/k")))

    def end_lease_before_the_renewal(self, first):
        """Let ``first`` write, and revoke the lease that `touch` has read."""
        call = self.client.call

        def call_late(path, request):
            if path != LEASE_KEEPALIVE_RPC_PATH:
                return call(path, request)
            patch.restore()
            ending = first().addCallback(lambda _: discard_lease(self.client.channel, request.ID))
            return ending.addCallback(lambda _: call(path, request))

        patch = self.patch(self.client, "call", call_late)

    def test_key_whose_lease_ends_after_the_read_is_not_touched(self):
        self.end_lease_before_the_renewal(lambda: self.client.put("other", ""))
        self.assertIs(False, self.result(self.client.touch("app/k")))

    def test_key_that_gets_another_lease_after_the_read_is_touched(self):
        self.end_lease_before_the_renewal(lambda: self.client.put("app/k", "", ttl_seconds=TTL_SECONDS))
        self.assertIs(True, self.result(self.client.touch("app/k")))

    @extended
    def test_renewal_that_a_crash_interrupts_is_sent_again(self):
        self.result(self.client.put("app/k", "", ttl_seconds=600))
        call = self.client.call

        def call_and_restart(path, request):
            calling = call(path, request)
            if path == LEASE_KEEPALIVE_RPC_PATH:
                for name in self.cluster.names:
                    self.cluster.crash(name)
                    self.cluster.start(name)
            return calling

        self.patch(self.client, "call", call_and_restart)
        self.assertIs(True, self.result(self.client.touch("app/k")))

    def test_invalid_key_is_refused_at_once(self):
        self.assertRaises(TypeError, self.client.touch, 7)
