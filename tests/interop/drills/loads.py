"""
The tables of loads.  Each is a client of one member, with its own connection.

No retry hides a failed call.  But like Go's client, each load waits for a connection before it sends a call;
otherwise the number of failures would only show how long a member takes to start.
"""

import json
import time
from base64 import b64encode
from contextlib import ExitStack, closing, contextmanager
from http import HTTPStatus
from http.client import HTTPException
from itertools import count
from queue import SimpleQueue
from random import Random
from threading import Event

import grpc

from tests.interop.clusters import PUT, RANGE
from tests.interop.drills.cluster import PASSWORD, USER, SecureCluster
from tests.interop.drills.rule import Call, Interval
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.queues import candidate_key
from twistedetcd.pb.services import METHODS
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest

SMALL, BURST, READS, WATCH = "small writes", "burst", "reads", "watch"
RENEWALS, LOCK, JSON = "renewals", "lock", "JSON writes"
IMPATIENT_PUT, IMPATIENT_LOCK, IMPATIENT_UNLOCK = "impatient Put", "impatient Lock", "impatient Unlock"

PAUSE_SECONDS = 0.1
"""Between the calls of one load, so that all loads together leave the machine mostly idle."""
DEADLINE_SECONDS = 15.0
"""Above two default request timeouts, and several times what the bursts need."""
LOCK_DEADLINE_SECONDS = 3 * DEADLINE_SECONDS
"""A waiter must outlast a holder whose release was lost."""
IMPATIENT_DEADLINE_SECONDS = (0.1, 0.3)
"""Enough for a call on a healthy cluster, and far below an election timeout."""
LIFETIME_SECONDS = 300
"""Of leases and streams: longer than any drill."""
LARGE_VALUE = Random(0).randbytes(100_000)


class ResponseError(Exception):
    """A response reports a failure, or a stream has ended."""


class Load:
    """
    A client that makes the calls of `step` until it is stopped.

    Attributes:
        calls: The finished calls.
        unfinished: The futures of the calls that `start_call` has not yet recorded there.
    """

    pause_seconds = PAUSE_SECONDS

    def __init__(self, name: str, role: str, cluster: SecureCluster, member: str) -> None:
        self.name, self.role = name, role
        self.cluster, self.member = cluster, member
        self.calls: list[Call] = []
        self.unfinished: set[grpc.Future] = set()
        self.stopped = Event()
        self.resources = ExitStack()
        self.channel = cluster.open_channel(member)
        self._key_numbers = count()
        self.prepare()

    def prepare(self) -> None:
        """Create what `step` needs."""

    def step(self) -> None:
        """Make the next calls."""

    def run(self) -> None:
        with self.resources:
            while not self.stopped.wait(self.pause_seconds):
                self.step()

    def stop(self) -> None:
        """Fail the gRPC calls in flight, and let `run` end."""
        self.stopped.set()
        self.channel.close()

    def new_key(self) -> bytes:
        return f"{self.name}/{self.role}/{next(self._key_numbers)}".encode()

    def grant_lease(self) -> int:
        grant = self.send("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=LIFETIME_SECONDS))
        return grant.result().ID

    def send(self, path: str, request, seconds_max: float = DEADLINE_SECONDS) -> grpc.Future:
        method = self.channel.unary_unary(path, response_deserializer=METHODS[path].response.FromString)
        return method.future(request.SerializeToString(), timeout=seconds_max, wait_for_ready=True)

    def choose_deadline_seconds(self) -> float:
        return DEADLINE_SECONDS

    def start_call(self, path: str, request, key: bytes | None = None) -> None:
        """Send a call and record it later, so that calls keep arriving while a member is stalled."""

        def finished(future: grpc.Future) -> None:
            self._record(began, future.exception(), key)
            self.unfinished.remove(future)

        began = time.monotonic()
        future = self.send(path, request, self.choose_deadline_seconds())
        self.unfinished.add(future)
        future.add_done_callback(finished)

    def start_put(self, value: bytes) -> None:
        key = self.new_key()
        self.start_call(PUT, pb.PutRequest(key=key, value=value), key)

    @contextmanager
    def recording(self, key: bytes | None = None):
        """Record the block as one call.  If it fails, continue after the block."""
        began = time.monotonic()
        try:
            yield
        except (grpc.RpcError, ResponseError, HTTPException, OSError) as error:
            self._record(began, error, key)
        else:
            self._record(began, None, key)

    def _record(self, began: float, error: Exception | None, key: bytes | None) -> None:
        if isinstance(error, grpc.RpcError):
            text = f"{error.code().name}: {error.details()}"
        else:
            text = None if error is None else f"{type(error).__name__}: {error}"
        self.calls.append(Call(self.name, self.role, Interval(began, time.monotonic()), text, key))


class SmallWrites(Load):
    def step(self) -> None:
        self.start_put(b"small")


class Burst(Load):
    """Large writes, all at once, whenever the drill asks for them."""

    def start_burst(self, writes: int) -> None:
        for _ in range(writes):
            self.start_put(LARGE_VALUE)


class LinearizableReads(Load):
    def step(self) -> None:
        self.start_call(RANGE, pb.RangeRequest(key=b"absent"))


class StreamLoad(Load):
    """A load with one long-running stream, which it replaces after a failure."""

    stream = None

    def open_stream(self, path: str) -> None:
        self.requests = SimpleQueue()
        self.resources.callback(self.requests.put, None)  # ends the thread in which grpcio reads the queue
        types = METHODS[path]
        method = self.channel.stream_stream(path, types.request.SerializeToString, types.response.FromString)
        self.stream = method(iter(self.requests.get, None), timeout=LIFETIME_SECONDS, wait_for_ready=True)

    def receive(self):
        try:
            return next(self.stream)
        except StopIteration:
            self.stream = None
            raise ResponseError("the stream ended") from None
        except grpc.RpcError:
            self.stream = None
            raise


class Watch(StreamLoad):
    """Watches the small writes of both members."""

    pause_seconds = PAUSE_SECONDS / 10  # to keep up with the events

    def step(self) -> None:
        if self.stream is None:
            self.open_stream("/etcdserverpb.Watch/Watch")
            prefix = {"key": f"{SMALL}/".encode(), "range_end": f"{SMALL}0".encode()}
            self.requests.put(pb.WatchRequest(create_request=prefix))
        with self.recording():
            if (response := self.receive()).canceled:
                self.stream = None
                raise ResponseError(f"the watch was cancelled: {response.cancel_reason}")


class Renewals(StreamLoad):
    def prepare(self) -> None:
        self._lease = self.grant_lease()

    def step(self) -> None:
        if self.stream is None:
            self.open_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        with self.recording():
            self.requests.put(pb.LeaseKeepAliveRequest(ID=self._lease))
            if self.receive().TTL <= 0:
                raise ResponseError("the lease expired")


class ContendedLock(Load):
    """Competes with the other member's client.  After a failure, it withdraws by revoking its lease."""

    _lease = None
    _may_hold_lock = False

    def step(self) -> None:
        if self._may_hold_lock:
            with self.recording():
                self._withdraw()
        elif self._lease is None:
            with self.recording():
                self._lease = self.grant_lease()
        else:
            self._lock_and_unlock()

    def _lock_and_unlock(self) -> None:
        self._may_hold_lock = True
        request, held = LockRequest(name=b"lock", lease=self._lease), None
        with self.recording():
            held = self.send("/v3lockpb.Lock/Lock", request, LOCK_DEADLINE_SECONDS).result()
        if held is not None:
            self.stopped.wait(2 * PAUSE_SECONDS)  # until the other client waits
            with self.recording():
                self.send("/v3lockpb.Lock/Unlock", UnlockRequest(key=held.key)).result()
                self._may_hold_lock = False

    def _withdraw(self) -> None:
        request = pb.LeaseRevokeRequest(ID=self._lease)
        error = self.send("/etcdserverpb.Lease/LeaseRevoke", request).exception()
        # An earlier revocation may have taken effect although it failed.
        if error is not None and error.code() is not grpc.StatusCode.NOT_FOUND:
            raise error
        self._lease = None
        self._may_hold_lock = False


class JsonWrites(Load):
    """Puts over HTTP/1.1.  It logs in on each new connection, because a restart invalidates tokens."""

    def prepare(self) -> None:
        connection = self.cluster.open_https(self.member, DEADLINE_SECONDS)
        self._connection = self.resources.enter_context(closing(connection))
        self._headers = {}

    def step(self) -> None:
        if self._connection.sock is None:
            self._headers = {}
            try:
                self._connection.connect()
            except OSError:  # The drill fails if the member never accepts a connection again.
                self._connection.close()
                return
        if self._headers:
            with self.recording(key := self.new_key()):
                self._post("/v3/kv/put", key=b64encode(key).decode())
        else:
            with self.recording():
                login = self._post("/v3/auth/authenticate", name=USER, password=PASSWORD)
                self._headers = {"Authorization": login["token"]}

    def _post(self, path: str, **request: str):
        try:
            self._connection.request("POST", path, json.dumps(request).encode(), self._headers)
            response = self._connection.getresponse()
            body = response.read().decode()
        except HTTPException, OSError:
            self._connection.close()
            raise
        if response.status != HTTPStatus.OK:
            raise ResponseError(body.strip())
        return json.loads(body)


class ImpatientLoad(Load):
    """Gives up its calls after a moment.  It keeps its lease, and never repeats or undoes a call."""

    pause_seconds = 2 * PAUSE_SECONDS

    def prepare(self) -> None:
        self.lease = self.grant_lease()
        self._random = Random(f"{self.name} {self.role}")

    def choose_deadline_seconds(self) -> float:
        return self._random.uniform(*IMPATIENT_DEADLINE_SECONDS)


class ImpatientPuts(ImpatientLoad):
    def step(self) -> None:
        self.start_put(b"impatient")


class ImpatientLocks(ImpatientLoad):
    """Asks for a new lock each time, so a key that remains holds its lock."""

    def step(self) -> None:
        request = LockRequest(name=self.new_key(), lease=self.lease)
        self.start_call("/v3lockpb.Lock/Lock", request, candidate_key(request.name, self.lease))


class ImpatientUnlocks(ImpatientLoad):
    """Releases locks that it has taken in advance, because it could take none during an outage."""

    LOCK_COUNT = 500
    """Enough for 100 s, which is several times what a drill takes."""
    LOCKS_PER_TXN = 100

    def prepare(self) -> None:
        super().prepare()
        self._held_keys = [candidate_key(self.new_key(), self.lease) for _ in range(self.LOCK_COUNT)]
        puts = [{"request_put": {"key": key, "lease": self.lease}} for key in self._held_keys]
        for start in range(0, self.LOCK_COUNT, self.LOCKS_PER_TXN):
            request = pb.TxnRequest(success=puts[start : start + self.LOCKS_PER_TXN])
            self.send("/etcdserverpb.KV/Txn", request).result()

    def step(self) -> None:
        if self._held_keys:
            key = self._held_keys.pop()
            self.start_call("/v3lockpb.Lock/Unlock", UnlockRequest(key=key), key)


LOADS = {
    SMALL: SmallWrites,
    BURST: Burst,
    READS: LinearizableReads,
    WATCH: Watch,
    RENEWALS: Renewals,
    LOCK: ContendedLock,
    JSON: JsonWrites,
}
IMPATIENT_LOADS = {
    IMPATIENT_PUT: ImpatientPuts,
    IMPATIENT_LOCK: ImpatientLocks,
    IMPATIENT_UNLOCK: ImpatientUnlocks,
}
"""Their calls may fail at any time, and one that was on its way may take effect, so they are only counted."""
