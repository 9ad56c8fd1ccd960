"""The calls of a Kubernetes API server, as its storage layer makes them."""

from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Barrier

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.control_plane import ControlPlane
from tests.interop.requests import KV
from tests.interop.servers import our_server
from tests.interop.watch_scripts import Stream
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RangeStreamResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)

PODS = b"/registry/pods/"
PODS_END = b"/registry/pods0"
PAGE = 500


class APIServerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start("--unsafe-no-fsync")

    def txn(self, key: bytes, seen: int, change: RequestOp) -> TxnResponse:
        """Change an object unless it has changed since a revision; else read it."""
        unchanged = Compare(target=Compare.MOD, key=key, mod_revision=seen)
        reading = RequestOp(request_range=RangeRequest(key=key))
        request = TxnRequest(compare=[unchanged], success=[change], failure=[reading])
        response: TxnResponse = self.server.call(f"{KV}Txn", request)
        return response

    def put(self, key: bytes, value: bytes, seen: int = 0, lease: int = 0) -> TxnResponse:
        """Create an object, or update it."""
        return self.txn(key, seen, RequestOp(request_put=PutRequest(key=key, value=value, lease=lease)))

    def listed(self, revision: int = 0) -> list[RangeResponse]:
        """List all objects in pages, at a revision or else at that of the first page."""
        pages: list[RangeResponse] = []
        start = PODS
        while not pages or pages[-1].more:
            request = RangeRequest(key=start, range_end=PODS_END, limit=PAGE, revision=revision)
            pages.append(self.server.call(f"{KV}Range", request))
            revision = revision or pages[0].header.revision
            start = pages[-1].kvs[-1].key + b"\0"
        return pages

    def test_object_update_succeeds_only_at_the_last_seen_revision(self) -> None:
        """A failed update returns the current object."""
        key = PODS + b"default/a"
        created = self.put(key, b"1")
        self.assertTrue(created.succeeded)
        again = self.put(key, b"other")
        self.assertFalse(again.succeeded)
        found = again.responses[0].response_range.kvs[0]
        self.assertEqual((b"1", created.header.revision), (found.value, found.mod_revision))
        self.assertTrue(self.put(key, b"2", found.mod_revision).succeeded)
        self.assertFalse(self.put(key, b"3", found.mod_revision).succeeded)
        self.server.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=7, TTL=3600))
        self.assertTrue(self.put(b"/registry/events/default/a", b"e", lease=7).succeeded)

    def test_paginated_list_has_one_revision_and_a_watch_continues_from_it(self) -> None:
        keys = [PODS + b"default/%04d" % number for number in range(3 * PAGE // 2)]
        revisions = [self.put(key, b"x").header.revision for key in keys]
        pages = self.listed()
        self.assertEqual([PAGE, PAGE // 2], [len(page.kvs) for page in pages])
        self.assertEqual([len(keys), PAGE // 2], [page.count for page in pages])
        listed = pages[0].header.revision
        watch = Stream(self.server, (("hasleader", "true"),))
        self.addCleanup(watch.close)
        watch.send(
            WatchRequest(
                create_request=WatchCreateRequest(
                    key=PODS,
                    range_end=PODS_END,
                    start_revision=listed + 1,
                    prev_kv=True,
                    progress_notify=True,
                )
            )
        )
        self.assertTrue(watch.next().created)
        self.put(keys[0], b"y", revisions[0])
        [event] = watch.next().events
        self.assertEqual((b"y", b"x"), (event.kv.value, event.prev_kv.value))
        self.assertEqual([page.kvs for page in pages], [page.kvs for page in self.listed(listed)])
        self.put(b"/registry/other", b"z")
        watch.send(WatchRequest(progress_request=WatchProgressRequest()))
        progress = watch.next()
        self.assertEqual((0, listed + 2), (len(progress.events), progress.header.revision))

    def test_compaction_fails_older_lists_but_not_current_ones(self) -> None:
        for number in count(1):
            last = self.put(PODS + b"%d" % number, b"x").header.revision
            if number == 10:
                break
        counter = RequestOp(request_put=PutRequest(key=b"compact_rev_key", value=b"%d" % last))
        unchanged = Compare(target=Compare.VERSION, key=b"compact_rev_key", version=0)
        won = self.server.call(f"{KV}Txn", TxnRequest(compare=[unchanged], success=[counter]))
        self.assertTrue(won.succeeded)
        self.server.call(f"{KV}Compact", CompactionRequest(revision=last))
        error = self.assertRaises(grpc.RpcError, self.listed, last - 1)
        self.assertIn("required revision has been compacted", str(error))
        self.assertEqual(10, sum(len(page.kvs) for page in self.listed()))

    def test_range_stream_returns_a_large_list_in_chunks_with_a_final_count(self) -> None:
        for number in range(20):
            self.put(PODS + b"%02d" % number, b"x" * 100_000)
        handle = self.server.channel.unary_stream(
            f"{KV}RangeStream",
            request_serializer=RangeRequest.SerializeToString,
            response_deserializer=RangeStreamResponse.FromString,
        )
        chunks = [response.range_response for response in handle(RangeRequest(key=PODS, range_end=PODS_END))]
        self.assertGreater(len(chunks), 1)
        found = [kv.key for chunk in chunks for kv in chunk.kvs]
        self.assertEqual([PODS + b"%02d" % number for number in range(20)], found)
        self.assertEqual((20, False), (chunks[-1].count, chunks[-1].more))


class RealAPIServerTests(SynchronousTestCase):
    @if_long
    def test_150_large_config_maps_created_at_once_are_all_stored(self) -> None:
        """kube-apiserver interleaves them on one connection, and does not retry a write."""
        cluster = ControlPlane(self)
        names, data = [f"large-{number}" for number in range(150)], {"text": "x" * 950_000}
        barrier = Barrier(len(names))

        def create(name: str) -> None:
            barrier.wait()
            cluster.request("POST", "configmaps", {"metadata": {"name": name}, "data": data})

        with ThreadPoolExecutor(len(names)) as threads:
            creations = [threads.submit(create, name) for name in names]
        self.assertEqual([], [str(error) for creation in creations if (error := creation.exception())])
        for name in names:
            self.assertTrue(cluster.request("GET", f"configmaps/{name}")["data"] == data, name)
