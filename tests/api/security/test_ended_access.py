"""What an old credential can still do once its access has been taken away."""

from pathlib import Path

import jwt
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from tests.api.calls import FakeConnection
from tests.api.security.test_guards import FOR_ANY_USER, PROTECTED, GuardCase
from tests.pb.test_rpcs import rpc_name
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.tokens import SignedTokens
from twistedetcd.auth.store import AuthStore, Caller
from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.errors import AuthOldRevisionError
from twistedetcd.pb.rpc_pb2 import AuthRoleAddRequest

AUTH = "/etcdserverpb.Auth/"
LEASE = "/etcdserverpb.Lease/"


class OldJWTTests(GuardCase):
    """``ann`` has the root role, and a JWT without the claim ``credential``, as etcd issues it."""

    def setUp(self):
        super().setUp()
        self.auth.grant_role("ann", "root")
        self.key = ed25519.Ed25519PrivateKey.generate()
        private = Path(self.mktemp())
        private.write_bytes(self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        self.use_keys(private=str(private))
        self.token = self.issue_token()

    def use_keys(self, private="", public=""):
        options = SignedTokenOptions("EdDSA", private, public, 600)
        tokens = SignedTokens(self.member, options, self.member.clock.seconds, is_restored=lambda: False)
        self.identity = Identity(self.auth, tokens, uses_client_cert_auth=True)
        self.serve()

    def issue_token(self):
        claims = {"username": "ann", "revision": self.auth.revision}
        return jwt.encode(claims, jwt.Key.load(self.key, "EdDSA")).encode()

    def assert_served(self, path, token, **fields):
        call = self.start(path, token, **fields)
        self.running.end_turn()
        self.assertIsNone(call.status, path)
        self.assertTrue(call.replied or call.messages(), path)

    def assert_token_has_lost_root(self):
        revisions = (self.member.store.revision, self.auth.revision)
        for path in PROTECTED:
            if rpc_name(path) not in FOR_ANY_USER and not path.startswith(LEASE):
                self.assert_refused(path, self.start(path, self.token), AuthOldRevisionError.message)
                self.assertEqual(revisions, (self.member.store.revision, self.auth.revision), path)

    def install_snapshot_with_another_role(self):
        leader = AuthStore(self.auth._write_buffer)
        leader.restore()
        leader.add_role("skipped")
        self.auth.restore()

    def test_jwt_from_before_a_change_of_password_is_refused_wherever_root_is_needed(self):
        self.auth.change_password("ann", b"new")
        self.assert_token_has_lost_root()
        self.assert_served(AUTH + "AuthDisable", self.issue_token())

    def test_recreated_user_does_not_revive_an_old_jwt(self):
        self.auth.delete_user("ann")
        self.auth.add_user("ann", b"", True)
        self.auth.grant_role("ann", "root")
        self.assert_token_has_lost_root()

    def test_snapshot_does_not_revive_an_old_jwt(self):
        self.auth.change_password("ann", b"new")
        self.install_snapshot_with_another_role()
        self.assert_token_has_lost_root()

    def test_jwt_keeps_root_after_other_changes_even_if_a_snapshot_skips_them(self):
        self.auth.change_password("root", b"new")
        self.assert_served(AUTH + "UserList", self.token)
        self.install_snapshot_with_another_role()
        self.assert_served(AUTH + "AuthDisable", self.token)

    def test_restarted_member_takes_no_password_for_changed(self):
        caller = Caller("ann", self.auth.revision)
        self.auth.add_role("other")
        restarted = AuthStore(self.auth._write_buffer)
        restarted.restore()
        self.assertFalse(restarted.has_seen_newer_password(caller))

    def test_applying_an_entry_does_not_depend_on_which_passwords_a_member_has_seen(self):
        call = self.begin(AUTH + "RoleAdd", AuthRoleAddRequest(name="late"), (b"token", self.token))
        self.auth.change_password("ann", b"new")
        self.running.end_turn()
        self.assertIsNone(call.status)
        self.assertIn("late", self.auth.roles())

    def test_old_jwt_still_serves_for_leases(self):
        self.auth.change_password("ann", b"new")
        for name in ("LeaseGrant", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "LeaseRevoke"):
            self.assert_served(LEASE + name, self.token)

    def test_externally_signed_jwt_does_not_depend_on_the_password(self):
        public = Path(self.mktemp())
        public.write_bytes(
            self.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        )
        self.use_keys(public=str(public))
        self.auth.change_password("ann", b"new")
        self.assert_served(AUTH + "AuthDisable", self.token)

    def test_certificate_does_not_depend_on_the_password(self):
        self.patch(FakeConnection, "common_name", "ann")
        self.auth.change_password("ann", b"new")
        self.assert_served(AUTH + "AuthDisable", None)
