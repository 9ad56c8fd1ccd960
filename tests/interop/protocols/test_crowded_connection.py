"""A real member serves large calls and watches that share one connection."""

from threading import Event
from urllib.request import urlopen

import grpc
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import open_channel, our_server, wait_until
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.protocols.grpc.response_buffers import STALLED_ERROR_MESSAGE

KV = "/etcdserverpb.KV/"
VALUE = bytes(1_000_000)
SECONDS_MAX = 120


class CrowdedConnectionTests(SynchronousTestCase):
    def setUp(self):
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start("--unsafe-no-fsync")
        # Without probing, grpcio keeps the window of an unread stream small.
        self.channel = self.enterContext(open_channel(self.server.endpoint, ("grpc.http2.bdp_probe", 0)))
        self.finished = Event()
        self.addCleanup(self.finished.set)

    def call(self, method, request):
        return self.channel.unary_unary(KV + method).future(request.SerializeToString(), timeout=SECONDS_MAX)

    def open_stream(self, path, requests):
        def send():
            yield from (request.SerializeToString() for request in requests)
            self.finished.wait()

        stream = self.channel.stream_stream(path)(send(), timeout=SECONDS_MAX)
        next(stream)
        return stream

    def watch(self, **options):
        request = pb.WatchRequest(create_request={"key": b"k", "range_end": b"l", **options})
        return self.open_stream("/etcdserverpb.Watch/Watch", [request])

    def put_at_once(self, count):
        for put in [self.call("Put", pb.PutRequest(key=b"k%d" % n, value=VALUE)) for n in range(count)]:
            put.result()

    def test_unread_watch_is_ended_and_reported_but_unread_renewals_continue(self):
        self.put_at_once(110)
        renewals = self.open_stream("/etcdserverpb.Lease/LeaseKeepAlive", [pb.LeaseKeepAliveRequest()] * 5000)
        watch = self.watch(prev_kv=True)
        self.call("DeleteRange", pb.DeleteRangeRequest(key=b"k", range_end=b"l")).result()
        self.put_at_once(10)
        # Beside so many unread streams, an event of 1 MB is not small, so the last watch needs the memory.
        others = [self.watch(start_revision=113) for _ in range(20)]
        self.assertTrue(pb.WatchResponse.FromString(next(others[-1])).events)
        listing = self.call("Range", pb.RangeRequest(key=b"k", range_end=b"l")).result()
        self.assertEqual(10, len(pb.RangeResponse.FromString(listing).kvs))
        error = self.assertRaises(grpc.RpcError, next, watch)
        self.assertEqual(
            (grpc.StatusCode.UNAVAILABLE, STALLED_ERROR_MESSAGE), (error.code(), error.details())
        )
        self.assertTrue(all(next(renewals) for _ in range(4999)))
        with urlopen(f"http://{self.server.endpoint}/metrics") as metrics:
            self.assertIn(b'twistedetcd_requests_refused_total{limit="stalled_streams"} 1', metrics.read())
        log = self.server.log
        wait_until(lambda: "the limit on stalled_streams is reached" in log.read_text(), "the warning", log)
