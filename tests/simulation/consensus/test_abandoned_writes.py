"""Writes whose callers give up while they wait on their member."""

from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.v3election_pb2 import CampaignRequest, ProclaimRequest, ResignRequest
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest
from twistedetcd.raft.types import NO_MEMBER, MessageType

LEASE = 1
PUT = pb.PutRequest(key=b"abandoned")


class AbandonedWriteScenario(MembershipScenario):
    def setUp(self):
        super().setUp()
        self.response_to(pb.LeaseGrantRequest(ID=LEASE, TTL=600))

    def response_to(self, request, machine=None):
        return self.request_and_wait(request, machine or self.leader)

    def abandon(self, machine, *requests):
        """Send requests that do not require a leader, and cancel them after a moment."""
        self.caller.random.random = lambda: 0.5
        for request in requests:
            self.caller.ask(machine, request, timeout_seconds=0.2)
        self.run_for(0.3)

    def leaderless_member(self):
        member = self.followers[0]
        self.isolate(member)
        self.wait_until(lambda: self.node(member).raft.lead == NO_MEMBER)
        return member

    def revision(self):
        return self.response_to(pb.RangeRequest(key=b"any")).header.revision

    def heal_and_settle(self):
        self.heal()
        self.run_for(3)


class NoLeaderTests(AbandonedWriteScenario):
    def assert_dropped(self, *requests):
        revision = self.revision()
        self.abandon(self.leaderless_member(), *requests)
        self.heal_and_settle()
        self.assertEqual(revision, self.revision())

    def test_put_is_dropped(self):
        self.assert_dropped(PUT)

    def test_lock_and_campaign_are_dropped(self):
        self.assert_dropped(LockRequest(name=b"job", lease=LEASE), CampaignRequest(name=b"e", lease=LEASE))

    def test_lock_without_a_lease_leaves_no_lease(self):
        self.assert_dropped(LockRequest(name=b"job"))
        self.assertEqual([LEASE], [lease.ID for lease in self.response_to(pb.LeaseLeasesRequest()).leases])

    def test_unlock_is_dropped(self):
        key = self.response_to(LockRequest(name=b"job", lease=LEASE)).key
        self.assert_dropped(UnlockRequest(key=key))

    def test_proclaim_and_resign_are_dropped(self):
        leader = self.response_to(CampaignRequest(name=b"e", lease=LEASE)).leader
        self.assert_dropped(ProclaimRequest(leader=leader, value=b"late"), ResignRequest(leader=leader))

    def test_change_of_roles_is_dropped(self):
        self.abandon(self.leaderless_member(), pb.AuthRoleAddRequest(name="late"))
        self.heal_and_settle()
        self.assertEqual([], self.response_to(pb.AuthRoleListRequest()).roles)

    def test_membership_change_is_dropped(self):
        member, before = self.leaderless_member(), self.member_list().members
        self.abandon(member, pb.MemberUpdateRequest(ID=member.member_id, peerURLs=["http://elsewhere:2380"]))
        self.heal_and_settle()
        self.assertEqual(before, self.member_list().members)

    def test_revocation_goes_ahead(self):
        self.abandon(self.leaderless_member(), pb.LeaseRevokeRequest(ID=LEASE))
        self.heal_and_settle()
        self.assertEqual(-1, self.response_to(pb.LeaseTimeToLiveRequest(ID=LEASE)).TTL)

    def test_abandoned_waiter_still_leaves_its_queue(self):
        self.response_to(LockRequest(name=b"job"))
        member = self.followers[0]
        self.caller.random.random = lambda: 0.5
        self.caller.ask(member, LockRequest(name=b"job", lease=LEASE), timeout_seconds=3)
        self.run_for(0.5)
        self.isolate(member)
        self.run_for(2.7)
        self.assertEqual(NO_MEMBER, self.node(member).raft.lead)
        self.heal_and_settle()
        self.assertEqual(1, self.response_to(pb.RangeRequest(key=b"job/", range_end=b"job0")).count)

    def test_patient_write_among_abandoned_ones_succeeds(self):
        member = self.leaderless_member()
        self.abandon(member, PUT)
        patient = self.caller.ask(member, pb.PutRequest(key=b"patient"))
        self.abandon(member, PUT)
        self.heal_and_settle()
        self.assertIsInstance(self.successResultOf(patient), pb.PutResponse)
        self.assertEqual([b"patient"], self.keys())

    def test_abandoned_writes_do_not_count_towards_the_limits(self):
        member = self.leaderless_member()
        self.abandon(member, PUT, PUT)
        self.run_for(0.1)
        self.assertEqual(0, self.node(member).writes.pending_count)

    def test_write_that_is_cancelled_just_before_the_leader_returns_is_dropped(self):
        member = self.leaderless_member()
        from_leader = self.world.network.hold(is_message(MessageType.HEARTBEAT, MessageType.APP))
        self.heal()
        self.run_for(0.2)
        call = self.caller.call(lambda message: None, lambda code, text: None)
        call.begin(member, "/etcdserverpb.KV/Put", PUT.SerializeToString())
        self.run_for(0.01)
        call.cancel()
        self.run_for(0.005)
        from_leader.end()
        self.run_for(3)
        self.assertEqual([], self.keys())

    def test_write_that_waits_for_a_leader_to_check_its_permissions_is_dropped(self):
        for request in (
            pb.AuthUserAddRequest(name="root", password="root"),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthEnableRequest(),
        ):
            self.response_to(request)
        member = self.followers[0]
        appends = self.world.network.hold(
            lambda packet: packet.to == member.member_id and is_message(MessageType.APP)(packet)
        )
        self.caller.user = "root"
        self.caller.log_in(self.leader)
        self.run_for(0.3)
        self.abandon(member, PUT)
        appends.end()
        self.run_for(1)
        self.assertEqual([], self.keys())


class StorageTests(AbandonedWriteScenario):
    def test_write_that_waits_for_a_full_write_buffer_is_dropped(self):
        leader = self.leader
        leader.process.backend_thread.stall()
        self.assembly(leader).member.write_buffer.operations_max = 1
        self.write_keys(3)
        self.abandon(leader, PUT)
        leader.process.backend_thread.resume()
        self.run_for(2)
        self.assertNotIn(PUT.key, self.keys())

    def abandon_during_fsync(self, seconds, request=PUT):
        member = self.followers[0]
        member.process.wal_thread.stall()
        self.response_to(pb.PutRequest(key=b"first"))
        self.abandon(member, request)
        self.run_for(seconds - 0.3)
        member.process.wal_thread.resume()
        self.run_for(2)

    def test_write_that_waits_only_for_an_ordinary_fsync_goes_ahead(self):
        self.abandon_during_fsync(0.5)
        self.assertIn(PUT.key, self.keys())

    def test_write_that_waits_for_an_fsync_of_over_an_election_timeout_is_dropped(self):
        self.abandon_during_fsync(1.5)
        self.assertNotIn(PUT.key, self.keys())

    def is_membership_change_applied_after_fsync(self, seconds):
        url = f"http://elsewhere:{seconds * 1000:.0f}"
        self.abandon_during_fsync(seconds, pb.MemberUpdateRequest(ID=self.leader.member_id, peerURLs=[url]))
        return any(url in member.peerURLs for member in self.member_list().members)

    def test_membership_change_is_dropped_after_a_stalled_fsync_but_not_after_an_ordinary_one(self):
        self.assertFalse(self.is_membership_change_applied_after_fsync(1.5))
        self.assertTrue(self.is_membership_change_applied_after_fsync(0.5))

    def test_earlier_outage_does_not_make_an_fsync_a_reason_to_drop(self):
        self.abandon(self.leaderless_member(), pb.PutRequest(key=b"during the outage"))
        self.heal_and_settle()
        self.abandon_during_fsync(0.5)
        self.assertIn(PUT.key, self.keys())
