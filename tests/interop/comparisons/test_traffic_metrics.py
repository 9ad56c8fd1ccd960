"""The client traffic metrics count each message once, as protobuf, on every route, as Go etcd's do."""

import json
import re
import socket
from contextlib import contextmanager
from urllib.request import urlopen

import grpc
from google.protobuf.json_format import MessageToJson, ParseDict
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import CALL_SECONDS_MAX, our_server, reference_server
from tests.protocols.client import START, data, headers
from twistedetcd.pb import rpc_pb2

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
VALUE_SIZES = 10, 10_000, 300_000
"""Messages of these sizes take different paths."""
GET = rpc_pb2.RangeRequest(key=b"a")


class TrafficMixin:
    def setUp(self):
        self.server = self.create_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()

    def open(self, path, request=None):
        body = None if request is None else MessageToJson(request).encode()
        return urlopen(f"http://127.0.0.1:{self.server.port}{path}", body, CALL_SECONDS_MAX)

    def scrape(self):
        with self.open("/metrics") as response:
            text = response.read().decode()
        found = dict(re.findall(r"(?m)^etcd_network_client_grpc_(\w+)_bytes_total (\S+)", text))
        return float(found["received"]), float(found["sent"])

    @contextmanager
    def assert_counted(self):
        """Yield the lists for the requests and responses of the block, whose sizes must be counted."""
        requests, responses = [], []
        before = self.scrape()
        yield requests, responses
        increases = [now - earlier for now, earlier in zip(self.scrape(), before, strict=True)]
        sizes = [sum(one.ByteSize() for one in messages) for messages in (requests, responses)]
        self.assertEqual(sizes, increases)

    def test_unary_calls(self):
        for size in VALUE_SIZES:
            put = rpc_pb2.PutRequest(key=b"a", value=bytes(size))
            with self.assert_counted() as (requests, responses):
                requests += put, GET
                responses += self.server.call(PUT, put), self.server.call(RANGE, GET)
            with self.assert_counted() as (requests, responses):
                requests += put, GET
                for name, request, kind in (
                    ("put", put, rpc_pb2.PutResponse),
                    ("range", GET, rpc_pb2.RangeResponse),
                ):
                    with self.open(f"/v3/kv/{name}", request) as response:
                        responses.append(ParseDict(json.load(response), kind()))

    def test_watches(self):
        for size in VALUE_SIZES:
            put = self.server.call(PUT, rpc_pb2.PutRequest(key=b"a", value=bytes(size)))
            watch = rpc_pb2.WatchRequest(create_request={"key": b"a", "start_revision": put.header.revision})
            with self.assert_counted() as (requests, responses):
                requests.append(watch)
                open_watch = self.server.channel.stream_stream(WATCH, None, rpc_pb2.WatchResponse.FromString)
                stream = open_watch(iter([watch.SerializeToString()]), CALL_SECONDS_MAX)
                responses += next(stream), next(stream)
                stream.cancel()
            with self.assert_counted() as (requests, responses), self.open("/v3/watch", watch) as lines:
                requests.append(watch)
                for _ in "created", "event":
                    responses.append(ParseDict(json.loads(next(lines))["result"], rpc_pb2.WatchResponse()))


class EtcdTests(TrafficMixin, SynchronousTestCase):
    create_server = staticmethod(reference_server)


class TwistedEtcdTests(TrafficMixin, SynchronousTestCase):
    create_server = staticmethod(our_server)

    def test_compressed_request_counts_with_its_full_size(self):
        put = rpc_pb2.PutRequest(key=b"a", value=bytes(10_000))
        call = self.server.channel.unary_unary(PUT, None, rpc_pb2.PutResponse.FromString)
        with self.assert_counted() as (requests, responses):
            requests.append(put)
            responses.append(
                call(put.SerializeToString(), CALL_SECONDS_MAX, compression=grpc.Compression.Gzip)
            )

    def test_json_over_http2(self):
        """etcd serves this only with TLS."""
        expected = self.server.call(RANGE, GET)
        fields = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", b"/v3/kv/range"),
            (b":authority", b"localhost"),
        ]
        address = "127.0.0.1", self.server.port
        with (
            self.assert_counted() as (requests, responses),
            socket.create_connection(address, CALL_SECONDS_MAX) as connection,
        ):
            requests.append(GET)
            responses.append(expected)
            connection.sendall(START + headers(1, fields) + data(1, MessageToJson(GET).encode()))
            received = b""
            while b'"header"' not in received:
                chunk = connection.recv(65536)
                self.assertTrue(chunk, received)
                received += chunk
