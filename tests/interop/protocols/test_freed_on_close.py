"""
Every kind of call and connection is freed when it closes, without the cyclic garbage collector.

Collections are rare in a member, so a cycle keeps its buffers for a long time. The sockets are real, because
Twisted's transports own most of those buffers.
"""

import contextlib
import os
import socket
import ssl
import struct
import time
from base64 import b64encode
from typing import NamedTuple
from urllib.parse import urlsplit

from google.protobuf.json_format import MessageToJson
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.garbage import stop_collector, take_cycles
from tests.protocols.client import START, data, headers, message, request, reset, settings, window
from tests.tiers import LONG
from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.client.txn import put
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb import v3election_pb2 as election
from twistedetcd.pb import v3lock_pb2 as lock
from twistedetcd.pb.services import METHODS
from twistedetcd.testing.server import temporary_member

LEASE, OTHER_LEASE, MISSING_LEASE = 1, 2, 3
SILENCE_SECONDS = 0.01
INITIAL_WINDOW_SIZE = 4
URL_BY_METHOD = {method: url for url, method in GRPC_METHOD_BY_URL.items()}
HISTORY = {"key": b"a", "range_end": b"b"}


def watch(**fields):
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields))


CALLS = {
    "snapshot": ("Maintenance/Snapshot", pb.SnapshotRequest()),
    "put": ("KV/Put", pb.PutRequest(key=b"k", value=bytes(5000))),
    "refused put": ("KV/Put", pb.PutRequest(value=bytes(5000))),
    "failed put": ("KV/Put", pb.PutRequest(key=b"k", value=bytes(5000), lease=MISSING_LEASE)),
    "get": ("KV/Range", pb.RangeRequest(key=b"a0")),
    "list": ("KV/Range", pb.RangeRequest(**HISTORY)),
    "long list": ("KV/Range", pb.RangeRequest(key=b"m", range_end=b"n")),
    "failed list": ("KV/Range", pb.RangeRequest(**HISTORY, revision=1 << 40)),
    "txn": ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(**HISTORY))])),
    "range stream": ("KV/RangeStream", pb.RangeRequest(**HISTORY)),
    "failed range stream": ("KV/RangeStream", pb.RangeRequest(**HISTORY, revision=1 << 40)),
    "failed compaction": ("KV/Compact", pb.CompactionRequest(revision=1 << 40)),
    "synced watch": ("Watch/Watch", watch(key=b"k", progress_notify=True)),
    "watch that is behind": ("Watch/Watch", watch(**HISTORY, start_revision=1)),
    "fragmented watch": ("Watch/Watch", watch(**HISTORY, start_revision=1, fragment=True, prev_kv=True)),
    "future watch": ("Watch/Watch", watch(key=b"k", start_revision=1 << 40)),
    "refused watch": ("Watch/Watch", watch(key=b"b", range_end=b"a")),
    "keep-alive": ("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=LEASE)),
    "time to live": ("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True)),
    "hash": ("Maintenance/HashKV", pb.HashKVRequest()),
    "failed hash": ("Maintenance/HashKV", pb.HashKVRequest(revision=1 << 40)),
    "failed login": ("Auth/Authenticate", pb.AuthenticateRequest(name="a", password="b")),
    "failed removal": ("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=1)),
    "lock": ("Lock/Lock", lock.LockRequest(name=b"free", lease=LEASE)),
    "waiting lock": ("Lock/Lock", lock.LockRequest(name=b"held", lease=LEASE)),
    "failed lock": ("Lock/Lock", lock.LockRequest(name=b"held", lease=MISSING_LEASE)),
    "campaign": ("Election/Campaign", election.CampaignRequest(name=b"free", lease=LEASE)),
    "waiting campaign": ("Election/Campaign", election.CampaignRequest(name=b"held", lease=LEASE)),
    "failed campaign": ("Election/Campaign", election.CampaignRequest(name=b"held", lease=MISSING_LEASE)),
    "no leader": ("Election/Leader", election.LeaderRequest(name=b"none")),
    "observe": ("Election/Observe", election.LeaderRequest(name=b"held")),
}
CALLS = {
    name: (next(path for path in METHODS if path.endswith("." + suffix)), body)
    for name, (suffix, body) in CALLS.items()
}
SAMPLE = ("snapshot", "put", "failed put", "list", "watch that is behind", "keep-alive", "waiting lock")
"""One call of each shape.  Only the long tests send every call in every encoding."""


class Exchange(NamedTuple):
    """What a client sends, and what it sends before a clean close."""

    sent: bytes
    farewell: bytes = b""


def grpc(path, body, *more, start=START):
    ends = not METHODS[path].client_streaming
    sent = headers(1, request(path.encode(), *more)) + data(1, message(body.SerializeToString()), ends)
    return Exchange(start + sent, reset(1))


def grpc_with_open_window(path, body):
    return grpc(path, body, start=START + settings((INITIAL_WINDOW_SIZE, 1 << 30)) + window(0, 1 << 30))


def grpc_with_token(path, body):
    return grpc(path, body, (b"token", b"invalid"), (b"hasleader", b"true"), (b"grpc-timeout", b"9S"))


def json_of(path, body):
    return b"/v3/" + URL_BY_METHOD[path].encode(), MessageToJson(body, indent=None).encode()


def http1(path, body, more=b""):
    url, text = json_of(path, body)
    return Exchange(
        b"POST %b HTTP/1.1\r\nHost: x\r\n%bContent-Length: %d\r\n\r\n%b" % (url, more, len(text), text)
    )


def http1_with_timeout(path, body):
    return http1(path, body, b"Grpc-Timeout: 2m\r\n")


def http1_chunked(path, body):
    url, text = json_of(path, body)
    head = b"POST %b HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" % url
    return Exchange(head + b"%x\r\n%b\r\n" % (len(text), text), b"0\r\n\r\n")


def json_over_http2(path, body):
    url, text = json_of(path, body)
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", url)]
    return Exchange(START + headers(1, fields) + data(1, text), reset(1))


def websocket(path, body):
    url, text = json_of(path, body)
    head = (
        b"GET %b HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %b\r\n\r\n" % (url, b64encode(bytes(16)))
    )
    length = bytes([0x80 | len(text)]) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2)
    return Exchange(head + b"\x81" + length + bytes(4) + text, b"\x88\x80" + bytes(4))


def page(path):
    return Exchange(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % path)


OTHER_EXCHANGES = {
    "silence": Exchange(b""),
    "half a preface": Exchange(START[:10]),
    "invalid HTTP/2": Exchange(START + data(0, bytes(5000))),
    "unknown method": Exchange(START + headers(1, request(b"/a/b")) + data(1, bytes(5000))),
    "half a message": Exchange(grpc(*CALLS["put"]).sent[:-1]),
    "invalid message": Exchange(
        START + headers(1, request(CALLS["put"][0].encode())) + data(1, message(b"\xff"))
    ),
    "expired lock": grpc(*CALLS["waiting lock"], (b"grpc-timeout", b"1n")),
    "invalid HTTP": Exchange(bytes(5000) + b"\r\n\r\n"),
    "half a body": Exchange(http1(*CALLS["put"]).sent[:-1]),
    "oversized body": Exchange(
        b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 999999999\r\n\r\n" + bytes(5000)
    ),
    "invalid JSON": Exchange(b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: 3\r\n\r\n{a}"),
    "pipelined requests": Exchange(http1(*CALLS["list"]).sent * 3),
    "invalid WebSocket handshake": Exchange(websocket(*CALLS["get"]).sent.replace(b": 13", b": 1")),
    "invalid TLS": Exchange(b"\x16\x03\x01\x00\x05hello"),
    "half a TLS record": Exchange(b"\x16\x03\x01\x20\x00" + bytes(5000)),
    **{path: page(path.encode()) for path in ("/health", "/readyz", "/metrics", "/version", "/missing")},
}


def open_file_count():
    return len(os.listdir("/dev/fd"))


class FreedOnCloseCase(SynchronousTestCase):
    def more_options(self):
        return {}

    def setUp(self):
        cert_file, key_file = Authority(self.mktemp()).issue("server", ["127.0.0.1"])
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        urls = "http://127.0.0.1:0,https://127.0.0.1:0"
        options = {"cert_file": cert_file, "key_file": key_file, "max_request_bytes": 100_000}
        options |= self.more_options()
        self.member = stack.enter_context(
            temporary_member(listen_client_urls=urls, advertise_client_urls=urls, **options)
        )
        self.client = self.member.client
        self.ports = {url.scheme: url.port for url in map(urlsplit, self.member.urls)}
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(os.path.join(os.path.dirname(cert_file), "authority.pem"))
        for number in range(30):
            self.client.put(b"a%d" % number, bytes(20_000))
        for first in range(0, 1500, 100):
            self.client.txn([], [put(b"m%d" % number, b"") for number in range(first, first + 100)])
        for lease in (LEASE, OTHER_LEASE):
            grant = grpc("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=600))
            self.exchange_and_close(grant, is_clean=True, uses_tls=False)
        self.client.put(b"held/2", b"", lease=OTHER_LEASE)
        stop_collector(self)

    def exchange_and_close(self, exchange, is_clean, uses_tls):
        """Send the request, and close the connection with the response mostly unread, or after reading it."""
        files = open_file_count()
        connection = socket.create_connection(("127.0.0.1", self.ports["https" if uses_tls else "http"]), 30)
        if uses_tls:
            connection = self.tls.wrap_socket(connection, server_hostname="127.0.0.1")
        with connection:
            connection.sendall(exchange.sent)
            self.wait_for_member()
            connection.settimeout(SILENCE_SECONDS)
            with contextlib.suppress(TimeoutError, ConnectionError):  # the member may have closed it
                while connection.recv(1 << 16) and is_clean:
                    pass
            if is_clean:
                with contextlib.suppress(ConnectionError, ssl.SSLError):
                    connection.sendall(exchange.farewell)
                self.wait_for_member()
            else:
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        deadline = time.monotonic() + 30
        while open_file_count() > files:
            self.assertLess(time.monotonic(), deadline, "the member keeps the connection open")
            self.wait_for_member()
        self.wait_for_member()

    def wait_for_member(self):
        for _ in range(3):
            self.client.put(b"k", b"v")

    def assert_freed(self, exchanges, uses_tls=False):
        cycles = {}
        for name, exchange in exchanges.items():
            for is_clean in (True, False):
                self.exchange_and_close(exchange, is_clean, uses_tls)
                for cycle in take_cycles():
                    cycles.setdefault(cycle, []).append(name)
        if cycles:
            self.fail("\n".join(f"{sorted(set(names))}: {cycle}" for cycle, names in cycles.items()))

    def assert_calls_freed(self, encode, uses_tls=False, names=CALLS if LONG else SAMPLE):
        is_grpc = encode.__name__.startswith("grpc")
        calls = {name: CALLS[name] for name in names if is_grpc or CALLS[name][0] in URL_BY_METHOD}
        self.assert_freed({name: encode(*call) for name, call in calls.items()}, uses_tls)


class FreedOnCloseTests(FreedOnCloseCase):
    def test_grpc_calls_blocked_by_flow_control_are_freed(self):
        self.assert_calls_freed(grpc, names=CALLS)

    def test_grpc_calls_over_tls_are_freed(self):
        self.assert_calls_freed(grpc_with_open_window, uses_tls=True)

    def test_grpc_calls_that_authentication_refuses_are_freed(self):
        self.client.add_user("root", "secret")
        self.client.grant_role("root", "root")
        self.client.enable_auth()
        self.assert_calls_freed(grpc_with_token)

    def test_json_calls_are_freed(self):
        self.assert_calls_freed(http1)

    def test_json_calls_that_time_out_over_tls_are_freed(self):
        self.assert_calls_freed(http1_with_timeout, uses_tls=True)

    def test_json_calls_with_a_chunked_body_are_freed(self):
        self.assert_calls_freed(http1_chunked)

    def test_json_calls_over_http2_are_freed(self):
        self.assert_calls_freed(json_over_http2)

    def test_websocket_calls_are_freed(self):
        self.assert_calls_freed(websocket)

    def test_pages_and_invalid_requests_are_freed(self):
        self.assert_freed(OTHER_EXCHANGES)

    def test_pages_and_invalid_requests_over_tls_are_freed(self):
        self.assert_freed(OTHER_EXCHANGES, uses_tls=True)

    def test_failed_tls_handshakes_are_freed(self):
        self.ports["http"] = self.ports["https"]
        self.assert_freed(OTHER_EXCHANGES)


class InterceptedTests(FreedOnCloseCase):
    def more_options(self):
        return {"audit_log": self.mktemp()}

    def test_audited_calls_are_freed(self):
        self.assert_calls_freed(grpc)
