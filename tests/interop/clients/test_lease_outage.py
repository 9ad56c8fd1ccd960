"""One client keeps 10,000 leases while members of its cluster fail."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from select import select
from threading import Event, Thread

from benchmarks.client.codec import request_headers
from tests.interop.clusters import ClusterCase
from tests.protocols.client import message
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.protocols.http2.client import ClientConnection
from twistedetcd.protocols.http2.framing import EventKind
from twistedetcd.protocols.http2.hpack import encode

LEASES = 10_000
TTL_SECONDS = 45
SEND_INTERVAL_SECONDS = 0.5
LEASE = "/etcdserverpb.Lease/"


class OneStreamKeeper(Thread):
    """
    Renews leases as etcd's Go client does: on one stream, all that are due every half second.

    A lease is lost if the server reports it missing, or if no response has arrived within its TTL.

    This class does not use grpcio, which switches threads for each message.  On a busy machine, it sends
    too few renewals per second to keep the leases, whatever the server does.
    """

    def __init__(self, endpoints):
        super().__init__(daemon=True)
        self.endpoints = cycle(endpoints)
        self.renewed_at = {}
        self.lost, self.errors = set(), set()
        self.stopped = Event()

    def add(self, lease):
        self.renewed_at[lease] = time.monotonic()

    def run(self):
        while not self.stopped.wait(SEND_INTERVAL_SECONDS):
            endpoint = next(self.endpoints)
            host, port = endpoint.split(":")
            try:
                with socket.create_connection((host, int(port))) as connection:
                    self.keep_alive(connection, endpoint)
            except ConnectionError as error:
                self.errors.add(str(error))

    def keep_alive(self, connection, endpoint):
        http2, body, next_send_at = ClientConnection(), bytearray(), 0.0
        headers = request_headers(f"{LEASE}LeaseKeepAlive".encode(), endpoint.encode())
        stream = http2.open(encode(headers), None)
        while stream.id in http2.streams and not self.stopped.is_set():
            # Like Go's client, wait while flow control holds back the previous requests.
            if time.monotonic() >= next_send_at and stream.queue is None:
                next_send_at = time.monotonic() + SEND_INTERVAL_SECONDS
                if requests := self.encode_due_requests():
                    http2.send_data(stream, requests)
            connection.sendall(b"".join(http2.out))
            http2.out.clear()
            http2.reset_output_counters()
            if not select([connection], [], [], SEND_INTERVAL_SECONDS)[0]:
                continue
            if not (data := connection.recv(1 << 20)):
                return
            for kind, _, argument in http2.receive(data, time.monotonic()):
                if kind is EventKind.DATA:
                    http2.acknowledge_data(stream, len(argument))
                    body += argument
                elif kind is EventKind.ENDED:
                    self.errors.add(argument.get(b"grpc-message", b"").decode())
            self.consume_responses(body)

    def encode_due_requests(self):
        now = time.monotonic()
        ages = {lease: now - renewed_at for lease, renewed_at in self.renewed_at.copy().items()}
        self.lost.update(lease for lease, age in ages.items() if age > TTL_SECONDS)
        due = [pb.LeaseKeepAliveRequest(ID=lease) for lease, age in ages.items() if age > TTL_SECONDS / 3]
        return b"".join(message(request.SerializeToString()) for request in due)

    def consume_responses(self, body):
        while len(body) >= (end := 5 + int.from_bytes(body[1:5], "big")):
            response = pb.LeaseKeepAliveResponse.FromString(body[5:end])
            del body[:end]
            if response.TTL <= 0 or time.monotonic() - self.renewed_at[response.ID] > TTL_SECONDS:
                self.lost.add(response.ID)
            self.add(response.ID)


class LeaseOutageTests(ClusterCase):
    def setUp(self):
        members = self.create_cluster(tls=False)
        members.start()
        self.leader = members.leader()
        self.followers = [name for name in members.servers if name != self.leader]
        self.endpoints = [members[name].endpoint for name in (*self.followers, self.leader)]

    def restart_a_follower_then_crash_the_leader(self):
        """Each outage spans a renewal interval, and the end is over a TTL later, for a lost lease to show."""
        members = self.members
        for name in (self.followers[0], self.leader):
            members.kill(name)
            time.sleep(TTL_SECONDS / 3)
            members.start(name)
        time.sleep(TTL_SECONDS + 5)
        self.assertEqual(LEASES, len(members.call_any(LEASE + "LeaseLeases", pb.LeaseLeasesRequest()).leases))

    @if_long
    def test_leases_renewed_over_one_stream_survive_a_follower_restart_and_leader_crash(self):
        leader = self.members[self.leader]
        grant = leader.channel.unary_unary(LEASE + "LeaseGrant", pb.LeaseGrantRequest.SerializeToString)
        keeper = OneStreamKeeper(self.endpoints)
        keeper.start()
        self.addCleanup(keeper.join)
        self.addCleanup(keeper.stopped.set)

        # On a busy machine, the grants take most of a TTL, so the first leases are due before the last exist.
        def grant_and_keep(lease):
            grant(pb.LeaseGrantRequest(ID=lease, TTL=TTL_SECONDS), 30)
            keeper.add(lease)

        with ThreadPoolExecutor(50) as pool:
            list(pool.map(grant_and_keep, range(1, LEASES + 1)))
        self.restart_a_follower_then_crash_the_leader()
        self.assertEqual(0, len(keeper.lost))
        self.assertTrue(keeper.is_alive())
        self.assertNotIn("etcdserver: too many requests", keeper.errors)

    @if_long
    def test_leases_of_the_python_client_survive_a_follower_restart_and_leader_crash(self):
        with sync.connect(self.endpoints) as client, ThreadPoolExecutor(50) as pool:
            leases = list(pool.map(lambda _: client.lease(TTL_SECONDS), range(LEASES)))
            self.restart_a_follower_then_crash_the_leader()
            self.assertEqual(0, sum(lease.is_over for lease in leases))
