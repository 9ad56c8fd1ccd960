"""Renewals of expired leases while the leader drains, and therefore revokes none."""

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import MessageType

LEASE, TTL = 1, 3


class DrainingLeaderTests(MembershipScenario):
    def setUp(self):
        super().setUp()
        self.member = self.assembly(self.leader).member
        self.request_and_wait(pb.LeaseGrantRequest(ID=LEASE, TTL=TTL), self.leader)
        self.request_and_wait(pb.PutRequest(key=b"leased", lease=LEASE), self.leader)

    def renew(self):
        return self.caller.ask(self.followers[0], pb.LeaseKeepAliveRequest(ID=LEASE))

    def is_expired(self):
        return self.member.leases.lessor.ended(LEASE, self.member.clock.seconds())

    def test_expired_lease_is_renewed_instead_of_revoked(self):
        self.member.drain()
        self.run_for(TTL + 2)
        renewal = self.renew()
        self.run_for(0.1)
        self.assertEqual(TTL, self.successResultOf(renewal).TTL)
        self.assertEqual([b"leased"], self.keys())

    def test_renewal_that_waited_before_the_drain_does_not_wait_for_ever(self):
        self.run_for(TTL - 0.5)
        self.member.leases._expiry_poll_timer.start(1.0, self.member.leases._poll_expired_leases)
        self.run_for(0.6)
        renewal = self.renew()
        self.run_for(0.1)
        self.assertTrue(self.is_expired())
        self.assertNoResult(renewal)
        self.member.drain()
        self.run_for(0.5)
        self.assertEqual(TTL, self.successResultOf(renewal).TTL)

    def test_lease_whose_revocation_is_in_the_log_is_not_renewed(self):
        appends = self.world.network.hold(is_message(MessageType.APP))
        self.run_for(TTL + 0.7)
        self.member.drain()
        renewal = self.renew()
        self.run_for(0.7)
        self.assertNoResult(renewal)
        appends.end()
        self.run_for(0.5)
        self.assertEqual(0, self.successResultOf(renewal).TTL)

    def test_lease_whose_revocation_is_queued_is_not_renewed(self):
        self.run_for(TTL - 0.1)
        self.leader.process.wal_thread.stall()
        self.caller.ask(self.leader, pb.PutRequest(key=b"begins an fsync"))
        self.wait_until(lambda: self.member.writes.pending_count == 2)
        self.member.drain()
        renewal = self.renew()
        self.run_for(0.1)
        self.leader.process.wal_thread.resume()
        self.run_for(0.5)
        self.assertEqual(0, self.successResultOf(renewal).TTL)
