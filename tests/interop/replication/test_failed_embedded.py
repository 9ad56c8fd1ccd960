"""One of three embedded members with TLS and users fails, while its application runs on."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from threading import Event

import grpc
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.application import APPLICATION, WITH_PAGE
from tests.interop.clusters import MEMBER_REMOVE, PUT, RANGE
from tests.interop.drills.cluster import PASSWORD, USER, SecureCluster
from tests.interop.servers import ENVIRONMENT, reference_tool, wait_until
from tests.tiers import if_long
from twistedetcd import TLSOptions, sync
from twistedetcd.errors import EtcdError
from twistedetcd.pb import rpc_pb2 as pb

PUTS = 20
"""So many that each client reaches the failed member."""


class FailedMemberMixin:
    def setUp(self):
        self.cluster = cluster = SecureCluster(self.mktemp(), program=self.program, flags=["--bcrypt-cost=4"])
        self.addCleanup(cluster.clean_up)
        cluster.bootstrap()
        self.victim = cluster.leader()
        self.others = [name for name in cluster.live if name != self.victim]
        self.cert_file, self.key_file = cluster.authority.issue("stranger")

    def etcdctl(self, *words):
        endpoints = ",".join(f"https://{self.cluster[name].endpoint}" for name in self.cluster.live)
        tls = (
            f"--cacert={self.cluster.authority.ca_file}",
            f"--cert={self.cert_file}",
            f"--key={self.key_file}",
        )
        login = f"--user={USER}:{PASSWORD}", "--dial-timeout=30s", "--command-timeout=30s"
        return [reference_tool("etcdctl"), f"--endpoints={endpoints}", *tls, *login, *words]

    def put_with_etcdctl(self, key):
        subprocess.run(self.etcdctl("put", key, ""), env=ENVIRONMENT, capture_output=True, check=True)

    def connect(self):
        return sync.connect(
            [f"https://{server.endpoint}" for server in self.cluster.servers.values()],
            tls=TLSOptions(
                cert_file=self.cert_file,
                key_file=self.key_file,
                trusted_ca_file=self.cluster.authority.ca_file,
            ),
            user=USER,
            password=PASSWORD,
        )

    def remove(self, member_id, through):
        """Return whether the cluster has agreed to remove a member."""
        try:
            self.cluster[through].call(MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member_id))
        except grpc.RpcError as error:
            self.assertEqual("etcdserver: unhealthy cluster", error.details())
            return False
        return True

    def test_clients_fail_over_and_no_write_is_applied_twice(self):
        put_with_our_client = partial(self.enterContext(self.connect()).put, value="")
        writers = [self.put_with_etcdctl] * 2 + [put_with_our_client] * 8
        numbers = count()
        acknowledged = set()
        stopped = Event()

        def write(put):
            while not stopped.is_set():
                key = f"load/{next(numbers)}"
                try:
                    put(key)
                except EtcdError, subprocess.CalledProcessError:
                    continue  # The write was in flight.
                acknowledged.add(key.encode())

        with ThreadPoolExecutor(len(writers)) as threads:
            runs = threads.map(write, writers)
            try:
                wait_until(lambda: len(acknowledged) > PUTS, "the first writes")
                self.cluster.fill_disk(self.victim)
            finally:
                stopped.set()
            list(runs)
        for put in (self.put_with_etcdctl, put_with_our_client) * PUTS:
            put(f"load/{next(numbers)}")
        stored = self.cluster[self.others[0]].call(RANGE, pb.RangeRequest(key=b"load/", range_end=b"load0"))
        self.assertEqual({1}, {record.version for record in stored.kvs})
        self.assertLessEqual(acknowledged, {record.key for record in stored.kvs})

    @if_long
    def test_new_watch_of_etcdctl_finds_another_member(self):
        self.cluster[self.victim].call(PUT, pb.PutRequest(key=b"watched"))
        self.cluster.fill_disk(self.victim)
        command = self.etcdctl("watch", "watched", "--rev=1")
        output = self.cluster.home / "events"
        for _ in range(PUTS):
            with (
                output.open("w") as file,
                subprocess.Popen(command, env=ENVIRONMENT, stdout=file, stderr=file) as watch,
            ):
                try:
                    wait_until(lambda: "PUT" in output.read_text(), "an event")
                finally:
                    watch.kill()

    @if_long
    def test_peers_refuse_to_remove_a_healthy_member(self):
        time.sleep(6)  # For the first five seconds of a connection, any removal is refused.
        healthy_id = self.cluster.status(self.others[0]).header.member_id
        self.cluster.fill_disk(self.victim)
        self.assertFalse(self.remove(healthy_id, through=self.others[1]))

    @if_long
    def test_member_responds_to_its_own_removal_and_then_looks_dead(self):
        own_id = self.cluster.status(self.victim).header.member_id
        wait_until(partial(self.remove, own_id, through=self.victim), "the removal")
        wait_until(lambda: not self.cluster.is_alive(self.victim), "the member to look dead")
        self.assertIsNone(self.cluster[self.victim].process.poll())


@if_long
class OpenPortTests(FailedMemberMixin, SynchronousTestCase):
    program = (*APPLICATION, WITH_PAGE)


@if_long
class ClosedPortTests(FailedMemberMixin, SynchronousTestCase):
    program = APPLICATION
