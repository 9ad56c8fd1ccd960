"""Which credentials and permissions a waiting Lock or Campaign call needs at its turn."""

from pathlib import Path

import jwt
from twisted.internet.defer import execute

from tests.api.calls import FakeStream
from tests.api.rpc.test_election import ELECTION
from tests.api.rpc.test_lock import LOCK, QueueCase
from twistedetcd.api.calls import CallMetadata
from twistedetcd.api.methods import methods
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.passwords import Passwords
from twistedetcd.api.security.tokens import SignedTokens, SimpleTokens
from twistedetcd.apply import request as kinds
from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.errors import AuthOldRevisionError, InvalidAuthTokenError, PermissionDeniedError
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse, DeleteRangeRequest
from twistedetcd.pb.v3election_pb2 import CampaignRequest, LeaderRequest
from twistedetcd.pb.v3lock_pb2 import LockRequest

NO_LEASE, HOLDER, STANDBY = 0, 1, 2
HOLDER_KEY, STANDBY_KEY = b"n/1", b"n/2"
TOKEN_TTL_SECONDS = 5
SECRET = "s" * 32


class WaitCase(QueueCase):
    """A member with authentication, a holder, and the user ann, who may compete with it."""

    path, request_class = LOCK, LockRequest

    def setUp(self):
        super().setUp()
        self.grant(HOLDER, STANDBY)
        self.start(self.path, self.request_class(name=b"n", lease=HOLDER))
        self.auth = self.running.auth
        self.auth.add_role("ann")
        self.permit(Permission.READWRITE)
        self.add_user("root")
        self.add_user("ann")
        self.auth.on_changed.clear()  # Otherwise the earlier token providers would take the new tokens.
        self.auth.enable()
        self.tokens = self.create_tokens()
        identity = Identity(self.auth, self.tokens, uses_client_cert_auth=True)
        self.methods = methods(self.member, 128, None, True, identity, Passwords(execute, 4))

    def create_tokens(self):
        return SimpleTokens(self.member, TOKEN_TTL_SECONDS)

    def add_user(self, name):
        self.auth.add_user(name, b"hash", False)
        self.auth.grant_role(name, name)

    def permit(self, access):
        self.auth.grant_permission("ann", Permission(permType=access, key=b"n/", range_end=b"n0"))

    def log_in(self):
        response = self.tokens.log_in("ann")
        self.run_turns()
        return AuthenticateResponse.FromString(self.successResultOf(response)).token

    def wait(self, token=None, lease=STANDBY):
        header = (b"token", (token or self.log_in()).encode())
        return self.start(self.path, self.request_class(name=b"n", lease=lease), header)

    def expire_tokens(self):
        self.running.pump(TOKEN_TTL_SECONDS + 3)

    def release(self):
        self.member.intake.propose_internal(kinds.DELETE_RANGE, DeleteRangeRequest(key=HOLDER_KEY), None)
        self.run_turns()

    def assert_wins(self, call):
        self.assertFalse(call.done, call.status)
        self.release()
        self.assertTrue(call.finished, call.status)

    def assert_refused_at_its_turn(self, call, error):
        self.release()
        self.assertTrue(call.done and not call.finished, "it was not refused")
        self.assertEqual(error().message, call.status[1])
        self.assertEqual([STANDBY_KEY], self.keys(), "the key is left to its lease")


class TokenRules:
    def test_wait_outlives_its_token(self):
        token = self.log_in()
        call = self.wait(token)
        self.expire_tokens()
        self.assertIsNone(self.tokens.caller(token))
        self.assert_wins(call)

    def test_wait_outlives_changes_of_other_users(self):
        call = self.wait()
        self.auth.add_user("bob", b"hash", False)
        self.auth.change_password("root", b"other")
        self.assert_wins(call)

    def test_wait_outlives_a_snapshot_without_a_change_of_users(self):
        call = self.wait()
        self.auth.restore()
        self.assert_wins(call)

    def test_expired_token_starts_no_wait(self):
        token = self.log_in()
        self.expire_tokens()
        call = self.wait(token)
        self.assertEqual(InvalidAuthTokenError().message, call.status[1])
        self.assertEqual([HOLDER_KEY], self.keys())

    def test_abandoned_wait_leaves_the_queue_after_its_token_has_expired(self):
        calls = [self.wait(), self.wait(lease=NO_LEASE)]
        self.expire_tokens()
        for call in calls:
            self.cancel_call(call)
        self.assertEqual([HOLDER_KEY], self.keys())

    def test_wait_needs_write_permission_at_its_turn(self):
        call = self.wait()
        self.permit(Permission.READ)
        self.assert_refused_at_its_turn(call, PermissionDeniedError)

    def test_wait_is_refused_after_its_user_was_deleted(self):
        call = self.wait()
        self.auth.delete_user("ann")
        self.assert_refused_at_its_turn(call, InvalidAuthTokenError)

    def test_wait_is_refused_after_its_password_has_changed(self):
        call = self.wait()
        self.auth.change_password("ann", b"other")
        self.assert_refused_at_its_turn(call, InvalidAuthTokenError)

    def test_recreated_user_inherits_no_wait(self):
        call = self.wait()
        self.auth.delete_user("ann")
        self.add_user("ann")
        self.assert_refused_at_its_turn(call, self.revoked_token_error)

    def test_wait_is_refused_after_a_snapshot_with_a_change_of_users(self):
        call = self.wait()
        self.auth.add_user("bob", b"hash", False)
        self.auth.revision -= 1  # Only the backend has the change, as after a snapshot.
        self.auth.restore()
        self.assert_refused_at_its_turn(call, self.revoked_token_error)

    def test_observer_outlives_its_token(self):
        observer = self.start(
            ELECTION + "Observe", LeaderRequest(name=b"n"), (b"token", self.log_in().encode())
        )
        self.wait()
        self.assertEqual(1, len(observer.messages()))
        self.expire_tokens()
        self.release()
        self.assertEqual((False, 1), (observer.done, len(observer.messages())))


class SimpleTokenLockTests(TokenRules, WaitCase):
    revoked_token_error = InvalidAuthTokenError

    def test_winning_counts_as_a_use_of_the_token(self):
        token = self.log_in()
        call = self.wait(token)
        self.running.pump(TOKEN_TTL_SECONDS - 1)
        self.assert_wins(call)
        self.running.pump(TOKEN_TTL_SECONDS - 1)
        self.assertIsNotNone(self.tokens.caller(token))


class SimpleTokenCampaignTests(SimpleTokenLockTests):
    path, request_class = ELECTION + "Campaign", CampaignRequest


class SignedTokenCase(WaitCase):
    def create_tokens(self):
        secret = Path(self.mktemp())
        secret.write_text(SECRET)
        options = SignedTokenOptions("HS256", str(secret), "", TOKEN_TTL_SECONDS)
        return SignedTokens(self.member, options, self.member.clock.seconds, is_restored=lambda: False)


class JWTLockTests(TokenRules, SignedTokenCase):
    revoked_token_error = AuthOldRevisionError

    def token_with_a_future_revision(self):
        expires = self.member.clock.seconds() + TOKEN_TTL_SECONDS
        return jwt.encode({"username": "ann", "revision": 10**9, "exp": expires}, jwt.Key.from_secret(SECRET))

    def test_token_from_before_a_change_of_users_starts_no_wait(self):
        token = self.log_in()
        self.auth.add_user("bob", b"hash", False)
        self.assertEqual(AuthOldRevisionError().message, self.wait(token).status[1])
        self.assertEqual([HOLDER_KEY], self.keys())

    def test_wait_outlives_a_token_with_a_future_revision(self):
        call = self.wait(self.token_with_a_future_revision())
        self.expire_tokens()
        self.assert_wins(call)

    def test_future_revision_does_not_pass_a_wait_to_a_recreated_user(self):
        call = self.wait(self.token_with_a_future_revision())
        self.expire_tokens()
        self.auth.delete_user("ann")
        self.add_user("ann")
        self.assert_refused_at_its_turn(call, InvalidAuthTokenError)


class CertificateTests(WaitCase):
    def identify(self, call):
        call.connection.common_name = "ann"

    def wait(self):
        call = FakeStream()
        self.identify(call)
        request = LockRequest(name=b"n", lease=STANDBY)
        self.methods[LOCK.encode()].stream(call).message_received(request.SerializeToString())
        self.run_turns()
        return call

    def test_wait_without_a_token_does_not_depend_on_the_password(self):
        call = self.wait()
        self.auth.change_password("ann", b"other")
        self.assert_wins(call)

    def test_wait_needs_write_permission_at_its_turn(self):
        call = self.wait()
        self.permit(Permission.READ)
        self.assert_refused_at_its_turn(call, PermissionDeniedError)


class InProcessTests(CertificateTests):
    def identify(self, call):
        call.request = call.request._replace(terms=CallMetadata(False, False, user="ann"))
