"""The API as JSON: what etcd's gateway takes and gives."""

from __future__ import annotations

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.test_routes import HTTPCase
from twistedetcd.api.http.gateway.mapping import (
    SLICE_BYTES,
    MappingError,
    decode,
    documents,
    encode,
    encode_slowly,
)
from twistedetcd.api.http.gateway.resource import Gateway
from twistedetcd.api.http.gateway.routes import ROUTES
from twistedetcd.api.http.routes import site
from twistedetcd.api.methods import methods
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import Member
from twistedetcd.pb.services import METHODS

MESSAGE_BYTES_MAX = 100_000


def read(text: str, message: Any) -> Any:
    """The first document as a message."""
    decode(next(documents(text.encode())), message)
    return message


class MappingTests(SynchronousTestCase):
    """Protobuf's JSON, with the names of the ``.proto`` files."""

    def test_beyond_python(self):
        """Numbers and names that Python's own parsers choke on are handled like other bad values."""
        for number in ("9" * 5000, f'"{"9" * 5000}"', "1e" + "9" * 30):
            self.assertRaises(MappingError, read, f'{{"limit": {number}}}', pb.RangeRequest())
        self.assertEqual(pb.RangeRequest(), read(r'{"sort_order": "\ud800"}', pb.RangeRequest()))

    def test_spellings(self) -> None:
        """Names, numbers, enumerations and base64 have several spellings; what is not known is ignored."""
        expected = pb.RangeRequest(
            key=b"\xff\xfe\xfb", range_end=b"a", limit=5, sort_order=pb.RangeRequest.DESCEND
        )
        for text in (
            '{"key": "//77", "range_end": "YQ==", "limit": "5", "sort_order": "DESCEND"}',
            '{"key": "__77", "rangeEnd": "YQ", "limit": 5, "sortOrder": 2, "serializable": null}',
            ' {"key":"//77","range_end":"YQ==","limit":5.0,"sort_order":2,"sort_target":"NO","new":[{}]} x',
        ):
            self.assertEqual(expected, read(text, pb.RangeRequest()), text)

    def test_refused(self) -> None:
        """A value that does not fit is refused, and so is what is no JSON object."""
        for text in (
            "[]", "null", "1", "x", '{"key"', "{'key': 1}", "\ufeff{}", '{"key": NaN}',
            '{"key": 1}', '{"key": "not base64!"}', '{"key": "YQ==\\n"}', '{"key": "_/"}', '{"key": "Y"}',
            '{"limit": 1.5}', '{"limit": ""}', '{"limit": " 1"}', '{"limit": true}',
            '{"limit": "1e999999999"}', '{"limit": "9223372036854775808"}', '{"limit": 1, "limit": 2}',
            '{"serializable": 1}', '{"serializable": "true"}',
        ):  # fmt: skip
            self.assertRaises(MappingError, read, text, pb.RangeRequest())
        deep = b'{"a":' * 20_000 + b"1" + b"}" * 20_000
        self.assertRaises(MappingError, list, documents(deep))
        self.assertRaises(MappingError, list, documents(b'{"a": "\xff"}'))

    def test_one_of(self) -> None:
        """Only one member of a group may be there."""
        both = '{"success": [{"request_put": {}, "request_range": {}}]}'
        self.assertRaises(MappingError, read, both, pb.TxnRequest())

    def test_written(self) -> None:
        """What is not set is left out; large numbers are texts, small ones numbers."""
        message = pb.HashKVResponse(header=pb.ResponseHeader(revision=3), hash=7, compact_revision=-1)
        self.assertEqual(b'{"header":{"revision":"3"},"hash":7,"compact_revision":"-1"}', encode(message))
        alarm = pb.AlarmResponse(alarms=[pb.AlarmMember(memberID=2**63, alarm=pb.NOSPACE)])
        self.assertEqual(b'{"alarms":[{"memberID":"9223372036854775808","alarm":"NOSPACE"}]}', encode(alarm))

    def test_slowly(self) -> None:
        """A large message is the same text when it is written in slices, nested ones included."""
        kvs = [KeyValue(key=b"%d" % number, value=b"x" * 1000, lease=-1) for number in range(400)]
        found = pb.RangeResponse(header=pb.ResponseHeader(revision=2), kvs=kvs, more=True, count=9)
        small = pb.ResponseOp(response_put=pb.PutResponse(prev_kv=kvs[0]))
        nested = pb.TxnResponse(succeeded=True, responses=[small, pb.ResponseOp(response_range=found), small])
        for message in (found, nested, pb.RangeResponse(), pb.MemberListResponse(members=[Member(name="é")])):
            work = encode_slowly(message)
            slices = 0
            while True:
                try:
                    next(work)
                except StopIteration as end:
                    self.assertEqual(encode(message), b"".join(end.value))
                    break
                slices += 1
            self.assertEqual(message.ByteSize() // SLICE_BYTES > 0, slices > 1)

    def test_routes(self) -> None:
        """Each path leads to a method that there is."""
        self.assertEqual(set(), set(ROUTES.values()) - set(METHODS))


class GatewayCase(HTTPCase):
    """A member's API as JSON."""

    def setUp(self) -> None:
        super().setUp()
        self.site.doStop()
        member = self.running.member
        gateway = Gateway(member, methods(member, 128), MESSAGE_BYTES_MAX)
        self.site = site(member, self.running.clock, gateway=gateway)
        self.site.doStart()

    def begin(self, path: str, body: bytes, *headers: str) -> tuple[Any, StringTransport]:
        """Send a request; the turn does not end yet."""
        protocol, transport = self.connect()
        lines = [f"POST {path} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}", *headers, "", ""]
        protocol.dataReceived("\r\n".join(lines).encode() + body)
        return protocol, transport

    def post(self, path: str, body: Any, *headers: str) -> tuple[int, Any]:
        """Status and answer."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        _, transport = self.begin(path, data, *headers)
        self.running.end_turn()
        head, _, answer = transport.value().partition(b"\r\n\r\n")
        self.assertIn(b"Content-Type: application/json", head)
        return int(head.split()[1]), json.loads(answer)


class GatewayTests(GatewayCase):
    """Requests over HTTP."""

    def test_beyond_python(self):
        """Numbers and names that Python's own parsers choke on are handled like other bad values."""
        for number in ("9" * 5000, f'"{"9" * 5000}"', "1e" + "9" * 30):
            self.assertRaises(MappingError, read, f'{{"limit": {number}}}', pb.RangeRequest())
        self.assertEqual(pb.RangeRequest(), read(r'{"sort_order": "\ud800"}', pb.RangeRequest()))

    def test_timeout(self):
        """Grpc-Timeout cancels a waiting call, which then leaves the lock's queue."""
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

    def test_timeout_values(self):
        """Zero means no timeout, a malformed value is refused, and an ended call leaves no timer."""
        for value, status in (("0S", 200), ("999H", 200), ("1", 400), ("xS", 400)):
            self.assertEqual(status, self.post("/v3/kv/put", {"key": "YQ=="}, f"Grpc-Timeout: {value}")[0])
        protocol, _ = self.begin("/v3/watch", b'{"create_request":{"key":"YQ=="}}', "Grpc-Timeout: 999H")
        protocol.connectionLost(Failure(ConnectionDone()))
        clock = self.running.clock
        self.assertEqual(
            [], [one for one in clock.getDelayedCalls() if one.getTime() > clock.seconds() + 1e6]
        )

    def test_spellings_of_a_path(self) -> None:
        """A path is the same as a whole URL, as to a proxy, and with letters escaped."""
        for number, path in enumerate(
            ("/v3/kv/put", "http://x/v3/kv/put", "HTTPS://x:1/v3/kv/put", "/%763/kv/put")
        ):
            _, answer = self.post(path, {"key": "YQ=="})
            self.assertEqual(str(number + 2), answer["header"]["revision"], path)

    def test_put_and_range(self) -> None:
        """The methods are those of gRPC; the older name of the version works, too."""
        status, answer = self.post("/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        self.assertEqual((200, "2"), (status, answer["header"]["revision"]))
        status, answer = self.post("/v3beta/kv/range", {"key": "YQ=="})
        record = {"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "Yg=="}
        self.assertEqual((200, [record], "1"), (status, answer["kvs"], answer["count"]))

    def test_errors(self) -> None:
        """Errors have gRPC's code in the body, and one of HTTP's as the status."""
        for path, body, status, code, message in (
            ("/v3/kv/put", {}, 400, 3, "etcdserver: key is not provided"),
            ("/v3/kv/put", b"{", 400, 3, "JSON"),
            ("/v3/kv/range", {"key": "YQ==", "revision": 9}, 400, 11, "future revision"),
            ("/v3/lease/revoke", {"ID": 5}, 404, 5, "lease not found"),
            ("/v3/nothing", {}, 404, 5, "Not Found"),
            ("/v3/kv/put", {"key": "YQ==", "value": "A" * 140_000}, 429, 8, "larger than max"),
        ):
            found, answer = self.post(path, body)
            self.assertEqual((status, code), (found, answer["code"]), answer)
            self.assertIn(message, answer["message"])
        self.assertEqual(501, self.fetch("/v3/kv/put").status)

    def test_token(self) -> None:
        """The token may come in either header."""
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        for header in ("Authorization: t.1", "Authorization: Bearer t.1", "Grpc-Metadata-Token: t.1"):
            self.assertEqual(200, self.post("/v3/kv/put", {"key": "YQ=="}, header)[0], header)
        self.assertEqual(401, self.post("/v3/kv/put", {"key": "YQ=="}, "Authorization: no")[0])
        self.assertEqual(400, self.post("/v3/kv/put", {"key": "YQ=="})[0])

    def test_watch(self) -> None:
        """A stream has a line for each message, until the client hangs up."""
        protocol, transport = self.begin("/v3/watch", b'{"create_request": {"key": "YQ=="}}')
        self.running.end_turn()
        self.post("/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        lines = [json.loads(line) for line in transport.value().split(b"\r\n") if line.startswith(b"{")]
        self.assertTrue(lines[0]["result"]["created"])
        self.assertEqual("Yg==", lines[1]["result"]["events"][0]["kv"]["value"])
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_bodies(self) -> None:
        """A body that is too long is refused before it is there; what is held is let go."""
        protocol, transport = self.connect()
        length = 10 * MESSAGE_BYTES_MAX
        protocol.dataReceived(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % length)
        self.assertIn(b" 413 ", transport.value())
        self.post("/v3/kv/put", {"key": "YQ=="})
        protocol, _ = self.connect()
        protocol.dataReceived(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{")
        self.assertEqual(1, self.site.held)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(0, self.site.held)
