"""
A model cluster that is correct by construction, and clients that record what they observe.

One model executes each call at a single point between request and response, and each member holds a prefix of
its history.  Responses may be late or lost, and an abandoned call may take effect much later.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from random import Random
from typing import Any

from tests.testing.checks.requests import Requests
from twistedetcd.errors import EtcdError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    HashKVRequest,
    HashKVResponse,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    ResponseHeader,
    TxnRequest,
    WatchCreateRequest,
    WatchResponse,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from twistedetcd.testing.checks import Change, History, Operation, Unknown, Watch, Witness, outcome
from twistedetcd.testing.checks.effects import is_linearizable
from twistedetcd.testing.checks.leases import LeaseTerms
from twistedetcd.testing.checks.model import ReferenceModel
from twistedetcd.testing.checks.ranges import is_in_range

CLUSTER_ID = 7
GRACE = 1.0
TTL = 3
MEMBERS = ["m1", "m2", "m3"]


class Store(ReferenceModel):
    """A model that keeps its changes, and when they were made."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self.changes: list[Change] = []

    def commit(self, events: Sequence[Event]) -> None:
        super().commit(events)
        if events:
            self.changes.append(Change(self.revision, tuple(events), self._world.now))


class World:
    """A model cluster and its clients.  The same seed produces the same history."""

    def __init__(self, seed: int, calls: int = 120, unknown: float = 0.1) -> None:
        self.random = Random(seed)
        self.now = 0.0
        self.store = Store(self)
        self.requests = Requests(self.random)
        self.operations: list[Operation] = []
        self.watches: list[Watch] = []
        self.watchers: list[Watcher] = []
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._scheduled = 0
        self._calls, self._unknown = calls, unknown
        self._applied = dict.fromkeys(MEMBERS, 1)
        self._views = {name: ReferenceModel(strict_leases=False) for name in MEMBERS}
        self._expiry: dict[int, float] = {}
        self._leases = 0
        self.expired = 0
        self._waiting: list[tuple[bytes, bytes, Call]] = []
        self._holding: list[bytes] = []

    def run(self) -> World:
        for number in range(6):
            self._at(self.random.random(), lambda name=f"c{number}": self._client(name))
        for _ in range(4):
            watcher = Watcher(self)
            self.watchers.append(watcher)
            self._at(self.random.random() * 3, watcher.begin)
        self._at(0.0, self._tick)
        while self._queue:
            self.now, _, action = heappop(self._queue)
            action()
            for name, key, call in list(self._waiting):
                if self._is_first(name, key):
                    self._waiting.remove((name, key, call))
                    call.locked(key)
        for _, _, call in self._waiting:
            call.record_unfinished()
        for watcher in self.watchers:
            watcher.finish()
        return self

    @property
    def history(self) -> History:
        return History(self.operations, self.watches)

    @property
    def witness(self) -> Witness:
        return Witness(self.store.changes)

    @property
    def terms(self) -> LeaseTerms:
        return LeaseTerms(0.0, GRACE, [(0.0, self.now)])

    # Time.

    def _at(self, at: float, action: Callable[[], None]) -> None:
        self._scheduled += 1
        heappush(self._queue, (at, self._scheduled, action))

    def schedule(self, action: Callable[[], None], longest: float = 0.5) -> None:
        self._at(self.now + self.random.random() * longest, action)

    def _tick(self) -> None:
        """Expire leases and advance members, until all calls are made and all leases have expired."""
        for lease, expiry in sorted(self._expiry.items()):
            if expiry <= self.now:
                self._expire_lease(lease)
        for name in MEMBERS:
            self._applied[name] = self.random.randint(self._applied[name], self.store.revision)
        if self._calls > 0 or self._expiry:
            self._at(self.now + 0.2, self._tick)

    def _expire_lease(self, lease: int) -> None:
        del self._expiry[lease]
        self.expired += bool(self.store.keys_of_lease(lease))
        self.store.apply(LeaseRevokeRequest(ID=lease))

    # Calls.

    def _client(self, name: str) -> None:
        """Call, wait, and call again."""
        if self._calls <= 0:
            return
        self._calls -= 1
        request = self._request()
        member = self.random.choice(MEMBERS)
        abandoned = self.random.random() < self._unknown and not isinstance(request, LeaseKeepAliveRequest)
        call = Call(self, name, member, request, abandoned)
        self.schedule(call.linearize)

    def _request(self) -> Any:
        random, revision = self.random, self.store.revision
        roll = random.random()
        self.requests.leases = [*self._expiry, 99][-3:] if self._expiry else []
        if roll < 0.3:
            return self.requests.put()
        if roll < 0.38:
            return self.requests.delete()
        if roll < 0.55:
            return self.requests.txn(revision)
        if roll < 0.75:
            return self.requests.range(revision, serializable=random.random() < 0.4)
        if roll < 0.78:
            return CompactionRequest(revision=max(revision - random.randrange(20), 1))
        if roll < 0.82:
            self._leases += 1
            return LeaseGrantRequest(ID=self._leases, TTL=TTL)
        if roll < 0.88 and self._expiry:
            return LeaseKeepAliveRequest(ID=random.choice([*self._expiry]))
        if roll < 0.9 and self._expiry:
            return LeaseRevokeRequest(ID=random.choice([*self._expiry]))
        if roll < 0.95 and self._expiry:
            return LockRequest(name=b"lock", lease=random.choice([*self._expiry]))
        if roll < 0.98 and self._holding:
            return UnlockRequest(key=self._holding.pop())
        return HashKVRequest()

    def execute(self, request: Any, member: str) -> Any:
        """Return the response to a request, or raise `EtcdError`."""
        store = self.store
        if isinstance(request, RangeRequest | TxnRequest) and not is_linearizable(request):
            return self._view(member).apply(request)
        if isinstance(request, LeaseKeepAliveRequest):
            ttl = TTL if request.ID in self._expiry else 0
            if ttl:
                self._expiry[request.ID] = self.now + TTL
            header = ResponseHeader(revision=self._applied[member])
            return LeaseKeepAliveResponse(header=header, ID=request.ID, TTL=ttl)
        if isinstance(request, HashKVRequest):
            revision, compacted = self._applied[member], store.compact_revision
            return HashKVResponse(
                header=ResponseHeader(revision=revision),
                hash=hash((revision, compacted)) & 0xFFFF,
                compact_revision=compacted,
                hash_revision=revision,
            )
        if isinstance(request, UnlockRequest):
            key = request.key
            if store.get(key) is not None:
                store.commit([Event(type=Event.DELETE, kv={"key": key, "mod_revision": store.revision + 1})])
            return UnlockResponse(header=self.header())
        response = store.apply(request)
        if isinstance(request, LeaseGrantRequest):
            self._expiry[request.ID] = self.now + TTL
        elif isinstance(request, LeaseRevokeRequest):
            self._expiry.pop(request.ID, None)
        return response

    def lock(self, request: LockRequest, call: Call) -> None:
        """Queue for a lock; the response is sent once the key is first in the queue."""
        key = b"%s/%x" % (request.name, request.lease)
        if self.store.get(key) is None:
            self.store.apply(PutRequest(key=key, lease=request.lease))
        else:
            self.store.apply(PutRequest(key=key, ignore_value=True, ignore_lease=True))
        self._waiting.append((request.name, key, call))

    def hold(self, key: bytes) -> None:
        """Schedule the unlock for a client that acquired a lock."""
        self._holding.append(key)

    def _is_first(self, name: bytes, key: bytes) -> bool:
        line = self.store.scan(name + b"/", name + b"0", self.store.revision)
        return bool(line) and min(line, key=lambda item: item.create_revision).key == key

    def _view(self, member: str) -> ReferenceModel:
        view = self._views[member]
        for change in self.store.changes[view.revision - 1 : self._applied[member] - 1]:
            view.commit(change.events)
        return view

    def applied(self, member: str) -> int:
        return self._applied[member]

    def header(self) -> ResponseHeader:
        return ResponseHeader(revision=self.store.revision)


class Call:
    """One call, from the client's side and from the cluster's."""

    def __init__(self, world: World, client: str, member: str, request: Any, abandoned: bool) -> None:
        self.world, self.client, self.member, self.request = world, client, member, request
        self.called_at = world.now
        self.abandoned = abandoned
        if abandoned:
            self._record(world.now + 0.5, Unknown("gave up"))
            world._at(world.now + 0.5, lambda: world._client(client))

    def linearize(self) -> None:
        """Execute the call at its linearization point; an abandoned call may get there late or never."""
        world = self.world
        if self.abandoned and world.random.random() < 0.5:
            return
        if self.abandoned and world.random.random() < 0.3:
            self.abandoned = True
            world.schedule(self._execute, 5)
            return
        self._execute()

    def _execute(self) -> None:
        world, request = self.world, self.request
        try:
            if isinstance(request, LockRequest):
                world.lock(request, self)
                if not self.abandoned:
                    world.schedule(lambda: world._client(self.client))
                return
            response = world.execute(request, self.member)
        except EtcdError as error:
            response = outcome(error.code, error.message)
        if not self.abandoned:
            world.schedule(lambda: self._return(response))

    def locked(self, key: bytes) -> None:
        """Complete a Lock call whose key is first in the queue."""
        if self.abandoned:
            return
        response = LockResponse(header=self.world.header(), key=key)
        self.world.hold(key)
        self.world.schedule(lambda: self._record(self.world.now, response))

    def record_unfinished(self) -> None:
        """End the call without a response."""
        if not self.abandoned:
            self._record(None, Unknown("waits"))

    def _return(self, response: Any) -> None:
        self._record(self.world.now, response)
        self.world._client(self.client)

    def _record(self, returned_at: float | None, response: Any) -> None:
        if returned_at is not None and hasattr(response, "header"):
            response.header.cluster_id, response.header.member_id = CLUSTER_ID, MEMBERS.index(self.member) + 1
            response.header.raft_term = 1 + int(returned_at)
        self.world.operations.append(
            Operation(self.client, self.called_at, returned_at, self.request, response, self.member)
        )


class Watcher:
    """A client that watches continuously, resuming its watch on different members."""

    def __init__(self, world: World) -> None:
        self.world = world
        random = world.random
        self._create_request = WatchCreateRequest(
            key=random.choice((b"\0", b"a", b"b")),
            range_end=random.choice((b"\0", b"c", b"")),
            prev_kv=random.random() < 0.5,
            filters=random.choice(([], [], [], [WatchCreateRequest.NOPUT], [WatchCreateRequest.NODELETE])),
            fragment=random.random() < 0.3,
        )
        self._watch: Watch | None = None
        self._next = 0

    def begin(self) -> None:
        world, before = self.world, self._watch
        self.member = world.random.choice(MEMBERS)
        request = WatchCreateRequest()
        request.CopyFrom(self._create_request)
        if before is not None:
            request.start_revision = before.next_revision
        elif world.random.random() < 0.5:
            request.start_revision = max(world.store.compact_revision, 1) + world.random.randrange(3)
        self._received: list[tuple[float, WatchResponse]] = []
        self._watch = Watch("w", request, world.now, self._received, None, before)
        self._next = request.start_revision or world.applied(self.member) + 1
        self._send(created=True)
        world.schedule(self.step)

    def _send(self, **fields: Any) -> None:
        header = ResponseHeader(revision=self.world.applied(self.member))
        self._received.append((self.world.now, WatchResponse(header=header, **fields)))

    def _end(self, ended_at: float | None) -> None:
        watch = self._watch
        assert watch is not None
        self._watch = Watch("w", watch.request, watch.called_at, self._received, ended_at, watch.continues)
        self.world.watches.append(self._watch)

    def step(self) -> None:
        """Send events, a progress notification or a compaction error to the watch, or break its stream."""
        world, random = self.world, self.world.random
        if world._calls <= 0:
            return
        # A watch behind the compact revision either fails or still receives its events.
        if self._next < world.store.compact_revision and random.random() < 0.5:
            self._send(canceled=True, compact_revision=world.store.compact_revision)
            self._end(world.now)
            world.schedule(self.begin)
            return
        roll = random.random()
        if roll < 0.6:
            self._send_events(random.choice((1, 1, 1, 3, 1000)))
        elif roll < 0.7 and self._next > world.applied(self.member) and self._next > 1:
            if world.applied(self.member) >= self._next - 1:
                self._send()
        elif roll < 0.8:
            self._end(world.now)
            world.schedule(self.begin)
            return
        world.schedule(self.step, 0.3)

    def _send_events(self, revisions: int) -> None:
        world = self.world
        last = min(world.applied(self.member), self._next + revisions - 1)
        events = list(self._events(self._next, last))
        self._next = max(self._next, last + 1)
        while events:
            part = len(events)
            if self._create_request.fragment and part > 1 and world.random.random() < 0.5:
                part = world.random.randrange(1, part)
            self._send(events=events[:part], fragment=part < len(events))
            events = events[part:]

    def _events(self, first: int, last: int) -> Iterator[Event]:
        request, world = self._create_request, self.world
        for change in world.store.changes:
            if not first <= change.revision <= last:
                continue
            final = {event.kv.key: position for position, event in enumerate(change.events)}
            for position, event in enumerate(change.events):
                compacted = change.revision <= world.store.compact_revision
                if position != final[event.kv.key] and compacted and world.random.random() < 0.5:
                    continue
                if not is_in_range(event.kv.key, request.key, request.range_end):
                    continue
                if (WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE)[event.type] in request.filters:
                    continue
                delivered = Event()
                delivered.CopyFrom(event)
                before = world.store.get_at_revision(event.kv.key, change.revision - 1)
                created = event.kv.create_revision == change.revision
                gone = change.revision - 1 < world.store.compact_revision
                if request.prev_kv and before is not None and not created and not gone:
                    delivered.prev_kv.CopyFrom(before)
                yield delivered

    def finish(self) -> None:
        """Deliver all remaining events."""
        if self._watch is None or (self.world.watches and self._watch in self.world.watches):
            return
        for member in MEMBERS:
            self.world._applied[member] = self.world.store.revision
        if self._next < self.world.store.compact_revision:
            self._send(canceled=True, compact_revision=self.world.store.compact_revision)
        else:
            self._send_events(10**9)
        self._end(None)
