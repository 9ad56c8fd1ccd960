"""An open stream delivers nothing that its caller may no longer read."""

from pathlib import Path
from unittest import mock

import jwt

from tests.api.calls import FakeConnection
from tests.api.security.test_guards import KV, GuardCase
from tests.logs import captured_logs
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.rpc.watch import UNREAD_EVENT_BYTES_MAX, WatchOptions
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.stream_permit import StreamPermit
from twistedetcd.api.security.tokens import SignedTokens
from twistedetcd.auth.store import AuthStore
from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.errors import AccessChangedError, PermissionDeniedError
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest, WatchRequest, WatchResponse
from twistedetcd.pb.v3election_pb2 import LeaderResponse

WATCH = "/etcdserverpb.Watch/Watch"
OBSERVE = "/v3electionpb.Election/Observe"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
ACCESS_CHANGED = (AccessChangedError.code, AccessChangedError.message)
DENIED = (PermissionDeniedError.code, PermissionDeniedError.message)
SECRET = "s" * 32


class StreamCase(GuardCase):
    """``ann`` has a password and a token, and may read the prefix ``k``."""

    def setUp(self):
        super().setUp()
        self.auth.delete_user("ann")
        self.add_ann()
        self.permit(b"k", b"l")
        self.token = self.log_in()

    def add_ann(self):
        self.auth.add_user("ann", b"hash", False)
        self.auth.grant_role("ann", "ann")

    def log_in(self):
        self.auth.sessions.begin("ann", "ann")
        return b"ann"

    def permit(self, key, range_end):
        self.auth.grant_permission("ann", Permission(key=key, range_end=range_end))

    def install_snapshot(self, change):
        """Receive a change only as part of a snapshot."""
        leader = AuthStore(self.auth._write_buffer)
        leader.restore()
        change(leader)
        self.auth.restore()

    def write(self, key=b"k/1", value=b"secret"):
        self.send_as_root("Put", PutRequest(key=key, value=value))

    def send_as_root(self, method, request):
        self.auth.sessions.begin("root", "root")
        call = self.begin(KV + method, request, (b"token", b"root"))
        self.running.pump(0.1)
        self.assertIsNone(call.status)

    def watch(self, token, key=b"k/", range_end=b"k0", **fields):
        """Open a stream with one watch."""
        with mock.patch.dict("tests.api.security.test_guards.REQUESTS", Watch={}):
            call = self.start(WATCH, token, create_request=dict(key=key, range_end=range_end, **fields))
        [created] = call.messages()
        self.assertFalse(WatchResponse.FromString(created).canceled)
        return call

    def add_watch(self, call, **fields):
        call.receiver.message_received(WatchRequest(create_request=fields).SerializeToString())

    def assert_ended(self, call):
        self.assertEqual(([], ACCESS_CHANGED), (call.messages(), call.status))
        self.assertEqual(0, self.member.watches.count)


class DeliveryRules:
    """The rules for each kind of stream that waits for writes, with each kind of token."""

    def assert_delivers(self, call):
        self.write()
        self.assertIsNone(call.status)
        [message] = call.messages()
        self.assertIn(b"secret", message)

    def assert_ends_at_next_write(self, call):
        self.write()
        self.assert_ended(call)

    def test_revoked_role_ends_the_stream(self):
        call = self.open(self.token)
        self.auth.revoke_role("ann", "ann")
        self.assert_ends_at_next_write(call)

    def test_permission_for_only_a_part_of_the_range_ends_the_stream(self):
        call = self.open(self.token)
        self.permit(b"k/1", b"")
        self.auth.revoke_permission("ann", b"k", b"l")
        self.assert_ends_at_next_write(call)

    def test_deleted_user_ends_the_stream(self):
        call = self.open(self.token)
        self.auth.delete_user("ann")
        self.assert_ends_at_next_write(call)

    def test_recreated_user_inherits_no_stream(self):
        call = self.open(self.token)
        self.auth.delete_user("ann")
        self.add_ann()
        self.assert_ends_at_next_write(call)

    def test_new_password_ends_the_stream(self):
        call = self.open(self.token)
        self.auth.change_password("ann", b"new")
        self.assert_ends_at_next_write(call)

    def test_new_password_in_a_snapshot_ends_the_stream(self):
        call = self.open(self.token)
        self.install_snapshot(lambda leader: leader.change_password("ann", b"new"))
        self.assert_ends_at_next_write(call)

    def test_enabling_authentication_ends_an_anonymous_stream(self):
        self.auth.disable()
        call = self.open(None)
        self.assert_delivers(call)
        self.auth.enable()
        self.assert_ends_at_next_write(call)

    def test_stream_outlives_its_token_and_changes_that_leave_its_access(self):
        call = self.open(self.token)
        self.running.clock.advance(400)
        self.running.clock.advance(400)
        self.assertIsNone(self.identity.tokens.caller(self.token.decode()))
        for change in (
            lambda: None,
            lambda: self.auth.change_password("root", b"new"),
            lambda: self.install_snapshot(lambda leader: leader.add_role("other")),
            lambda: (self.auth.revoke_role("ann", "ann"), self.auth.grant_role("ann", "ann")),
            self.auth.disable,
            self.auth.enable,
        ):
            change()
            self.assert_delivers(call)

    def test_certificate_keeps_a_stream_open_until_its_user_is_deleted(self):
        self.identity = Identity(self.auth, self.identity.tokens, uses_client_cert_auth=True)
        self.serve()
        self.patch(FakeConnection, "common_name", "ann")
        self.auth.disable()
        call = self.open(None)
        self.auth.enable()
        self.assert_delivers(call)
        self.auth.change_password("ann", b"new")
        self.assert_delivers(call)
        self.auth.delete_user("ann")
        self.assert_ends_at_next_write(call)


class WatchCase(StreamCase):
    def assert_ended(self, call):
        """A watch may get progress notifications before the end, but no event."""
        for response in map(WatchResponse.FromString, call.messages()):
            self.assertFalse(response.events)
        super().assert_ended(call)

    def open(self, token):
        return self.watch(token)


class WatchTests(DeliveryRules, WatchCase):
    def test_watch_that_is_behind_gets_no_history_after_a_revocation(self):
        call = self.open(self.token)
        call.window = 0
        self.write(value=bytes(UNREAD_EVENT_BYTES_MAX))
        self.write()
        self.auth.revoke_role("ann", "ann")
        call.open()
        self.assertNotIn(b"secret", b"".join(call.messages()))
        call.receiver.writable()
        self.running.pump(0.1)
        self.assert_ended(call)

    def test_each_watch_learns_where_to_resume_without_a_gap_or_a_repetition(self):
        self.permit(b"a", b"b")
        call = self.open(self.token)
        revoked_id, changed_id, idle_id = 0, 1, 2
        self.add_watch(call, key=b"a")
        self.add_watch(call, key=b"a-idle")
        call.messages()
        self.auth.revoke_permission("ann", b"k", b"l")
        self.send_as_root(
            "Txn", TxnRequest(success=[{"request_put": {"key": key}} for key in (b"k/1", b"a")])
        )
        responses = list(map(WatchResponse.FromString, call.messages()))
        revision = self.member.store.revision
        self.assertEqual([changed_id], [one.watch_id for one in responses if one.events])
        self.assertEqual(
            {revoked_id: revision - 1, changed_id: revision, idle_id: revision},
            {one.watch_id: one.header.revision for one in responses},
        )
        self.assert_ended(call)

    def test_progress_request_ends_the_stream_after_a_new_password(self):
        requested = self.open(self.token)
        periodic = self.watch(self.token, progress_notify=True)
        self.auth.change_password("ann", b"new")
        requested.receiver.message_received(WatchRequest(progress_request={}).SerializeToString())
        self.running.clock.advance(WatchOptions().progress_seconds)
        self.assert_ended(requested)
        self.assert_ended(periodic)

    def test_progress_of_a_revoked_range_ends_the_stream(self):
        call = self.watch(self.token, progress_notify=True)
        self.add_watch(call, key=b"k", progress_notify=True)
        call.messages()
        self.auth.revoke_role("ann", "ann")
        self.running.clock.advance(WatchOptions().progress_seconds)
        self.assert_ended(call)

    def test_watch_that_began_while_authentication_was_off_needs_a_permission_too(self):
        call = self.open(self.token)
        self.auth.disable()
        self.add_watch(call, key=b"other")
        call.messages()
        self.auth.enable()
        self.assert_delivers(call)
        self.write(b"other")
        self.assert_ended(call)

    def test_single_key_and_open_ended_range_are_checked_as_such(self):
        self.permit(b"m", b"")
        self.permit(b"x", b"\0")
        single, open_ended = self.watch(self.token, b"m", b""), self.watch(self.token, b"x", b"\0")
        self.permit(b"x", b"y")
        self.auth.revoke_permission("ann", b"x", b"\0")
        self.write(b"m")
        self.write(b"x")
        self.assertEqual((1, None), (len(single.messages()), single.status))
        self.assertNotIn(b"secret", b"".join(open_ended.messages()))
        self.assertEqual(ACCESS_CHANGED, open_ended.status)

    def test_change_of_users_costs_one_check_per_delivery_however_many_watches_are_open(self):
        call = self.open(self.token)
        for number in range(100):
            self.add_watch(call, key=b"k%d" % number)
        call.messages()
        with mock.patch.object(self.auth, "check", wraps=self.auth.check) as check:
            self.auth.add_role("other")
            self.assert_delivers(call)
        self.assertEqual(
            ["ann"], [one.args[0].name for one in check.mock_calls if one.args[0].name != "root"]
        )

    def test_permit_is_not_asked_while_authentication_is_off(self):
        self.auth.disable()
        call = self.open(None)
        with mock.patch.object(StreamPermit, "may_read") as may_read:
            self.assert_delivers(call)
        may_read.assert_not_called()

    def test_in_process_watch_has_the_current_permissions_of_its_user(self):
        responses = []
        stream = InProcessChannel(self.methods, self.running.clock, "ann").open(WATCH, responses.append)
        stream.send(WatchRequest(create_request={"key": b"k/1"}), lasts=True)
        self.auth.change_password("ann", b"new")
        self.write()
        self.auth.revoke_role("ann", "ann")
        self.write()
        self.assertEqual(1, sum(len(response.events) for response in responses))
        self.failureResultOf(stream.ended, AccessChangedError)

    def test_streams_that_one_change_ends_are_logged_once(self):
        calls = [self.open(self.token) for _ in range(3)]
        self.auth.delete_user("ann")
        with captured_logs() as events:
            self.write()
        self.assertEqual([ACCESS_CHANGED] * 3, [call.status for call in calls])
        self.assertEqual(["ann"], [event["user"] for event in events if "grpc-proxy" in event["log_format"]])


class JWTWatchTests(DeliveryRules, WatchCase):
    def log_in(self, revision=None):
        secret = Path(self.mktemp())
        secret.write_text(SECRET)
        options = SignedTokenOptions("HS256", str(secret), "", 300)
        now = self.member.clock.seconds
        self.identity = Identity(
            self.auth, SignedTokens(self.member, options, now, is_restored=lambda: False)
        )
        self.serve()
        return self.sign("ann", revision or self.auth.revision)

    def sign(self, name, revision):
        claims = {"username": name, "revision": revision, "exp": self.member.clock.seconds() + 300}
        return jwt.encode(claims, jwt.Key.from_secret(SECRET)).encode()

    def send_as_root(self, method, request):
        self.begin(KV + method, request, (b"token", self.sign("root", self.auth.revision)))
        self.running.pump(0.1)

    def test_expired_token_with_a_future_revision_does_not_outlive_its_password(self):
        call = self.open(self.log_in(revision=10**9))
        self.running.clock.advance(400)
        self.auth.change_password("ann", b"new")
        self.assert_ends_at_next_write(call)

    def test_lagging_member_keeps_a_stream_that_began_with_the_new_password(self):
        call = self.open(self.log_in(revision=self.auth.revision + 1))
        self.auth.change_password("ann", b"new")
        self.auth.add_role("other")
        self.assert_delivers(call)


class ObserveTests(DeliveryRules, StreamCase):
    def open(self, token):
        call = self.start(OBSERVE, token)
        self.running.end_turn()
        call.messages()
        return call

    def elect_two(self):
        self.write(b"k/1", b"first")
        self.write(b"k/2", b"second")

    def test_next_leader_is_not_revealed_after_a_revocation(self):
        self.elect_two()
        call = self.open(self.token)
        self.auth.revoke_role("ann", "ann")
        self.send_as_root("DeleteRange", DeleteRangeRequest(key=b"k/1"))
        self.assert_ended(call)

    def test_next_leader_is_found_after_a_snapshot_has_invalidated_the_token(self):
        self.elect_two()
        call = self.open(self.token)
        self.install_snapshot(lambda leader: leader.add_role("other"))
        self.send_as_root("DeleteRange", DeleteRangeRequest(key=b"k/1"))
        self.assertEqual([b"second"], [LeaderResponse.FromString(one).kv.value for one in call.messages()])

    def test_first_leader_is_not_revealed_if_the_password_changes_during_the_read(self):
        self.elect_two()
        call = self.start(OBSERVE, self.token)
        self.auth.change_password("ann", b"new")
        self.running.end_turn()
        self.assertEqual((True, []), (call.done, call.messages()))


class DownloadRules:
    """The rules for streams that send one large result, to a client that stalls meanwhile."""

    def status_after(self, change, token=b"ann"):
        self.auth.grant_role("ann", "root")
        call = self.start_download(token)
        call.window = 0
        self.running.pump(0.1)
        self.assertFalse(call.done)
        change()
        call.open()
        call.messages()
        call.receiver.writable()
        self.running.pump(0.5)
        self.assertTrue(call.done)
        self.assertEqual(call.status is None, bool(call.messages()))
        return call.status

    def test_new_password_ends_the_download(self):
        self.assertEqual(ACCESS_CHANGED, self.status_after(lambda: self.auth.change_password("ann", b"new")))

    def test_revocation_ends_the_download(self):
        self.auth.revoke_role("ann", "ann")
        self.assertEqual(DENIED, self.status_after(lambda: self.auth.revoke_role("ann", "root")))

    def test_enabling_authentication_ends_an_anonymous_download(self):
        self.auth.disable()
        self.assertEqual(ACCESS_CHANGED, self.status_after(self.auth.enable, None))

    def test_download_outlives_its_token_and_changes_of_other_users(self):
        self.assertIsNone(self.status_after(lambda: self.install_snapshot(lambda auth: auth.add_role("x"))))


class RangeStreamTests(DownloadRules, StreamCase):
    def start_download(self, token):
        return self.start(KV + "RangeStream", token, range_end=b"l")


class SnapshotTests(DownloadRules, StreamCase):
    def setUp(self):
        super().setUp()
        self.write(value=bytes(1_000_000))

    def start_download(self, token):
        return self.start(SNAPSHOT, token)
