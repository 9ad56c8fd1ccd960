"""A read that waits for memory or for its turn needs the same credentials as a write that waits."""

from twisted.internet.task import Clock

from tests.api.calls import FakeCall
from tests.api.security.test_waits import HOLDER, HOLDER_KEY, SignedTokenCase, WaitCase
from twistedetcd.api.rpc import lease
from twistedetcd.apply import request as kinds
from twistedetcd.errors import AuthOldRevisionError, InvalidAuthTokenError, PermissionDeniedError
from twistedetcd.mvcc import scan
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.inspect_pb2 import BrowseRequest
from twistedetcd.pb.rpc_pb2 import (
    LeaseLeasesRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from twistedetcd.protocols.grpc.calls import SMALL_MESSAGE_BYTES_MAX
from twistedetcd.util import work
from twistedetcd.util.turn_share import SHARE_SECONDS, TurnShare

LARGE_KEY = b"n/large"
SPAN = RangeRequest(key=b"n/", range_end=b"n0")
LEASES = "/etcdserverpb.Lease/LeaseLeases"
READS = (
    ("/etcdserverpb.KV/Range", RangeRequest(key=LARGE_KEY)),
    ("/etcdserverpb.KV/Range", RangeRequest(key=LARGE_KEY, serializable=True)),
    ("/etcdserverpb.KV/Range", SPAN),
    ("/etcdserverpb.KV/Txn", TxnRequest(success=[RequestOp(request_range=SPAN)])),
    ("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=HOLDER, keys=True)),
    (LEASES, LeaseLeasesRequest()),
    ("/twistedetcdpb.Inspect/Browse", BrowseRequest(prefix=b"n/")),
)


class WaitingReadRules:
    def postpone_reads(self):
        """Start each kind of read, and drop its response as a full connection does."""
        self.auth.disable()
        put = PutRequest(key=LARGE_KEY, value=bytes(SMALL_MESSAGE_BYTES_MAX))
        self.member.intake.propose_internal(kinds.PUT, put, None)
        self.run_turns()
        self.auth.enable()
        header = (b"token", self.log_in().encode())
        calls = [self.begin(path, request, header) for path, request in READS]
        self.run_turns()
        for call in calls:
            self.assertIsNotNone(call.replied, call.status)
            call.replied = None
        return calls

    def repeat(self, calls):
        """Return the error message of each read, or `None` where it succeeded."""
        for call in calls:
            call.again()
            self.assertTrue(call.replied or call.status)
        return [call.status and call.status[1] for call in calls]

    def test_read_outlives_changes_of_other_users_and_its_token(self):
        calls = self.postpone_reads()
        self.auth.add_user("bob", b"hash", False)
        self.assertEqual([None] * len(READS), self.repeat(calls))
        for call in calls:
            call.replied = None
        self.expire_tokens()
        self.assertEqual([None] * len(READS), self.repeat(calls))

    def test_read_is_refused_after_its_user_was_replaced(self):
        calls = self.postpone_reads()
        self.auth.delete_user("ann")
        self.add_user("ann")
        self.assertEqual([self.revoked_token_error.message] * len(READS), self.repeat(calls))

    def test_read_is_refused_after_its_password_has_changed(self):
        calls = self.postpone_reads()
        self.auth.change_password("ann", b"other")
        self.assertEqual([InvalidAuthTokenError.message] * len(READS), self.repeat(calls))

    def test_list_of_leases_is_refused_after_the_password_of_an_administrator_has_changed(self):
        self.auth.grant_role("ann", "root")
        call = self.begin(LEASES, LeaseLeasesRequest(), (b"token", self.log_in().encode()))
        self.run_turns()
        call.replied = None
        self.auth.change_password("ann", b"other")
        self.assertEqual([InvalidAuthTokenError.message], self.repeat([call]))

    def errors_after_waiting_for_a_turn(self, change_users):
        """Change the users while each kind of list waits for its first slice; return the error messages."""
        header, turns = (b"token", self.log_in().encode()), Clock()
        self.member.read_share = TurnShare(turns)
        self.member.read_share.spend(SHARE_SECONDS)
        *calls, _browse = [self.begin(path, request, header) for path, request in READS]
        self.run_turns()
        gets, lists = calls[:2], calls[2:]
        self.assertEqual(gets, [call for call in calls if call.replied or call.status])
        change_users()
        turns.advance(0)
        return {None if call.replied else call.status[1] for call in lists}

    def test_list_that_waits_for_a_turn_outlives_changes_of_other_users(self):
        errors = self.errors_after_waiting_for_a_turn(lambda: self.auth.add_user("bob", b"hash", False))
        self.assertEqual({None}, errors)

    def test_list_that_waits_for_a_turn_is_refused_after_its_permission_was_withdrawn(self):
        errors = self.errors_after_waiting_for_a_turn(lambda: self.permit(Permission.WRITE))
        self.assertEqual({PermissionDeniedError.message}, errors)

    def test_list_that_waits_for_a_turn_is_refused_after_its_password_has_changed(self):
        errors = self.errors_after_waiting_for_a_turn(lambda: self.auth.change_password("ann", b"other"))
        self.assertEqual({InvalidAuthTokenError.message}, errors)

    def begin_long_reads(self):
        """Start more reads of several slices than one connection may run at once."""
        self.patch(work, "SLICE_KEYS", 1)
        self.patch(scan, "SLICE_KEYS", 1)
        self.auth.disable()
        for number in range(20):
            self.member.intake.propose_internal(kinds.PUT, PutRequest(key=b"n/%d" % number), None)
        self.run_turns()
        self.auth.enable()
        header = (b"token", self.log_in().encode())
        request = RangeRequest(key=b"n/", range_end=b"n0", serializable=True)
        calls = [self.begin("/etcdserverpb.KV/Range", request, header) for _ in range(24)]
        self.assertEqual([], [call for call in calls if call.replied or call.status])
        return calls

    def test_long_reads_outlive_changes_of_other_users_between_their_slices(self):
        calls = self.begin_long_reads()
        self.auth.add_user("bob", b"hash", False)
        self.running.end_turn()
        self.assertEqual([], [call.status for call in calls if not call.replied])

    def test_long_reads_are_refused_if_their_permission_is_withdrawn_between_their_slices(self):
        calls = self.begin_long_reads()
        self.permit(Permission.WRITE)
        self.running.end_turn()
        self.assertEqual({PermissionDeniedError.message}, {call.status[1] for call in calls})

    def test_list_of_leases_is_refused_if_a_permission_is_withdrawn_after_its_keys_were_checked(self):
        self.patch(lease, "SLICE_KEYS", 1)
        call = self.begin(LEASES, LeaseLeasesRequest(), (b"token", self.log_in().encode()))
        self.assertFalse(call.replied or call.status)
        self.permit(Permission.WRITE)
        self.running.end_turn()
        self.assertIsNone(call.replied)
        self.assertEqual(AuthOldRevisionError.message, call.status[1])

    def test_read_is_refused_after_its_permission_was_withdrawn_and_an_inspection_omits_the_keys(self):
        *calls, browse = self.postpone_reads()
        self.permit(Permission.WRITE)
        self.assertEqual([PermissionDeniedError.message] * len(calls), self.repeat(calls))
        self.assertEqual([None], self.repeat([browse]))
        self.assertNotIn(HOLDER_KEY, browse.replied)


class SimpleTokenTests(WaitingReadRules, WaitCase):
    revoked_token_error = InvalidAuthTokenError


class CertificateTests(WaitCase):
    def test_read_without_a_token_outlives_a_change_of_its_password(self):
        call = FakeCall()
        call.connection.common_name = "ann"
        self.methods[LEASES.encode()].unary(call, LeaseLeasesRequest().SerializeToString())
        self.assertIsNotNone(call.replied, call.status)
        call.replied = None
        self.auth.change_password("ann", b"other")
        call.again()
        self.assertIsNotNone(call.replied, call.status)


class JWTTests(WaitingReadRules, SignedTokenCase):
    revoked_token_error = AuthOldRevisionError

    def test_stale_token_does_not_become_current_by_waiting(self):
        """Listing leases checks the token's revision only for attached keys, and here there are none yet."""
        self.auth.disable()
        self.release()
        self.auth.enable()
        token = self.log_in()
        self.auth.add_user("bob", b"hash", False)
        call = self.begin(LEASES, LeaseLeasesRequest(), (b"token", token.encode()))
        self.assertIsNotNone(call.replied, call.status)
        call.replied = None
        self.wait()
        self.auth.add_user("eve", b"hash", False)
        self.assertEqual([AuthOldRevisionError.message], self.repeat([call]))
