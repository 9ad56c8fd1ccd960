"""A member is killed while clients hold leases: each expires, none early, and no key outlives its lease."""

import time
from random import Random
from signal import SIGKILL
from threading import Condition, Thread

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import Server, our_server
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    PutRequest,
    RangeRequest,
)

KILLS = 3
OWNERS = 8
RENEWALS_MAX = 200  # acknowledged between two kills
RUN_SECONDS_MAX = 20.0
TTL_SECONDS = 3
EXPIRY_SECONDS_MAX = 60.0  # guards against a lease that never expires
POLL_SECONDS = 0.05
SEED = 39
LEASE, KV = "/etcdserverpb.Lease/Lease", "/etcdserverpb.KV/"


class Owners:
    """
    Clients that each grant a lease, attach a key and renew the lease until the member is killed.

    Attributes:
        earliest_expiry: The earliest time at which each lease may expire, given its acknowledged renewals.
        keys: The lease of each acknowledged key.
    """

    def __init__(self, server: Server) -> None:
        self._server = server
        self.earliest_expiry: dict[int, float] = {}
        self.keys: dict[bytes, int] = {}
        self._acknowledged = 0
        self._progress = Condition()

    def run_until_killed(self, renewals: int) -> None:
        """Kill the member once this many renewals are acknowledged, with others in flight."""
        self._server.connect()
        owners = [Thread(target=self._own) for _ in range(OWNERS)]
        with self._progress:
            goal = self._acknowledged + renewals
            for owner in owners:
                owner.start()
            in_time = self._progress.wait_for(lambda: self._acknowledged >= goal, RUN_SECONDS_MAX)
        assert self._server.process is not None
        self._server.process.send_signal(SIGKILL)
        for owner in owners:
            owner.join()
        self._server.stop(SIGKILL)
        assert in_time, f"{self._acknowledged} renewals acknowledged, {goal} expected"

    def _own(self) -> None:
        try:
            sent_at = time.monotonic()
            lease_id: int = self._server.call(f"{LEASE}Grant", LeaseGrantRequest(TTL=TTL_SECONDS)).ID
            self._record_renewal(lease_id, sent_at)
            key = b"%x" % lease_id
            self._server.call(f"{KV}Put", PutRequest(key=key, lease=lease_id))
            self.keys[key] = lease_id
            keep_alive = self._server.channel.stream_stream(
                f"{LEASE}KeepAlive",
                request_serializer=LeaseKeepAliveRequest.SerializeToString,
                response_deserializer=LeaseKeepAliveResponse.FromString,
            )
            while True:
                sent_at = time.monotonic()
                for response in keep_alive(iter([LeaseKeepAliveRequest(ID=lease_id)])):
                    assert response.TTL == TTL_SECONDS, response
                    self._record_renewal(lease_id, sent_at)
        except grpc.RpcError:
            return

    def _record_renewal(self, lease_id: int, sent_at: float) -> None:
        with self._progress:
            self.earliest_expiry[lease_id] = sent_at + TTL_SECONDS
            self._acknowledged += 1
            self._progress.notify()


class LeaseCrashTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)

    @if_long
    def test_lease_expires_after_kills_but_never_early(self) -> None:
        random = Random(SEED)
        owners = Owners(self.server)
        for _ in range(KILLS):
            self.server.start()
            owners.run_until_killed(random.randrange(1, RENEWALS_MAX))
        self.server.start()
        latest = time.monotonic() + EXPIRY_SECONDS_MAX
        while True:
            live, now = self.leases(), time.monotonic()
            early = {lease_id for lease_id, until in owners.earliest_expiry.items() if now < until} - live
            self.assertEqual(set(), early, "ended too early")
            outlived = {key for key in self.keys() if owners.keys.get(key, 0) not in live}
            self.assertEqual(set(), outlived & owners.keys.keys(), "a key outlived its lease")
            if not live:
                break
            self.assertLess(now, latest, f"still there: {live}")
            time.sleep(POLL_SECONDS)
        self.assertEqual(set(), self.keys())

    def keys(self) -> set[bytes]:
        """All keys."""
        everything = self.server.call(f"{KV}Range", RangeRequest(key=b"\0", range_end=b"\0"))
        return {kv.key for kv in everything.kvs}

    def leases(self) -> set[int]:
        """Return the IDs of the live leases."""
        return {each.ID for each in self.server.call(f"{LEASE}Leases", LeaseLeasesRequest()).leases}
