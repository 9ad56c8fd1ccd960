"""A change of users or roles fails a waiting write only if it ends that write's credentials or permission."""

from tests.server.harness import Client
from tests.simulation.members import MembershipScenario, is_message
from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import ROOT, AuthStore, Caller
from twistedetcd.errors import AuthOldRevisionError, PermissionDeniedError, TooManyRequestsError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.raft.types import MessageType
from twistedetcd.server.consensus import window

STORED, OLD, DENIED = "stored", AuthOldRevisionError.message, PermissionDeniedError.message
ADD_ANN = kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name="ann", options={"no_password": True})
GRANT_ANN = kinds.AUTH_USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="ann", role=ROOT)
DELETE_ANN = kinds.AUTH_USER_DELETE, pb.AuthUserDeleteRequest(name="ann")
NEW_PASSWORD = (
    kinds.AUTH_USER_CHANGE_PASSWORD,
    pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="eA=="),
)


def new_role(name="other"):
    return kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name=name)


def results(calls):
    return [STORED if isinstance(call.outcome, bytes) else call.outcome and call.outcome[1] for call in calls]


class AuthChangeTests(MembershipScenario):
    """The user ann writes through a follower whose window holds two of her puts."""

    flags = ()

    def setUp(self):
        super().setUp()
        self.member = self.assembly(self.followers[0]).member
        self.submit(kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name=ROOT, options={"no_password": True}))
        self.submit(kinds.AUTH_USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        self.submit(*ADD_ANN)
        self.submit(*GRANT_ANN)
        self.submit(kinds.AUTH_ENABLE, pb.AuthEnableRequest())
        self.run_for(0.5)
        self.member.writes.window.bytes_max = 2500

    def submit(self, kind, request, caller=None, member=None):
        member, call = member or self.member, Client()
        caller = caller or Caller(ROOT, member.auth.revision)
        call.connection = caller.name
        member.intake.propose(kind, request.SerializeToString(), request, call, caller)
        return call

    def burst(self, count=6, revision=None):
        caller = Caller("ann", revision or self.member.auth.revision)
        return [
            self.submit(kinds.PUT, pb.PutRequest(key=b"k", value=bytes(1000)), caller) for _ in range(count)
        ]

    def assert_results(self, expected, calls):
        self.wait_until(lambda: all(results(calls)))
        self.assertEqual(expected, results(calls))
        self.assertEqual(1, len({self.revision_after_a_pause(machine) for machine in self.cluster.machines}))

    def revision_after_a_pause(self, machine):
        self.run_for(0.2)
        return self.assembly(machine).member.store.revision

    def burst_overtaken_by(self, *changes):
        """Apply changes through the leader before the first two writes of a burst reach it."""
        hold = self.world.network.hold(is_message(MessageType.PROP))
        writes = self.burst()
        for change in changes:
            self.submit(*change, member=self.assembly(self.leader).member)
        self.run_for(0.5)
        hold.end()
        return writes

    def test_unrelated_change_through_the_same_member_fails_no_write(self):
        hold = self.world.network.hold(is_message(MessageType.PROP))
        writes = self.burst()
        self.run_for(0.1)
        change = self.submit(*new_role())
        self.run_for(0.1)
        hold.release(1)
        self.run_for(3)  # the window is empty, and the change is still in flight
        hold.end()
        self.assert_results([STORED] * 7, [*writes, change])

    def test_write_that_arrives_during_the_members_own_change_waits_for_it(self):
        change = self.submit(*new_role())
        self.assert_results([STORED] * 2, [change, *self.burst(1)])

    def test_unrelated_change_through_another_member_fails_only_the_proposed_writes(self):
        self.assert_results([OLD] * 2 + [STORED] * 4, self.burst_overtaken_by(new_role()))

    def test_new_password_fails_the_waiting_writes(self):
        self.assert_results([OLD] * 6, self.burst_overtaken_by(NEW_PASSWORD))

    def test_user_who_is_deleted_and_created_again_does_not_inherit_the_waiting_writes(self):
        self.assert_results([OLD] * 6, self.burst_overtaken_by(DELETE_ANN, ADD_ANN, GRANT_ANN))

    def test_revoked_role_denies_the_waiting_writes(self):
        revocation = kinds.AUTH_USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="ann", role=ROOT)
        self.assert_results([OLD] * 2 + [DENIED] * 4, self.burst_overtaken_by(revocation))

    def test_credentials_that_were_stale_on_arrival_are_not_renewed(self):
        self.assert_results([OLD] * 6, self.burst(revision=self.member.auth.revision - 1))

    def burst_through_a_follower_that_lacks_a_new_password(self):
        follower, is_append = self.followers[0].member_id, is_message(MessageType.APP)
        hold = self.world.network.hold(lambda packet: packet.to == follower and is_append(packet))
        self.submit(*NEW_PASSWORD, member=self.assembly(self.leader).member)
        self.run_for(0.3)
        writes = self.burst()
        self.submit(*new_role())
        self.run_for(0.3)
        self.world.network.reset(follower, self.leader.member_id)  # gives two more writes their turn
        self.run_for(0.5)
        hold.end()
        return writes

    def test_lagging_follower_does_not_renew_credentials_that_the_cluster_has_ended(self):
        self.assert_results([OLD] * 6, self.burst_through_a_follower_that_lacks_a_new_password())

    def test_a_future_revision_would_let_those_credentials_write(self):
        self.patch(AuthStore, "renew", lambda auth, caller: Caller(caller.name, auth.revision + 2))
        self.assert_results(
            [OLD] * 2 + [STORED] * 4, self.burst_through_a_follower_that_lacks_a_new_password()
        )

    def test_change_that_is_lost_silently_fails_no_waiting_write(self):
        self.world.network.hold(lambda packet: b"lost role" in packet.body)
        self.submit(*new_role("lost role"))
        self.run_for(0.01)
        writes = self.burst()
        self.run_for(5)
        self.assertEqual([STORED] * 6, results(writes))

    def test_steady_stream_of_overlapping_changes_neither_starves_nor_fails_waiting_writes(self):
        writes, changes = self.burst(20), []
        while not all(results(writes)):
            self.assertLess(len(changes), 1000)
            changes.append(self.submit(*new_role(f"role {len(changes)}")))
            self.run_for(0.002)
        self.assert_results([STORED] * len(writes + changes), writes + changes)

    def test_root_can_delete_a_user_whose_writes_fill_the_queue(self):
        self.patch(window, "WAITING_BYTES_MAX", 10_000)
        self.burst()
        self.run_for(0)
        self.assertRaises(TooManyRequestsError, self.burst)
        self.assert_results([STORED], [self.submit(*DELETE_ANN)])
