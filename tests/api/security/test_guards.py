"""Authentication, permissions, the learner check and the rate limit hold for the whole method table."""

from unittest import mock

from twisted.internet.defer import execute

from tests.api.calls import APICase, FakeStream
from tests.pb.test_rpcs import RECORDED_RPCS, rpc_name
from twistedetcd.api.interceptors.rate_limit import UserLimits
from twistedetcd.api.methods import methods
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.passwords import Passwords
from twistedetcd.api.security.tokens import SimpleTokens
from twistedetcd.errors import Code, NotSupportedForLearnerError, TooManyOfUserError
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, WatchResponse
from twistedetcd.pb.services import METHODS

KV = "/etcdserverpb.KV/"
PUBLIC = {"/etcdserverpb.Auth/Authenticate", *(path for path in METHODS if path.startswith("/grpc.health"))}
PROTECTED = sorted(set(METHODS) - PUBLIC)
FOR_ANY_USER = {name for name, row in RECORDED_RPCS.items() if row.access == "USER"}
FOR_ANY_USER -= {"Lease/LeaseRevoke", "Lease/LeaseTimeToLive"}  # the lease in these requests has a key
FOR_ANY_USER |= {"Maintenance/Alarm"}  # this request only lists them
REQUESTS = {
    **{name: {"key": b"k"} for name in ("Range", "RangeStream", "Put", "DeleteRange", "Unlock")},
    **{name: {"name": b"k"} for name in ("Lock", "Campaign", "Leader", "Observe")},
    **{name: {"leader": {"key": b"k"}} for name in ("Proclaim", "Resign")},
    **{name: {"ID": 7} for name in ("LeaseRevoke", "LeaseKeepAlive")},
    "LeaseTimeToLive": {"ID": 7, "keys": True},
    "Txn": {"success": [{"request_range": {"key": b"k"}}]},
    "Watch": {"create_request": {"key": b"k"}},
    "MemberAdd": {"peerURLs": ["http://localhost:1"]},
    "MemberList": {"linearizable": True},
    "Downgrade": {"version": "3.5"},
    "UserGet": {"name": "root"},
}
"""Valid requests by method name; an empty request is used for the other methods."""


class GuardCase(APICase):
    """A member with authentication, a leased key, root, and a user whose role has no permissions."""

    def setUp(self):
        super().setUp()
        self.running.pump(0.2)
        self.begin("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=7, TTL=100))
        self.begin(KV + "Put", PutRequest(key=b"k", lease=7))
        for number in range(30):
            self.put(b"k%d" % number)
        self.auth = self.running.auth
        self.auth.add_role("ann")
        for name in ("root", "ann"):
            self.auth.add_user(name, b"", True)
            self.auth.grant_role(name, name)
        self.auth.enable()
        for name in ("root", "ann"):
            self.auth.sessions.begin(name, name)
        self.identity = Identity(self.auth, SimpleTokens(self.member))
        self.serve()

    def serve(self, *interceptors):
        self.methods = methods(
            self.member, 128, None, True, self.identity, Passwords(execute, 4), interceptors
        )

    def start(self, path, token=None, **fields):
        """Call a method of any kind, without ending the turn."""
        known, served = METHODS[path], self.methods[path.encode()]
        raw = known.request(
            **{} if path in PUBLIC else REQUESTS.get(known.name, {}), **fields
        ).SerializeToString()
        call = FakeStream(*[(b"token", token)] if token else [])
        if served.unary is not None:
            served.unary(call, raw)
        else:
            call.receiver = served.stream(call)
            call.receiver.message_received(raw)
        return call

    def assert_refused(self, path, call, reason):
        """Check that the call returned no data, and reported the reason in the way that etcd does."""
        self.running.end_turn()
        messages = call.messages()
        if path.endswith("/Watch"):
            self.assertIn(reason, WatchResponse.FromString(messages.pop()).cancel_reason)
        elif path.endswith("/Observe"):
            self.assertTrue(call.finished)
        else:
            self.assertIn(reason, str(call.status), path)
        self.assertEqual((None, [], 0), (call.replied, messages, self.member.streams.count("lasting")), path)


class GuardTests(GuardCase):
    def test_caller_without_a_valid_token_can_neither_read_nor_propose(self):
        index = self.member.applied_index
        for token, reason in ((None, "user name is empty"), (b"wrong", "invalid auth token")):
            for path in PROTECTED:
                self.assert_refused(path, self.start(path, token), reason)
                self.assertEqual(index, self.member.applied_index, path)

    def test_user_without_permissions_may_call_only_methods_open_to_all_users(self):
        for path in PROTECTED:
            call = self.start(path, b"ann")
            if rpc_name(path) in FOR_ANY_USER:
                self.running.end_turn()
                self.assertIsNotNone(call.replied, path)
            else:
                self.assert_refused(path, call, "permission denied")

    def test_learner_rejects_every_method_that_it_is_not_recorded_to_serve(self):
        """Serializable reads, which it also serves, are not covered here."""
        with mock.patch.object(self.member.clustering.role, "is_learner", True):
            for path in METHODS:
                if RECORDED_RPCS[rpc_name(path)].learner == "no" or path.startswith(KV):
                    call = self.start(path, b"root")
                    self.running.end_turn()
                    self.assertIn(NotSupportedForLearnerError.message, str(call.status), path)

    def test_rate_limit_covers_all_methods_except_lease_compact_and_alarm(self):
        self.serve(UserLimits(1, self.identity, lambda: 0.0))
        self.start(KV + "Range", b"ann")
        # A login can use the allowance of the name in its request, or that of its caller.
        self.start("/etcdserverpb.Auth/Authenticate")
        self.start("/etcdserverpb.Auth/Authenticate", b"ann")
        for path, known in METHODS.items():
            limited = self.start(path, b"ann").status == (Code.RESOURCE_EXHAUSTED, TooManyOfUserError.message)
            self.assertEqual(not known.name.startswith(("Lease", "Compact", "Alarm")), limited, path)

    def test_linearizable_read_is_denied_if_permission_is_revoked_while_it_waits(self):
        reads = {"Range", "RangeStream", "Txn", "Leader", "Observe", "Downgrade", "UserList", "RoleList"}
        for path in PROTECTED:
            if METHODS[path].name in reads:
                self.auth.grant_role("ann", "root")
                call = self.start(path, b"ann")
                self.auth.revoke_role("ann", "root")
                self.assert_refused(path, call, "permission denied")

    def test_linearizable_read_needs_a_user_if_auth_is_enabled_while_it_waits(self):
        for path in PROTECTED:
            if METHODS[path].name in ("Range", "RangeStream", "Txn", "MemberList", "Alarm", "Downgrade"):
                self.auth.disable()
                call = self.start(path)
                self.auth.enable()
                self.assert_refused(path, call, "user name is empty")

    def test_anonymous_read_is_rejected_if_auth_is_enabled_before_it_is_reexecuted(self):
        self.auth.disable()
        call = self.start(KV + "Range", range_end=b"l")
        self.running.end_turn()
        call.replied = None  # the connection discards a response for which it has no space
        self.auth.enable()
        call.again()
        self.assert_refused(KV + "Range", call, "revision of auth store is old")

    def test_reexecuted_read_is_denied_after_a_revocation_but_not_after_an_unrelated_change(self):
        for serializable in (False, True):
            self.auth.grant_role("ann", "root")
            calls = [
                self.start(KV + "Range", b"ann", range_end=b"l", serializable=serializable) for _ in "ab"
            ]
            self.running.end_turn()
            spared, denied = calls
            spared.replied = denied.replied = None  # the connection has no space for their responses
            self.auth.add_role(f"unrelated {serializable}")
            spared.again()
            self.assertEqual((None, True), (spared.status, spared.replied is not None))
            self.auth.revoke_role("ann", "root")
            denied.again()
            self.assert_refused(KV + "Range", denied, "permission denied")

    def test_revoking_permission_ends_a_range_stream_but_unrelated_changes_do_not(self):
        self.auth.grant_permission("ann", Permission(key=b"k", range_end=b"l"))
        for change, status in (
            (lambda: self.auth.add_role("other"), None),
            (
                lambda: self.auth.revoke_role("ann", "ann"),
                (Code.PERMISSION_DENIED, "etcdserver: permission denied"),
            ),
        ):
            call = self.start(KV + "RangeStream", b"ann", range_end=b"l")
            call.window = 0
            self.running.pump(0.1)
            change()
            call.open()
            call.receiver.writable()
            self.running.pump(0.1)
            self.assertEqual((True, status), (call.done, call.status))
