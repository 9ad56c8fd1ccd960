"""Three members in one process, on real disks and in real time; only the network between is in memory."""

import os
from random import Random
from typing import Any

from twisted.internet import reactor as global_reactor
from twisted.internet.defer import Deferred, DeferredList, inlineCallbacks
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from tests.interop.servers import free_ports
from tests.service.support import our_threads
from tests.tiers import if_long
from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import member_id
from twistedetcd.config import parse
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from twistedetcd.raft.types import Snapshot
from twistedetcd.server.storage.snapshot_transfer import SnapshotTransfer
from twistedetcd.server.wait import DeferredWaiter
from twistedetcd.service import EtcdService
from twistedetcd.testing.network import SimulatedNetwork
from twistedetcd.testing.peers import SimulatedTransport

reactor: Any = global_reactor
KEYS = int(os.environ.get("CLUSTER_KEYS", "60000"))
PUTS_IN_FLIGHT = 1000


# All members share one thread, on a busy machine.
LONG_TIMEOUTS = ("--heartbeat-interval=300", "--election-timeout=3000")


class MembersTests(TestCase):
    """Slow work must neither cause an election nor make members diverge."""

    timeout = 900

    def setUp(self) -> None:
        self.directory = self.mktemp()
        self.network = SimulatedNetwork(reactor, Random(0))
        self.urls = {f"m{number}": f"http://127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
        self.services: dict[str, EtcdService] = {}
        self.fatal: list[Any] = []

    def start(self, name: str, backend: str, *flags: str) -> Deferred[None]:
        """Start or restart a member; the result fires when it serves clients."""
        arguments = [
            f"--name={name}",
            f"--data-dir={os.path.join(self.directory, name)}",
            f"--backend={backend}",
            f"--listen-peer-urls={self.urls[name]}",
            f"--initial-advertise-peer-urls={self.urls[name]}",
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:2379",
            "--initial-cluster=" + ",".join(f"{other}={url}" for other, url in self.urls.items()),
            *flags,
        ]
        number = member_id([self.urls[name]], "etcd-cluster")
        self.services[name] = etcd = EtcdService(
            parse(arguments, {}, lambda path: b""),
            reactor,
            self.fatal.append,
            lambda: SimulatedTransport(self.network, number, reactor),
        )
        etcd.startService()
        return etcd.ready

    @inlineCallbacks
    def stop(self, name: str) -> Any:
        yield self.services.pop(name).stopService()

    @inlineCallbacks
    def tearDown(self) -> Any:
        for name in list(self.services):
            yield self.stop(name)
        while any("SimulatedNetwork" in str(call) for call in reactor.getDelayedCalls()):
            yield deferLater(reactor, 0.05)  # packets in flight to a stopped member
        self.assertEqual([], self.fatal)
        self.assertEqual([], our_threads())

    @inlineCallbacks
    def put(self, name: str, numbers: range) -> Any:
        """Put a key for each number."""
        member = self.services[name].member
        for first in numbers[::PUTS_IN_FLIGHT]:
            waiting = []
            for number in range(first, min(first + PUTS_IN_FLIGHT, numbers.stop)):
                request = PutRequest(key=b"%08d" % number, value=b"v" * 20)
                waiting.append(DeferredWaiter())
                member.intake.propose(kinds.PUT, request.SerializeToString(), request, waiting[-1])
            for one in waiting:
                yield one.response

    def terms(self) -> set[int]:
        """Return the members' current terms."""
        return {etcd.member.node.raft.term for etcd in self.services.values()}

    @inlineCallbacks
    def hashes(self) -> Any:
        """Return the members' hashes once they have applied the same index."""
        members = [etcd.member for etcd in self.services.values()]
        while len({member.applied_index for member in members}) > 1:
            yield deferLater(reactor, 0.02)
        results = []
        for member in members:
            results.append((yield member.store_hasher.hash(0)))
        return results

    def installs(self) -> list[str]:
        """Return a list that records the name of each member that installs a snapshot."""
        names: list[str] = []
        install = SnapshotTransfer.install

        def recording_install(exchange: SnapshotTransfer, snapshot: Snapshot) -> Deferred[None]:
            names.extend(
                name for name, etcd in self.services.items() if etcd.member.snapshot_transfer is exchange
            )
            return install(exchange, snapshot)

        self.patch(SnapshotTransfer, "install", recording_install)
        return names

    @if_long
    @inlineCallbacks
    def test_deleting_very_many_keys_causes_no_election(self) -> Any:
        """The three members share one thread."""
        yield DeferredList([self.start(name, "lmdb") for name in self.urls])
        yield self.put("m1", range(KEYS))
        terms = self.terms()
        self.assertEqual(1, len(terms))
        request = DeleteRangeRequest(key=b"0", range_end=b"9")
        waiting = DeferredWaiter()
        member = self.services["m1"].member
        member.intake.propose(kinds.DELETE_RANGE, request.SerializeToString(), request, waiting)
        waiting.response.addErrback(lambda failure: failure.trap(EtcdError))  # the request may time out
        revision = member.store.revision + 1
        while any(etcd.member.store.revision < revision for etcd in self.services.values()):
            yield deferLater(reactor, 0.05)
        self.assertEqual([0] * 3, [etcd.member.store.count(b"0", b"9") for etcd in self.services.values()])
        self.assertEqual(terms, self.terms())
        self.assertEqual(1, len(set((yield self.hashes()))))

    @inlineCallbacks
    def test_members_with_different_backends_exchange_snapshots_and_stay_identical(self) -> Any:
        backends = {"m1": "memory", "m2": "lmdb", "m3": "lmdb"}
        installed = self.installs()
        flags = ("--snapshot-count=500", "--snapshot-catchup-entries=100", *LONG_TIMEOUTS)
        yield DeferredList([self.start(name, backend, *flags) for name, backend in backends.items()])
        yield self.put("m2", range(1000))
        for stopped, running in (("m3", "m1"), ("m1", "m2"), ("m2", "m3")):
            yield self.stop(stopped)
            yield self.put(running, range(500, 3000))
            yield self.start(stopped, backends[stopped], *flags)
            yield self.hashes()  # a request applied through a snapshot gets no response
            yield self.put(stopped, range(10))
            hashes = yield self.hashes()
            self.assertEqual((3, 1), (len(hashes), len(set(hashes))))
            self.assertEqual(stopped, installed[-1])
        # The memory backend is volatile, and its WAL starts after an installed snapshot.
        yield self.stop("m1")
        yield self.start("m1", backends["m1"], *flags)
        self.assertEqual(1, len(set((yield self.hashes()))))
        request = RangeRequest(key=b"0", range_end=b"9", count_only=True)
        self.assertEqual(3000, self.services["m1"].member.store.count(request.key, request.range_end))
