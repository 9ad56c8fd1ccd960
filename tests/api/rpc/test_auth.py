"""The Auth service: logging in, password handling and permission checks."""

from typing import Any

import bcrypt
from twisted.internet.defer import Deferred, execute
from twisted.logger import formatEvent

from tests.api.calls import APICase, FakeCall, FakeStream
from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd.api.methods import methods
from twistedetcd.api.security import passwords as passwords_module
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.passwords import QUEUED_HASHES_MAX, Passwords
from twistedetcd.api.security.tokens import SimpleTokens
from twistedetcd.errors import Code, TimeoutError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.services import METHODS

AUTH = "/etcdserverpb.Auth/"
RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
AUTH_FAILED = (Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")


class AuthDisabledTests(APICase):
    """A member without users."""

    def test_authenticate_fails_with_etcd_error_while_auth_is_disabled(self) -> None:
        self.put(b"k")
        for name, password in (("root", "x"), ("", ""), ("root", ""), ("nobody\n", "y" * 100)):
            request = pb.AuthenticateRequest(name=name, password=password)
            self.assertEqual(
                (Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled"),
                self.refused(AUTH + "Authenticate", request),
            )

    def test_tokens_are_ignored_while_auth_is_disabled(self) -> None:
        self.put(b"k")
        for header in (
            (b"token", b"stale.17"),
            (b"authorization", b"Bearer stale.17"),
            (b"token", b""),
            (b"authorization", b"\xff"),
        ):
            found = self.call(RANGE, pb.RangeRequest(key=b"k"), pb.RangeResponse, header)
            self.assertEqual(1, found.count)

    def test_new_member_reports_auth_disabled_at_auth_revision_one(self) -> None:
        self.put(b"k")
        status = self.call(AUTH + "AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)
        self.assertEqual((False, 1), (status.enabled, status.authRevision))
        header = status.header
        self.assertEqual(
            (8, 7, 2, self.running.raft.term),
            (header.cluster_id, header.member_id, header.revision, header.raft_term),
        )


class LoginCase(APICase):
    """A member with a user called root; authentication is on."""

    def setUp(self) -> None:
        super().setUp()
        self.running.pump(0.2)
        self.methods = methods(self.member, 128, passwords=Passwords(execute, 4))
        self.call(
            AUTH + "UserAdd", pb.AuthUserAddRequest(name="root", password="secret"), pb.AuthUserAddResponse
        )
        grant = pb.AuthUserGrantRoleRequest(user="root", role="root")
        self.call(AUTH + "UserGrantRole", grant, pb.AuthUserGrantRoleResponse)
        self.call(AUTH + "AuthEnable", pb.AuthEnableRequest(), pb.AuthEnableResponse)

    def log_in(self, name: str = "root", password: str = "secret") -> bytes:
        """Authenticate and return the token."""
        request = pb.AuthenticateRequest(name=name, password=password)
        return self.call(AUTH + "Authenticate", request, pb.AuthenticateResponse).token.encode()


class LoginTests(LoginCase):
    def test_token_is_accepted_in_token_or_authorization_header(self) -> None:
        """The Bearer scheme is optional, and ``token`` takes precedence."""
        token = self.log_in()
        for headers in (
            [(b"token", token)],
            [(b"authorization", token)],
            [(b"authorization", b"Bearer " + token)],
            [(b"token", token), (b"authorization", b"Bearer other")],
        ):
            self.call(PUT, pb.PutRequest(key=b"k"), pb.PutResponse, *headers)
        for value in (b"", b"Bearer", token + b"x", b"Basic " + token):
            code, _ = self.refused(PUT, pb.PutRequest(key=b"k"), (b"token", value))
            self.assertEqual(Code.UNAUTHENTICATED, code)

    def test_failed_logins_lock_no_account(self) -> None:
        wrong = pb.AuthenticateRequest(name="root", password="wrong")
        for _ in range(20):
            self.assertEqual(AUTH_FAILED, self.refused(AUTH + "Authenticate", wrong))
        self.call(PUT, pb.PutRequest(key=b"k"), pb.PutResponse, (b"token", self.log_in()))

    def test_long_name_of_a_failed_login_is_cut_in_the_log(self) -> None:
        with captured_logs() as events:
            self.refused(AUTH + "Authenticate", pb.AuthenticateRequest(name="n" * 5000))
        self.assertEqual(["n" * 1024 + r"\..."], [event["user"] for event in events if "user" in event])

    def test_failed_login_costs_one_hash_whether_or_not_the_user_exists(self) -> None:
        """This prevents user enumeration by timing."""
        self.call(
            AUTH + "UserAdd",
            pb.AuthUserAddRequest(name="ann", options={"no_password": True}),
            pb.AuthUserAddResponse,
            (b"token", self.log_in()),
        )
        work: list[str] = []
        for name in ("hashpw", "checkpw"):
            function = getattr(bcrypt, name)

            def counted(*arguments: Any, name: str = name, function: Any = function) -> Any:
                result = function(*arguments)
                work.append(name)
                return result

            self.patch(passwords_module.bcrypt, name, counted)
        for name, text in (
            ("root", AUTH_FAILED[1]),
            ("nobody", AUTH_FAILED[1]),
            ("ann", "no password user"),
            ("", AUTH_FAILED[1]),
        ):
            work.clear()
            request = pb.AuthenticateRequest(name=name, password="wrong")
            self.assertIn(text, self.refused(AUTH + "Authenticate", request)[1])
            self.assertEqual(1, len(work), name)

    def test_passwords_never_reach_the_wal_the_store_or_the_logs(self) -> None:
        """Tokens are not logged either."""
        with captured_logs() as events:
            token = self.log_in()
            self.refused(AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password="wrong-one"))
            change = pb.AuthUserChangePasswordRequest(name="root", password="other-one")
            response_class = pb.AuthUserChangePasswordResponse
            self.call(AUTH + "UserChangePassword", change, response_class, (b"token", token))
            self.refused(PUT, pb.PutRequest(key=b"k"), (b"token", token))
            self.running.pump(1.0)
        kept = (
            b"".join(entry.data for entry in self.running.wal.entries)
            + repr(self.running.backend.batches).encode()
        )
        for secret in (b"secret", b"wrong-one", b"other-one"):
            self.assertNotIn(secret, kept)
        lines = " ".join(str(formatEvent(event)) + str(event) for event in events)
        for text in ("secret", "wrong-one", "other-one", token.decode()):
            self.assertNotIn(text, lines)
        self.log_in(password="other-one")

    def test_login_fails_if_the_password_changes_during_its_check(self) -> None:
        held: list[tuple[Any, Deferred[Any]]] = []

        def hold(work: Any) -> Deferred[Any]:
            held.append((work, Deferred()))
            return held[-1][1]

        self.methods = methods(self.member, 128, passwords=Passwords(hold, 4))
        call = self.begin(AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password="secret"))
        self.running.end_turn()
        [(work, checked)] = held
        matches = work()
        self.running.auth.change_password("root", bcrypt.hashpw(b"new", bcrypt.gensalt(4)))
        checked.callback(matches)
        self.running.end_turn()
        work, checked = held[1]
        checked.callback(work())
        self.assertEqual(AUTH_FAILED, call.status)

    @extended
    def test_logins_beyond_the_queue_limit_are_rejected_without_blocking_puts(self) -> None:
        waiting: list[Deferred[Any]] = []
        token = (b"token", self.log_in())

        def never(work: Any) -> Deferred[Any]:
            waiting.append(Deferred())
            return waiting[-1]

        self.methods = methods(self.member, 128, passwords=Passwords(never, 4))
        request = pb.AuthenticateRequest(name="root", password="x")
        calls = [self.begin(AUTH + "Authenticate", request) for _ in range(2 * QUEUED_HASHES_MAX)]
        self.call(PUT, pb.PutRequest(key=b"k"), pb.PutResponse, token)
        self.assertEqual(QUEUED_HASHES_MAX, len(waiting))
        refused = [call.status for call in calls if call.status is not None]
        self.assertEqual([(Code.UNKNOWN, "etcdserver: too many requests")] * QUEUED_HASHES_MAX, refused)

    def test_queued_password_check_is_skipped_if_the_client_has_left(self) -> None:
        begun: list[Any] = []
        passwords = Passwords(lambda work: begun.append(work) or Deferred(), 4)
        calls: list[Any] = [FakeCall(), FakeCall()]
        for call in calls:
            passwords.matches("x", b"", call)
        calls[0].done = True
        self.assertRaises(TimeoutError, begun[0])
        self.assertFalse(begun[1]())

    def test_common_name_identifies_a_tokenless_caller_unless_via_gateway(self) -> None:
        identity = Identity(self.member.auth, SimpleTokens(self.member), uses_client_cert_auth=True)
        self.methods = methods(self.member, 128, identity=identity)

        def put(name: str | None, *headers: tuple[bytes, bytes]) -> Any:
            call: Any = FakeCall(*headers)
            call.connection.common_name = name
            self.methods[PUT.encode()].unary(call, pb.PutRequest(key=b"k").SerializeToString())  # type: ignore[misc]
            self.running.end_turn()
            return call.status and call.status[1].removeprefix("etcdserver: ")

        self.assertEqual(None, put("root"))
        self.assertEqual("permission denied", put("ann"))
        self.assertEqual("user name is empty", put(None))
        self.assertEqual("user name is empty", put("root", (b"grpcgateway-accept", b"*/*")))
        self.assertEqual("invalid auth token", put("root", (b"token", b"x")))


class PermissionTests(LoginCase):
    """A user who may write ``a``, and neither read it nor do anything with ``b``, which has a lease."""

    def setUp(self) -> None:
        super().setUp()
        self.root = (b"token", self.log_in())
        self.change("UserAdd", pb.AuthUserAddRequest(name="u", password="secret"))
        self.change("RoleAdd", pb.AuthRoleAddRequest(name="r"))
        self.change("UserGrantRole", pb.AuthUserGrantRoleRequest(user="u", role="r"))
        self.grant(Permission.WRITE, b"a")
        lease = "/etcdserverpb.Lease/LeaseGrant"
        self.call(lease, pb.LeaseGrantRequest(ID=7, TTL=100), pb.LeaseGrantResponse, self.root)
        for key in (b"a", b"b"):
            self.call(PUT, pb.PutRequest(key=key, lease=7 * (key == b"b")), pb.PutResponse, self.root)
        self.user = (b"token", self.log_in("u"))

    def change(self, name: str, request: Any) -> None:
        """Change users or roles as root."""
        self.call(AUTH + name, request, METHODS[AUTH + name].response, self.root)

    def grant(self, kind: Any, key: bytes, end: bytes = b"") -> None:
        """Grant the user a permission on a key or range."""
        permission = Permission(permType=kind, key=key, range_end=end)
        self.change("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="r", perm=permission))

    def test_last_grant_for_a_range_decides_although_another_permission_has_its_start_key(self) -> None:
        read, write = (RANGE, pb.RangeRequest(key=b"ab")), (PUT, pb.PutRequest(key=b"ab"))
        for kind, allowed, denied in (
            (Permission.READWRITE, [read, write], []),
            (Permission.READ, [read], [write]),
            (Permission.WRITE, [write], [read]),
            (Permission.READWRITE, [read, write], []),
        ):
            self.grant(kind, b"a", b"b")
            for path, request in [*allowed, (PUT, pb.PutRequest(key=b"a"))]:
                self.call(path, request, METHODS[path].response, self.user)
            for path, request in denied:
                self.assertEqual(Code.PERMISSION_DENIED, self.refused(path, request, self.user)[0])

    def test_txn_needs_permission_for_every_branch_compare_and_nested_txn(self) -> None:
        read, write = pb.RangeRequest(key=b"b"), pb.PutRequest(key=b"b")
        forbidden = [
            pb.TxnRequest(success=[pb.RequestOp(request_range=read)]),
            pb.TxnRequest(failure=[pb.RequestOp(request_put=write)]),
            pb.TxnRequest(compare=[pb.Compare(key=b"b", target=pb.Compare.VERSION)]),
            pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a", prev_kv=True))]),
            pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a", lease=7))]),
            pb.TxnRequest(
                success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a", prev_kv=True))]
            ),
        ]
        revision = self.running.store.revision
        for txn in forbidden:
            nested = pb.TxnRequest(failure=[pb.RequestOp(request_txn=txn)])
            for request in (txn, nested):
                code, text = self.refused("/etcdserverpb.KV/Txn", request, self.user)
                self.assertEqual((Code.PERMISSION_DENIED, "etcdserver: permission denied"), (code, text))
        self.assertEqual(revision, self.running.store.revision)
        allowed = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))])
        self.call("/etcdserverpb.KV/Txn", allowed, pb.TxnResponse, self.user)

    def test_leaderless_member_reports_no_leader_instead_of_denying_access(self) -> None:
        """Its permissions may be stale."""
        self.patch(self.member.streams, "has_leader", lambda: False)
        for key, user in ((b"b", self.user), (b"a", (b"token", b"no"))):
            self.assertEqual(
                (Code.UNAVAILABLE, "etcdserver: no leader"), self.refused(PUT, pb.PutRequest(key=key), user)
            )

    def test_denied_watch_does_not_affect_other_watches_on_its_stream(self) -> None:
        self.grant(Permission.READ, b"a")
        stream: Any = FakeStream(self.user)
        served = self.methods[b"/etcdserverpb.Watch/Watch"].stream
        assert served is not None
        receiver = served(stream)

        def create_watch(key: bytes) -> list[tuple[int, bool, str]]:
            create = pb.WatchCreateRequest(key=key)
            receiver.message_received(pb.WatchRequest(create_request=create).SerializeToString())
            self.running.end_turn()
            responses = map(pb.WatchResponse.FromString, stream.messages())
            return [(one.watch_id, one.canceled, one.cancel_reason) for one in responses]

        denied = (-1, True, "rpc error: code = PermissionDenied desc = etcdserver: permission denied")
        self.assertEqual([(0, False, "")], create_watch(b"a"))
        self.assertEqual([denied], create_watch(b"b"))
        self.grant(Permission.READ, b"c")
        self.assertEqual([denied], create_watch(b"b"))
        self.assertEqual([(1, False, "")], create_watch(b"c"))
        self.call(PUT, pb.PutRequest(key=b"a"), pb.PutResponse, self.root)
        [event] = map(pb.WatchResponse.FromString, stream.messages())
        self.assertEqual((0, 1), (event.watch_id, len(event.events)))
