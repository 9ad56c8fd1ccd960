"""Call interceptors: latency metrics, the audit log, rate limits and third-party interceptors."""

import json
from typing import Any

from twisted.logger import LogLevel, formatEvent
from zope.interface import implementer
from zope.interface.verify import verifyObject

from tests.api.calls import APICase, FakeStream
from tests.api.security.test_guards import GuardCase
from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd.api.interceptors import audit, rate_limit
from twistedetcd.api.interceptors.audit import Audit, JSONLines, in_debug_log
from twistedetcd.api.interceptors.rate_limit import TOTAL_LOGIN_ALLOWANCES, UserLimits
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics.durations import CallLatencyInterceptor
from twistedetcd.api.security.identity import Identity
from twistedetcd.api.security.tokens import SimpleTokens
from twistedetcd.auth.caller import NAME_BYTES_MAX
from twistedetcd.errors import BackendError, Code
from twistedetcd.interfaces import ICallLink
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.protocols.grpc.server import Method

KV = "/etcdserverpb.KV/"
MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
WATCH = b"/etcdserverpb.Watch/Watch"


class MemoryLog(list[str]):
    """An in-memory log that can simulate a full disk."""

    full = False

    def write(self, line: str) -> None:
        if self.full:
            raise OSError(28, "No space left on device")
        self.append(line)


class InterceptorCase(APICase):
    """A member, and an `Identity` for its callers."""

    def setUp(self) -> None:
        super().setUp()
        self.identity = Identity(self.member.auth, SimpleTokens(self.member))

    def intercept_with(self, *interceptors: Any) -> None:
        """Rebuild the method table with these interceptors."""
        for interceptor in interceptors:
            verifyObject(ICallLink, interceptor)
        self.methods = methods(
            self.member, 128, allow_membership_changes=True, identity=self.identity, links=interceptors
        )


class CallTimesTests(InterceptorCase):
    """``--metrics=extensive``."""

    def test_each_call_and_stream_duration_is_recorded_once_by_method(self) -> None:
        clock = self.running.clock
        times = CallLatencyInterceptor(clock.seconds)
        self.intercept_with(times)
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        watching = FakeStream()
        receiver = self.methods[WATCH].stream(watching)
        clock.rightNow += 3.0
        receiver.cancelled()
        receiver.cancelled()
        [metric] = times.collect()
        counts = {
            (
                sample.labels["grpc_method"],
                sample.labels["grpc_type"],
                sample.labels.get("le", ""),
            ): sample.value
            for sample in metric.samples
            if not sample.name.endswith("_sum")
        }
        self.assertEqual("grpc_server_handling_seconds", metric.name)
        self.assertEqual(1, counts["Put", "unary", ""])
        self.assertEqual(0, counts["Range", "unary", ""])
        self.assertEqual([0, 1, 1], [counts["Watch", "bidi_stream", le] for le in ("2.5", "5", "")])


class AuditTests(InterceptorCase):
    """The audit log has one line per call."""

    def setUp(self) -> None:
        super().setUp()
        self.lines = MemoryLog()
        now = self.running.clock.seconds
        self.intercept_with(Audit(JSONLines(self.lines), self.identity, lambda: 1_700_000_000.25, now))

    def last_record(self) -> dict[str, Any]:
        """The last line."""
        self.assertTrue(self.lines[-1].endswith("\n"))
        line: dict[str, Any] = json.loads(self.lines[-1])
        return line

    def test_audit_line_has_caller_keys_and_result_but_never_values(self) -> None:
        self.call(KV + "Put", pb.PutRequest(key=b"k", value=b"hidden", lease=0), pb.PutResponse)
        self.assertEqual(
            {
                "time": "2023-11-14T22:13:20.250+00:00",
                "user": "",
                "method": "/etcdserverpb.KV/Put",
                "request": [{"key": "k"}],
                "revision": 2,
                "result": "OK",
                "milliseconds": 0.0,
                "remote": "",
            },
            self.last_record(),
        )
        txn = pb.TxnRequest(
            compare=[pb.Compare(key=b"c", value=b"hidden")],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"b"))],
        )
        self.call(KV + "Txn", txn, pb.TxnResponse)
        self.assertEqual([{"key": "c"}, {"key": "a", "range_end": "b"}], self.last_record()["request"])
        self.assertNotIn("hidden", "".join(self.lines))

    def test_audit_line_of_a_txn_lists_only_the_executed_operations(self) -> None:
        key = {"key": b"k"}
        create = {"compare": [key], "success": [{"request_put": key}]}
        nested = {"success": [{"request_txn": {**create, "failure": [{"request_delete_range": key}]}}]}
        for request, succeeded, executed in (
            (create, True, [{"op": "put", "key": "k"}]),
            (create, False, []),
            ({"success": [{"request_range": key}]}, True, [{"op": "range", "key": "k"}]),
            (nested, True, [{"op": "delete_range", "key": "k", "deleted": 1}]),
        ):
            self.call(KV + "Txn", pb.TxnRequest(**request), pb.TxnResponse)
            self.assertEqual(
                (succeeded, executed), (self.last_record()["succeeded"], self.last_record()["executed"])
            )

    def test_audit_records_can_go_to_the_debug_log(self) -> None:
        self.intercept_with(Audit(in_debug_log, self.identity, lambda: 0.0, self.running.clock.seconds))
        with captured_logs() as events:
            self.call(KV + "Put", pb.PutRequest(key=b"k", value=b"hidden"), pb.PutResponse)
        [event] = [event for event in events if event["log_level"] is LogLevel.debug]
        self.assertEqual(
            'request stats user= method=/etcdserverpb.KV/Put request=[{"key": "k"}] revision=2 result=OK '
            "milliseconds=0.0 remote=",
            formatEvent(event),
        )

    def test_rejected_and_unparsable_requests_are_audited_with_their_status(self) -> None:
        self.refused(KV + "Put", pb.PutRequest())
        self.assertEqual(
            ("INVALID_ARGUMENT", []), (self.last_record()["result"], self.last_record()["request"])
        )
        self.refused(KV + "Put", b"\xff")
        self.assertEqual("INTERNAL", self.last_record()["result"])

    @extended
    def test_audit_line_names_users_but_never_passwords_or_tokens(self) -> None:
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        request = pb.AuthUserAddRequest(name="ann", password="hidden")
        self.call("/etcdserverpb.Auth/UserAdd", request, pb.AuthUserAddResponse, (b"token", b"t.1"))
        line = self.last_record()
        self.assertEqual(("root", [{"name": "ann"}]), (line["user"], line["request"]))
        self.refused(KV + "Put", pb.PutRequest(key=b"k"), (b"token", b"no"))
        self.assertEqual(("", "UNAUTHENTICATED"), (self.last_record()["user"], self.last_record()["result"]))
        for text in ("hidden", "t.1"):
            self.assertNotIn(text, "".join(self.lines))

    def test_audit_line_names_the_user_who_disables_auth(self) -> None:
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        self.call(
            "/etcdserverpb.Auth/AuthDisable",
            pb.AuthDisableRequest(),
            pb.AuthDisableResponse,
            (b"token", b"t.1"),
        )
        self.assertEqual("root", self.last_record()["user"])

    def test_audited_keys_are_escaped_to_distinct_printable_ascii(self) -> None:
        logged_keys = set()
        keys = (b"\n{}", b"\x1b[2J", b"\xff", b"\\xff", b"\0", "\N{RIGHT-TO-LEFT OVERRIDE}".encode())
        for key in keys:
            self.call(KV + "Range", pb.RangeRequest(key=key), pb.RangeResponse)
            self.assertEqual(1, self.lines[-1].count("\n"))
            self.assertTrue(self.lines[-1][:-1].isascii() and self.lines[-1][:-1].isprintable())
            logged_keys.add(self.last_record()["request"][0]["key"])
        self.assertEqual(len(keys), len(logged_keys))

    def test_stream_is_audited_once_at_its_end_with_all_its_requests(self) -> None:
        call: Any = FakeStream()
        receiver = self.methods[WATCH].stream(call)  # type: ignore[misc]
        for key in (b"a", b"b"):
            create = pb.WatchCreateRequest(key=key)
            receiver.message_received(pb.WatchRequest(create_request=create).SerializeToString())
        self.assertEqual((2, []), (len(call.messages()), self.lines))
        receiver.cancelled()
        self.assertEqual(
            ([{"key": "a"}, {"key": "b"}], "CANCELLED"),
            (self.last_record()["request"], self.last_record()["result"]),
        )

    def test_long_keys_and_names_are_cut_at_1024_bytes_and_marked(self) -> None:
        login = "/etcdserverpb.Auth/Authenticate"
        for path, request, expected in (
            (KV + "Range", pb.RangeRequest(key=b"k" * 1024), {"key": "k" * 1024}),
            (KV + "Range", pb.RangeRequest(key=b"\xff" * 1025), {"key": r"\xff" * 1024 + r"\..."}),
            (login, pb.AuthenticateRequest(name="n" + "é" * 512), {"name": "n" + "é" * 511 + r"\..."}),
            (MEMBER_ADD, pb.MemberAddRequest(peerURLs=["u"] * 2000), {"peerURLs": "u," * 512 + r"\..."}),
        ):
            self.begin(path, request)
            self.running.end_turn()
            self.assertEqual([expected], self.last_record()["request"])

    def test_audit_line_says_what_a_change_of_the_cluster_asked_for(self) -> None:
        maintenance = "/etcdserverpb.Maintenance/"
        learner = pb.MemberAddRequest(peerURLs=["http://a:1", "http://b:1"], isLearner=True)
        for path, request, expected in (
            (MEMBER_ADD, learner, {"peerURLs": "http://a:1,http://b:1", "isLearner": True}),
            (maintenance + "MoveLeader", pb.MoveLeaderRequest(targetID=9), {"targetID": 9}),
            (maintenance + "Alarm", pb.AlarmRequest(action="ACTIVATE", alarm=1), {"action": 1, "alarm": 1}),
            (maintenance + "Alarm", pb.AlarmRequest(action="DEACTIVATE", alarm=1), {"action": 2, "alarm": 1}),
        ):
            self.begin(path, request)
            self.running.pump(0.2)
            self.assertEqual([expected], self.last_record()["request"])

    def test_full_audit_disk_drops_lines_but_clients_are_still_served(self) -> None:
        self.lines.full = True
        for _ in range(3):
            self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.lines.full = False
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.assertEqual(1, len(self.lines))
        self.assertEqual([], self.flushLoggedErrors(BackendError))


class AuditedAccessTests(GuardCase):
    """The audit log of a member with authentication, which also writes the records to its debug log."""

    def setUp(self) -> None:
        super().setUp()
        self.records: list[Any] = []
        now = self.running.clock.seconds
        self.serve(*(Audit(take, self.identity, now, now) for take in (self.records.append, in_debug_log)))

    def test_user_is_named_if_the_login_is_applied_late_and_the_token_ends_before_the_call(self) -> None:
        watch = self.start(WATCH.decode(), b"late")
        self.start(KV + "Range", b"late")
        self.start("/etcdserverpb.Auth/AuthDisable", b"late")
        self.auth.sessions.begin("late", "root")
        self.running.pump(0.2)
        watch.receiver.cancelled()
        self.assertFalse(self.auth.enabled)
        self.assertEqual(["root"] * 3, [record["user"] for record in self.records])

    def test_rejected_watches_are_listed_up_to_the_limit(self) -> None:
        self.patch(audit, "SUMMARY_ENTRIES_MAX", 2)
        self.auth.grant_permission("ann", Permission(key=b"k"))
        watch = self.start(WATCH.decode(), b"ann")
        for key in (b"a", b"b", b"c"):
            watch.receiver.message_received(pb.WatchRequest(create_request={"key": key}).SerializeToString())
            self.running.end_turn()
        watch.receiver.cancelled()
        [record] = self.records
        self.assertEqual("CANCELLED", record["result"])
        self.assertEqual([{"key": key, "result": "PERMISSION_DENIED"} for key in "ab"], record["rejected"])

    def test_rejected_observer_is_recorded_although_its_status_is_ok(self) -> None:
        self.start("/v3electionpb.Election/Observe", b"ann")
        self.running.end_turn()
        [record] = self.records
        self.assertEqual("OK", record["result"])
        self.assertEqual([{"name": "k", "result": "PERMISSION_DENIED"}], record["rejected"])


class LoginLimitTests(GuardCase):
    """Each allowance is one request per second."""

    def setUp(self) -> None:
        super().setUp()
        self.limits = UserLimits(1, self.identity, self.running.clock.seconds)
        self.serve(self.limits)

    def admits_login(self, name: str, token: bytes | None = None) -> bool:
        return self.start("/etcdserverpb.Auth/Authenticate", token, name=name).status is None

    def test_login_shares_no_allowance_with_invalid_tokens_or_its_user_s_requests(self) -> None:
        for token in (b"expired", b"root"):
            self.start(KV + "Range", token)
            self.assertEqual(Code.RESOURCE_EXHAUSTED, self.start(KV + "Range", token).status[0])
        self.assertTrue(self.admits_login("root"))
        self.assertTrue(self.admits_login("ann"))
        self.assertIsNone(self.start(KV + "Range", b"ann").status)

    def test_each_refused_call_stream_and_login_is_counted(self) -> None:
        refusals: list[str] = []
        self.serve(UserLimits(1, self.identity, self.running.clock.seconds, refusals.append))
        self.start(KV + "Range", b"ann")
        self.assertTrue(self.admits_login("ann"))
        self.assertEqual([], refusals)
        self.start(KV + "Range", b"ann")
        self.start("/etcdserverpb.Watch/Watch", b"ann")
        self.assertFalse(self.admits_login("ann"))
        self.assertEqual(["user_rate"] * 3, refusals)

    def test_retried_login_blocks_no_other_name(self) -> None:
        self.assertEqual(1, sum(self.admits_login("ann") for _ in range(100)))
        self.assertTrue(self.admits_login("root"))

    def test_logins_of_many_names_are_limited_in_total_and_in_memory(self) -> None:
        buckets_max = 2 * TOTAL_LOGIN_ALLOWANCES
        self.patch(rate_limit, "BUCKETS_MAX", buckets_max)
        for second in range(4):
            admitted = sum(self.admits_login(f"{second} {number}" + "n" * 1000) for number in range(30))
            self.assertEqual(TOTAL_LOGIN_ALLOWANCES, admitted)
            names = "".join(self.limits._logins._buckets_by_name)
            self.assertLessEqual(len(names), buckets_max * NAME_BYTES_MAX)
            self.running.pump(1.1)

    def test_anonymous_logins_do_not_block_those_of_an_identified_caller(self) -> None:
        for name in ("ann", *map(str, range(TOTAL_LOGIN_ALLOWANCES))):
            self.admits_login(name)
        self.assertFalse(self.admits_login("ann", b"expired"))
        self.assertEqual(1, sum(self.admits_login(name, b"ann") for name in ("ann", "ann", "root")))
        self.assertIsNone(self.start(KV + "Range", b"ann").status)

    def test_malformed_login_reaches_its_handler(self) -> None:
        self.assertEqual(Code.INTERNAL, self.refused("/etcdserverpb.Auth/Authenticate", b"\xff")[0])


class RateLimitTests(InterceptorCase):
    def test_rate_limit_temporarily_rejects_only_the_user_who_exceeds_it(self) -> None:
        """Lease, Compact and Alarm calls are exempt."""
        self.intercept_with(UserLimits(5, self.identity, self.running.clock.seconds))
        auth = self.running.auth
        for name in ("root", "ann"):
            auth.add_user(name, b"", True)
            auth.grant_role(name, "root")
            auth.sessions.begin(name, name)
        auth.enable()
        for name in ("root", "ann"):
            auth.sessions.begin(name, name)
        root, ann = (b"token", b"root"), (b"token", b"ann")
        put = pb.PutRequest(key=b"k")
        for _ in range(5):
            self.call(KV + "Put", put, pb.PutResponse, root)
        for _ in range(3):
            self.assertEqual(Code.RESOURCE_EXHAUSTED, self.refused(KV + "Put", put, root)[0])
        self.call(KV + "Put", put, pb.PutResponse, ann)
        self.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=9), pb.LeaseGrantResponse, root)
        self.call(KV + "Compact", pb.CompactionRequest(revision=2), pb.CompactionResponse, root)
        self.call("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest(), pb.AlarmResponse, root)
        self.running.pump(0.41)
        for _ in range(2):
            self.call(KV + "Put", put, pb.PutResponse, root)
        self.assertEqual(Code.RESOURCE_EXHAUSTED, self.refused(KV + "Put", put, root)[0])


@implementer(ICallLink)
class RecordingInterceptor:
    """An interceptor that records its name on each Put."""

    def __init__(self, name: str, seen: list[str]) -> None:
        self._name, self._seen = name, seen

    def around(self, path: str, served: Method) -> Method:
        """See `ICallLink`."""
        if path != KV + "Put":
            return served

        def unary(call: Any, raw: bytes) -> None:
            self._seen.append(self._name)
            served.unary(call, raw)  # type: ignore[misc]

        return Method(unary=unary)


class InterceptorOrderTests(InterceptorCase):
    def test_interceptors_run_in_order_and_only_on_methods_they_wrap(self) -> None:
        seen: list[str] = []
        self.intercept_with(RecordingInterceptor("one", seen), RecordingInterceptor("two", seen))
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.call(KV + "Range", pb.RangeRequest(key=b"k"), pb.RangeResponse)
        self.assertEqual(["one", "two"], seen)
