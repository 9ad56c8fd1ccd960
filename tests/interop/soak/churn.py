"""Clients like Kubernetes' API server.  The keys come and go, but their number and sizes stay constant."""

from collections import Counter
from collections.abc import Iterator, Sequence
from queue import SimpleQueue
from random import randbytes
from threading import Thread

import grpc

from tests.interop.servers import CALL_SECONDS_MAX, call, wait_until
from twistedetcd.pb import rpc_pb2 as pb

REGISTRY = {"key": b"/registry/", "range_end": b"/registry0"}
# A batch has 300 writes, so that one batch per second gives over a million in an hour.
NODES, NEW_PODS, EVENTS = 180, 30, 30
HEARTBEAT_BYTES, POD_BYTES, EVENT_BYTES = 300, 1500, 500
POD_LIFETIME_BATCHES = 20
EVENT_TTL_SECONDS = 30


class Writer:
    """Sends concurrent batches, which cost far less CPU time than the same writes one by one."""

    def __init__(self, channels: Sequence[grpc.Channel]) -> None:
        self._channels = channels
        self._revisions: dict[bytes, int] = {}
        self.writes = 0
        self.errors: Counter[str] = Counter()

    def write_batch(self, batch: int) -> None:
        channel = self._channels[batch % len(self._channels)]
        lease = call(
            channel, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=EVENT_TTL_SECONDS)
        ).ID
        txn = channel.unary_unary(
            "/etcdserverpb.KV/Txn", pb.TxnRequest.SerializeToString, pb.TxnResponse.FromString
        )
        requests = list(self._requests(batch, lease))
        futures = [txn.future(request, timeout=CALL_SECONDS_MAX) for request in requests]
        for request, future in zip(requests, futures, strict=True):
            if error := future.exception():
                self.errors[error.details()] += 1
            else:
                self._record(request, future.result())

    def _requests(self, batch: int, lease: int) -> Iterator[pb.TxnRequest]:
        def pods(age_batches: int) -> list[bytes]:
            created = batch - age_batches
            return [b"/registry/pods/%08d-%02d" % (created, pod) for pod in range(NEW_PODS) if created >= 0]

        for node in range(NODES):
            yield self._update(b"/registry/leases/%03d" % node, HEARTBEAT_BYTES)
        for key in pods(0) + pods(POD_LIFETIME_BATCHES // 2):
            yield self._update(key, POD_BYTES)
        for key in pods(POD_LIFETIME_BATCHES):
            self._revisions.pop(key, None)
            # From the first pod on, so that a failed deletion leaves none behind.
            deletion = {"key": b"/registry/pods/", "range_end": key + b"\0"}
            yield pb.TxnRequest(success=[{"request_delete_range": deletion}])
        for event in range(EVENTS):
            key = b"/registry/events/%08d-%02d" % (batch, event)
            put = {"key": key, "value": randbytes(EVENT_BYTES), "lease": lease}
            yield pb.TxnRequest(success=[{"request_put": put}])

    def _update(self, key: bytes, size_bytes: int) -> pb.TxnRequest:
        return pb.TxnRequest(
            compare=[{"target": "MOD", "key": key, "mod_revision": self._revisions.get(key, 0)}],
            success=[{"request_put": {"key": key, "value": randbytes(size_bytes)}}],
            failure=[{"request_range": {"key": key}}],
        )

    def _record(self, request: pb.TxnRequest, response: pb.TxnResponse) -> None:
        self.writes += response.succeeded
        for compare in request.compare:
            revision = response.header.revision
            if not response.succeeded:  # An earlier update timed out, but was stored.
                revision = max(
                    (kv.mod_revision for kv in response.responses[0].response_range.kvs), default=0
                )
            assert revision > compare.mod_revision, f"an acknowledged write of {compare.key} was lost"
            self._revisions[compare.key] = revision


class Watcher:
    """Follows every key of a new store on one stream, until the channel is closed."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.revisions: dict[bytes, int] = {}
        self._revision = 1
        self._failure: Exception | None = None
        self._requests: SimpleQueue[pb.WatchRequest] = SimpleQueue()
        self._last_watch_id = 0
        self._requests.put(pb.WatchRequest(create_request={**REGISTRY, "start_revision": 1, "prev_kv": True}))
        watch = channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        Thread(target=self._follow, args=[watch(iter(self._requests.get, None))], daemon=True).start()

    def _follow(self, responses: Iterator[pb.WatchResponse]) -> None:
        try:
            for response in responses:
                for event in response.events:
                    key, revision = event.kv.key, event.kv.mod_revision
                    assert revision - self._revision in (0, 1), f"revision {revision} after {self._revision}"
                    if event.type == event.DELETE:
                        del self.revisions[key]
                    else:
                        self.revisions[key] = revision
                    self._revision = revision
        except (AssertionError, KeyError, grpc.RpcError) as error:
            self._failure = error

    def watch_briefly(self) -> None:
        """Create and cancel another watch on the stream."""
        self._last_watch_id = watch_id = self._last_watch_id + 1
        self._requests.put(pb.WatchRequest(create_request={"key": b"/%d" % watch_id, "watch_id": watch_id}))
        self._requests.put(pb.WatchRequest(cancel_request={"watch_id": watch_id}))
        self._requests.put(pb.WatchRequest(progress_request={}))

    def wait_for(self, revision: int) -> None:
        wait_until(lambda: self._failure is not None or self._revision >= revision, "a watcher to catch up")
        assert self._failure is None, f"a watch failed: {self._failure!r}"
