"""The JSON gateway accepts and returns the same JSON as etcd's."""

import json
import re
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.gateway_case import MESSAGE_BYTES_MAX, GatewayCase
from tests.api.metric_samples import samples
from tests.tiers import extended
from twistedetcd.api.http.gateway.mapping import (
    JSON_SLICE_BYTES,
    JSONMappingError,
    decode,
    encode,
    encode_in_slices,
    parse_json_document,
)
from twistedetcd.api.metrics import Metrics
from twistedetcd.api.security import passwords
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import Member
from twistedetcd.util.work import run_to_completion


def parse_json(text: str, message: Any) -> Any:
    """Decode the first JSON document into ``message``."""
    run_to_completion(decode(run_to_completion(parse_json_document(text.encode())), message))
    return message


class JSONMappingTests(SynchronousTestCase):
    """Protobuf's JSON, with the names of the ``.proto`` files."""

    def test_huge_numbers_are_rejected_and_surrogate_enum_names_ignored(self):
        for number in ("9" * 5000, f'"{"9" * 5000}"', "1e" + "9" * 30):
            self.assertRaises(JSONMappingError, parse_json, f'{{"limit": {number}}}', pb.RangeRequest())
        self.assertEqual(pb.RangeRequest(), parse_json(r'{"sort_order": "\ud800"}', pb.RangeRequest()))

    def test_alternative_json_spellings_decode_to_the_same_message(self) -> None:
        """Unknown fields and enum names are ignored."""
        expected = pb.RangeRequest(
            key=b"\xff\xfe\xfb", range_end=b"a", limit=5, sort_order=pb.RangeRequest.DESCEND
        )
        for text in (
            '{"key": "//77", "range_end": "YQ==", "limit": "5", "sort_order": "DESCEND"}',
            '{"key": "__77", "rangeEnd": "YQ", "limit": 5, "sortOrder": 2, "serializable": null}',
            ' {"key":"//77","range_end":"YQ==","limit":5.0,"sort_order":2,"sort_target":"NO","new":[{}]} x',
        ):
            self.assertEqual(expected, parse_json(text, pb.RangeRequest()), text)

    def test_malformed_json_and_mistyped_values_raise_mapping_error(self) -> None:
        for text in (
            "[]", "null", "1", "x", '{"key"', "{'key': 1}", "\ufeff{}", '{"key": NaN}',
            '{"key": 1}', '{"key": "not base64!"}', '{"key": "YQ==\\n"}', '{"key": "_/"}', '{"key": "Y"}',
            '{"limit": 1.5}', '{"limit": ""}', '{"limit": " 1"}', '{"limit": true}',
            '{"limit": "1e999999999"}', '{"limit": "9223372036854775808"}', '{"limit": 1, "limit": 2}',
            '{"serializable": 1}', '{"serializable": "true"}',
        ):  # fmt: skip
            self.assertRaises(JSONMappingError, parse_json, text, pb.RangeRequest())
        deep = b'{"a":' * 200_000 + b"1" + b"}" * 200_000  # Python 3.14 is limited only by the C stack
        self.assertRaises(JSONMappingError, run_to_completion, parse_json_document(deep))
        self.assertRaises(JSONMappingError, run_to_completion, parse_json_document(b'{"a": "\xff"}'))

    def test_transactions_nested_beyond_the_recursion_limit_raise_mapping_error(self) -> None:
        """Which depths the JSON parser itself accepts depends on the Python version."""
        for depth in range(300, 600, 10):
            text = '{"success":[{"request_txn":' * depth + "{}" + "}]}" * depth
            self.assertRaises(JSONMappingError, parse_json, text, pb.TxnRequest())

    def test_setting_two_members_of_a_oneof_is_rejected(self) -> None:
        both = '{"success": [{"request_put": {}, "request_range": {}}]}'
        self.assertRaises(JSONMappingError, parse_json, both, pb.TxnRequest())

    def test_encoding_omits_unset_fields_and_quotes_64_bit_numbers(self) -> None:
        message = pb.HashKVResponse(header=pb.ResponseHeader(revision=3), hash=7, compact_revision=-1)
        self.assertEqual(b'{"header":{"revision":"3"},"hash":7,"compact_revision":"-1"}', encode(message))
        alarm = pb.AlarmResponse(alarms=[pb.AlarmMember(memberID=2**63, alarm=pb.NOSPACE)])
        self.assertEqual(b'{"alarms":[{"memberID":"9223372036854775808","alarm":"NOSPACE"}]}', encode(alarm))

    def test_time_sliced_encoding_produces_the_same_json(self) -> None:
        kvs = [KeyValue(key=b"%d" % number, value=b"x" * 1000, lease=-1) for number in range(400)]
        found = pb.RangeResponse(header=pb.ResponseHeader(revision=2), kvs=kvs, more=True, count=9)
        small = pb.ResponseOp(response_put=pb.PutResponse(prev_kv=kvs[0]))
        nested = pb.TxnResponse(succeeded=True, responses=[small, pb.ResponseOp(response_range=found), small])
        for message in (found, nested, pb.RangeResponse(), pb.MemberListResponse(members=[Member(name="é")])):
            work = encode_in_slices(message)
            slices = 0
            while True:
                try:
                    next(work)
                except StopIteration as end:
                    self.assertEqual(encode(message), b"".join(end.value))
                    break
                slices += 1
            self.assertEqual(message.ByteSize() // JSON_SLICE_BYTES > 0, slices > 1)


@extended
class CallMetricsTests(GatewayCase):
    """JSON calls are counted like gRPC calls."""

    def total(self, name, *labels):
        found = samples(Metrics(self.running.member, self.counters).text())
        return sum(
            value
            for key, value in found.items()
            if key.startswith(name + "{") and set(labels) <= set(re.findall(r"=([^,}]*)", key))
        )

    def test_unary_calls_are_counted_by_status_and_client_version(self):
        for _ in range(3):  # later requests use the cached headers
            self.post("/v3/kv/put", {"key": "YQ=="}, "Grpc-Metadata-Client-Api-Version: 3.6")
        self.post("/v3/kv/range", {"key": "YQ==", "revision": 99})
        for name in ("started", "handled", "msg_received", "msg_sent"):
            self.assertEqual(3, self.total(f"grpc_server_{name}_total", "Put"), name)
        self.assertEqual(0, self.total("grpc_server_handled_total", "Range", "OK"))
        self.assertEqual(1, self.total("grpc_server_handled_total", "Range", "OutOfRange"))
        self.assertEqual(3, self.total("etcd_server_client_requests_total", "unary", "3.6"))
        self.assertEqual(1, self.total("etcd_server_client_requests_total", "unary", "unknown"))

    def test_invalid_json_is_not_a_call(self):
        self.assertEqual(400, self.post("/v3/kv/put", b"{")[0])
        self.assertEqual(0, self.total("grpc_server_started_total"))
        self.assertEqual(0, self.total("grpc_server_handled_total"))

    def test_stream_is_handled_only_once_it_is_cancelled_or_times_out(self):
        body = b'{"create_request":{"key":"YQ=="}}'
        protocol, _ = self.begin("/v3/watch", body)
        self.begin("/v3/watch", body, "Grpc-Timeout: 1S")
        self.running.end_turn()
        for name, count in {"started": 2, "msg_received": 2, "msg_sent": 2, "handled": 0}.items():
            self.assertEqual(count, self.total(f"grpc_server_{name}_total", "Watch"), name)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.clock.advance(1)
        for code, count in {"OK": 0, "Canceled": 1, "DeadlineExceeded": 1}.items():
            self.assertEqual(count, self.total("grpc_server_handled_total", "Watch", code), code)


class GatewayTests(GatewayCase):
    """Requests over HTTP."""

    def test_huge_json_numbers_raise_mapping_error_and_surrogate_enum_names_are_ignored(self):
        for number in ("9" * 5000, f'"{"9" * 5000}"', "1e" + "9" * 30):
            self.assertRaises(JSONMappingError, parse_json, f'{{"limit": {number}}}', pb.RangeRequest())
        self.assertEqual(pb.RangeRequest(), parse_json(r'{"sort_order": "\ud800"}', pb.RangeRequest()))

    def test_grpc_timeout_header_cancels_a_waiting_lock_call(self):
        for lease in (1, 2):
            self.post("/v3/lease/grant", {"ID": lease, "TTL": 60})
            _, transport = self.begin(
                "/v3/lock/lock", b'{"name":"bA==","lease":%d}' % lease, "Grpc-Timeout: 1S"
            )
            self.running.end_turn()
        self.assertEqual(b"", transport.value())
        self.running.clock.advance(1)
        self.running.end_turn()
        self.assertIn(b"HTTP/1.1 504", transport.value())
        self.assertEqual("1", self.post("/v3/kv/range", {"key": "bA==", "range_end": "bQ=="})[1]["count"])

    def test_inspection_waits_for_other_members_for_half_of_its_timeout(self):
        rpc, waits = self.running.member.clustering.peers.rpc, []
        self.patch(rpc, "timeout_seconds", lambda kind, wait_seconds: waits.append(wait_seconds) or 1.0)
        for headers in (["Grpc-Timeout: 3S"], []):
            self.assertEqual(200, self.post("/v3/inspect/warnings", {}, *headers)[0])
        self.assertEqual([1.5, 2.5], waits)

    def test_login_that_is_too_late_for_its_timeout_is_refused(self):
        self.patch(self.running.auth, "enabled", True)
        self.patch(passwords, "is_too_late", lambda waited, remaining_seconds, hashing: remaining_seconds < 4)
        response = self.post("/v3/auth/authenticate", {"name": "ann"}, "Grpc-Timeout: 3S")
        self.assertIn("too many requests", str(response))

    def test_zero_timeout_is_accepted_and_malformed_timeout_is_rejected(self):
        """A call that has ended leaves no timer."""
        for value, status in (("0S", 200), ("999H", 200), ("1", 400), ("xS", 400)):
            self.assertEqual(status, self.post("/v3/kv/put", {"key": "YQ=="}, f"Grpc-Timeout: {value}")[0])
        protocol, _ = self.begin("/v3/watch", b'{"create_request":{"key":"YQ=="}}', "Grpc-Timeout: 999H")
        protocol.connectionLost(Failure(ConnectionDone()))
        clock = self.running.clock
        self.assertEqual(
            [], [one for one in clock.getDelayedCalls() if one.getTime() > clock.seconds() + 1e6]
        )

    def test_absolute_and_percent_encoded_urls_reach_the_same_method(self) -> None:
        for number, path in enumerate(
            ("/v3/kv/put", "http://x/v3/kv/put", "HTTPS://x:1/v3/kv/put", "/%763/kv/put")
        ):
            _, response = self.post(path, {"key": "YQ=="})
            self.assertEqual(str(number + 2), response["header"]["revision"], path)

    def test_key_put_through_v3_is_readable_through_v3beta(self) -> None:
        status, response = self.post("/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        self.assertEqual((200, "2"), (status, response["header"]["revision"]))
        status, response = self.post("/v3beta/kv/range", {"key": "YQ=="})
        record = {"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "Yg=="}
        self.assertEqual((200, [record], "1"), (status, response["kvs"], response["count"]))

    def test_errors_carry_a_grpc_code_and_the_matching_http_status(self) -> None:
        for path, body, status, code, message in (
            ("/v3/kv/put", {}, 400, 3, "etcdserver: key is not provided"),
            ("/v3/kv/put", b"{", 400, 3, "JSON"),
            ("/v3/kv/range", {"key": "YQ==", "revision": 9}, 400, 11, "future revision"),
            ("/v3/lease/revoke", {"ID": 5}, 404, 5, "lease not found"),
            ("/v3/nothing", {}, 404, 5, "Not Found"),
            ("/v3/kv/put", {"key": "YQ==", "value": "A" * 140_000}, 429, 8, "larger than max"),
        ):
            found, response = self.post(path, body)
            self.assertEqual((status, code), (found, response["code"]), response)
            self.assertIn(message, response["message"])
        self.assertEqual(501, self.fetch("/v3/kv/put").status)

    def test_token_is_accepted_in_authorization_or_metadata_header(self) -> None:
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        for header in ("Authorization: t.1", "Authorization: Bearer t.1", "Grpc-Metadata-Token: t.1"):
            self.assertEqual(200, self.post("/v3/kv/put", {"key": "YQ=="}, header)[0], header)
        self.assertEqual(401, self.post("/v3/kv/put", {"key": "YQ=="}, "Authorization: no")[0])
        self.assertEqual(400, self.post("/v3/kv/put", {"key": "YQ=="})[0])

    def test_watch_streams_one_line_per_message_until_the_client_disconnects(self) -> None:
        protocol, transport = self.begin("/v3/watch", b'{"create_request": {"key": "YQ=="}}')
        self.running.end_turn()
        self.post("/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        lines = [json.loads(line) for line in transport.value().split(b"\r\n") if line.startswith(b"{")]
        self.assertTrue(lines[0]["result"]["created"])
        self.assertEqual("Yg==", lines[1]["result"]["events"][0]["kv"]["value"])
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_oversized_body_is_rejected_from_its_content_length(self) -> None:
        """A partial body is released when the connection closes."""
        protocol, transport = self.connect()
        length = 10 * MESSAGE_BYTES_MAX
        protocol.dataReceived(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % length)
        self.assertIn(b" 413 ", transport.value())
        self.post("/v3/kv/put", {"key": "YQ=="})
        protocol, _ = self.connect()
        protocol.dataReceived(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{")
        self.assertEqual(1, self.site.buffered_body_bytes)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(0, self.site.buffered_body_bytes)
