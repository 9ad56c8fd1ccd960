"""Reads and lease renewals while every member waits for an fsync."""

from tests.simulation.members import MembershipScenario
from twistedetcd.pb import rpc_pb2 as pb


class SlowDiskTests(MembershipScenario):
    def begin_slow_put(self):
        self.request_and_wait(pb.LeaseGrantRequest(ID=1, TTL=60), self.leader)
        self.request_and_wait(pb.PutRequest(key=b"k", value=b"old"), self.leader)
        self.run_for(1.0)
        for machine in self.cluster.machines:
            machine.files.latency_function = lambda what, path: 0.8 if what.startswith("sync") else 0.0
        put = self.send_request(pb.PutRequest(key=b"k", value=b"new"), self.leader)
        self.run_for(0.05)
        return put

    def test_reads_and_renewals_do_not_wait_for_a_slow_fsync(self):
        put = self.begin_slow_put()
        for machine in self.cluster.machines:
            self.assertEqual(b"old", self.request_and_wait(pb.RangeRequest(key=b"k"), machine).kvs[0].value)
            self.assertEqual(60, self.request_and_wait(pb.LeaseKeepAliveRequest(ID=1), machine).TTL)
        self.assertEqual([], put)
        self.wait_until(lambda: bool(put))
        for machine in self.cluster.machines:
            self.assertEqual(b"new", self.request_and_wait(pb.RangeRequest(key=b"k"), machine).kvs[0].value)

    def test_follower_still_saving_a_write_does_not_serve_the_old_value(self):
        self.request_and_wait(pb.PutRequest(key=b"k", value=b"old"), self.leader)
        self.run_for(1.0)
        slow = self.followers[0]
        slow.files.latency_function = lambda what, path: 0.8 if what.startswith("sync") else 0.0
        self.request_and_wait(pb.PutRequest(key=b"k", value=b"new"), self.leader)
        self.assertEqual(b"new", self.request_and_wait(pb.RangeRequest(key=b"k"), slow).kvs[0].value)

    def test_read_during_an_fsync_still_needs_a_quorum(self):
        self.begin_slow_put()
        leader = self.leader
        self.isolate(leader)
        read = self.send_request(pb.RangeRequest(key=b"k"), leader)
        self.run_for(0.5)
        self.assertEqual([], read)
        self.heal()


class SlowLeaderWALTests(MembershipScenario):
    """Followers commit, apply and acknowledge an entry that the leader is still saving."""

    def setUp(self):
        super().setUp()
        for lease in (1, 2):
            self.request_and_wait(pb.LeaseGrantRequest(ID=lease, TTL=60), self.leader)
        self.run_for(1.0)
        self.leader.process.wal_thread.extra_delay_seconds = 0.9

    def acknowledge_early(self, request):
        self.assertTrue(self.request_and_wait(request, self.followers[0]).HasField("header"))
        self.assertLess(self.node(self.leader).applied_index, self.commit_index(self.leader))

    def on_every_member(self, request):
        outcomes = [self.send_request(request, machine) for machine in self.cluster.machines]
        self.wait_until(lambda: all(outcomes))
        return [outcome.TTL for [outcome] in outcomes]

    def test_renewal_sees_an_acknowledged_revocation(self):
        self.acknowledge_early(pb.LeaseRevokeRequest(ID=1))
        self.assertEqual([0, 0, 0], self.on_every_member(pb.LeaseKeepAliveRequest(ID=1)))

    def test_time_to_live_sees_an_acknowledged_revocation(self):
        self.acknowledge_early(pb.LeaseRevokeRequest(ID=1))
        self.assertEqual([-1, -1, -1], self.on_every_member(pb.LeaseTimeToLiveRequest(ID=1)))

    def test_renewal_sees_an_acknowledged_grant(self):
        self.acknowledge_early(pb.LeaseGrantRequest(ID=3, TTL=30))
        self.assertEqual([30, 30, 30], self.on_every_member(pb.LeaseKeepAliveRequest(ID=3)))

    def test_revocation_awaiting_the_leaders_fsync_does_not_delay_renewals_of_other_leases(self):
        self.acknowledge_early(pb.LeaseRevokeRequest(ID=1))
        revoked = self.send_request(pb.LeaseKeepAliveRequest(ID=1), self.followers[0])
        self.assertEqual([60, 60, 60], self.on_every_member(pb.LeaseKeepAliveRequest(ID=2)))
        self.assertEqual([], revoked)

    def test_forwarded_writes_do_not_starve_the_leaders_own(self):
        self.leader.process.wal_thread.extra_delay_seconds = 0.1
        for number in range(100):
            self.send_request(pb.PutRequest(key=b"forwarded"), self.followers[0])
            self.run_for(0.02)
            if number == 10:
                own = self.send_request(pb.PutRequest(key=b"own"), self.leader)
        self.assertEqual([pb.PutResponse], [type(outcome) for outcome in own])
