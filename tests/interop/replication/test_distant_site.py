"""Two near members and a distant one with ``--avoid-leadership``, on real links with mutual TLS."""

import os
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count, cycle
from pathlib import Path
from threading import Event

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from benchmarks.client import messages
from benchmarks.client.messages import GRANT, KEEP_ALIVE, PUT, RANGE
from benchmarks.harness.linked_cluster import start_linked_cluster
from benchmarks.harness.links import Link, LinksUnavailableError, Network
from benchmarks.harness.processes import ChildProcesses
from benchmarks.harness.programs import our_program
from benchmarks.harness.servers import SERVER_ERRORS, find_leader
from tests.tiers import if_long
from twistedetcd.pb import rpc_pb2 as pb

DISTANT_LINK = Link(round_trip_seconds=0.1, bytes_per_second=4e6)
LEASE_ID, LEASE_TTL_SECONDS = 1, 10
CALL_SECONDS_MAX, PAUSE_SECONDS = 2.0, 0.1
STEP_SECONDS_MAX = 120.0
SLOW_FSYNC_MICROSECONDS = 300_000


@contextmanager
def connected(member):
    with closing(member.connect()) as client:
        client.socket.settimeout(CALL_SECONDS_MAX)
        yield client


class Workload:
    """Writes through every member, and renews a lease as a client at the main site would."""

    def __init__(self):
        self.stopped = Event()
        self.acknowledged_keys = []

    def write(self, member):
        keys = (b"written/%d/%d" % (member.host, number) for number in count())
        while not self.stopped.wait(PAUSE_SECONDS):
            try:
                with connected(member) as client:
                    while not self.stopped.wait(PAUSE_SECONDS):
                        client.call(PUT, messages.put(key := next(keys), bytes(1000)))
                        self.acknowledged_keys.append(key)
            except SERVER_ERRORS:
                continue  # The member is down or cut off, and the write may or may not have been applied.

    def renew(self, members):
        request = pb.LeaseKeepAliveRequest(ID=LEASE_ID).SerializeToString()
        for member in cycle(members):
            try:
                with connected(member) as client:
                    next(iter(client.stream(KEEP_ALIVE, request, lasts=True)))
                pause_seconds = LEASE_TTL_SECONDS / 3
            except SERVER_ERRORS:
                pause_seconds = PAUSE_SECONDS
            if self.stopped.wait(pause_seconds):
                return


@if_long
class DistantSiteTests(SynchronousTestCase):
    def setUp(self):
        if shutil.which("strace") is None or subprocess.run(["strace", "-o", os.devnull, "true"]).returncode:
            raise SkipTest("needs strace, and the right to use it")
        try:
            self.network = self.enterContext(closing(Network(3)))
        except LinksUnavailableError as error:
            raise SkipTest(str(error)) from error
        self.set_distant_link(DISTANT_LINK)
        program = our_program("")
        programs = [program, program, program.with_flags("--avoid-leadership")]
        children, directory = self.enterContext(ChildProcesses()), Path(self.mktemp()).resolve()
        directory.mkdir()
        self.members = start_linked_cluster(children, self.network, programs, directory)
        *self.near, self.far = self.members
        self.addCleanup(lambda: [member.client.close() for member in self.members])
        grant = pb.LeaseGrantRequest(ID=LEASE_ID, TTL=LEASE_TTL_SECONDS)
        self.near[0].client.call(GRANT, grant.SerializeToString())
        self.near[0].client.call(PUT, pb.PutRequest(key=b"leased", lease=LEASE_ID).SerializeToString())
        self.workload, threads = Workload(), self.enterContext(ThreadPoolExecutor(4))
        self.addCleanup(self.workload.stopped.set)
        self.clients = [threads.submit(self.workload.write, member) for member in self.members]
        self.clients.append(threads.submit(self.workload.renew, self.near))

    def set_distant_link(self, link):
        self.network.set_links([1, 2], [3], link)

    def wait_until(self, condition, what):
        deadline = time.monotonic() + STEP_SECONDS_MAX
        while not condition():
            self.assertLess(time.monotonic(), deadline, what)
            time.sleep(PAUSE_SECONDS)

    def check_step(self, step, members=None):
        """Check that a near member leads, that writes continue, and that nothing is lost."""
        self.wait_until(lambda: any(member.leader_term() for member in self.near), f"no near leader: {step}")
        written = self.workload.acknowledged_keys
        count_before = len(written)
        for member in members or self.members:
            prefix = b"written/%d/" % member.host
            self.wait_until(
                lambda prefix=prefix: any(key.startswith(prefix) for key in written[count_before:]),
                f"no write through host {member.host}: {step}",
            )
        expected = {b"leased", *written}
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True).SerializeToString()
        for member in members or self.members:
            stored = {
                item.key for item in pb.RangeResponse.FromString(member.client.call(RANGE, everything)).kvs
            }
            self.assertEqual(set(), expected - stored, step)
        self.assertIsNone(self.far.leader_term(), step)

    def start_again(self, member):
        member.launch()
        member.wait_until_ready(retry_seconds=PAUSE_SECONDS)

    @contextmanager
    def slow_disk(self, member):
        calls = "fsync,fdatasync"
        options = [f"--trace={calls}", f"--inject={calls}:delay_enter={SLOW_FSYNC_MICROSECONDS}"]
        with subprocess.Popen(
            ["strace", "-fqq", "-o", os.devnull, *options, "-p", str(member.pid)]
        ) as tracer:
            try:
                yield
            finally:
                tracer.terminate()

    def test_no_write_or_lease_is_lost_and_a_near_member_leads_after_each_fault(self):
        self.check_step("start")
        for member in (self.far, *self.near):
            member.stop()
            self.start_again(member)
            self.check_step(f"restart of host {member.host}")
        for _ in range(3):
            leader = find_leader(self.near[0])
            leader.stop(signal.SIGKILL)
            survivors = [member for member in self.near if member is not leader]
            self.wait_until(survivors[0].leader_term, "the other near member did not take over")
            self.start_again(leader)
            self.check_step("kill of the leader")
        leader = find_leader(self.near[0])
        with self.slow_disk(leader):
            self.wait_until(lambda: "whose fsync" in leader.log.read_text(), "the slow disk still leads")
            self.check_step("slow disk")
        self.far.take_leadership()
        self.wait_until(lambda: "has --avoid-leadership" in self.far.log.read_text(), "it still leads")
        self.check_step("transfer to the distant member")
        self.set_distant_link(DISTANT_LINK._replace(is_cut=True))
        time.sleep(60)
        self.check_step("loss of the distant site", self.near)
        self.set_distant_link(DISTANT_LINK)
        self.check_step("return of the distant site")
        self.workload.stopped.set()
        for client in self.clients:
            client.result()
