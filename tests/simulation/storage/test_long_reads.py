"""A member ends the snapshots and hashes that hold too much old data, and no others."""

import hashlib

from twisted.internet.defer import Deferred

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import Code, LongReadEndedError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.storage import long_reads
from twistedetcd.server.storage.long_reads import CHECK_SECONDS, END_ACTION
from twistedetcd.testing.simulation.calls import ClientCall, NetworkConditions
from twistedetcd.util.work import run_to_completion

QUOTA_BYTES = 4_000_000
STALLED_SECONDS = 12.0


class LongReadTests(MembershipScenario):
    members = 1
    flags = ("--heartbeat-interval=400", "--election-timeout=2000", f"--quota-backend-bytes={QUOTA_BYTES}")

    def setUp(self):
        super().setUp()
        self.patch(long_reads, "STALLED_SECONDS_MIN", STALLED_SECONDS)
        self.member = self.assembly(self.machine).member
        self.write_share_of_quota(0.5)

    def write_share_of_quota(self, share):
        for _ in range(round(share * 100)):
            put = pb.PutRequest(key=b"k", value=bytes(QUOTA_BYTES // 100))
            self.assertIsInstance(self.request_and_wait(put, self.machine), pb.PutResponse)
        self.run_for(0.5)

    def start_stalled_download(self):
        self.blobs, self.statuses = [], []
        call = ClientCall(
            self.world,
            self.world.random("download"),
            NetworkConditions(),
            lambda message: self.blobs.append(pb.SnapshotResponse.FromString(message).blob),
            lambda *status: self.statuses.append(status),
        )
        call.is_reading = False
        call.begin(self.machine, "/etcdserverpb.Maintenance/Snapshot", b"")
        self.wait_until(lambda: self.blobs)
        return call

    def assert_download_ended(self, text):
        [(code, message)] = self.statuses
        self.assertEqual(Code.ABORTED, code)
        self.assertIn(text, message)
        self.assertEqual(1, self.member.automatic_actions.counts[END_ACTION])
        self.assertFalse(self.assembly(self.machine).disk.backend.long_reads)
        self.write_share_of_quota(0.01)

    def assert_download_completes(self, call):
        call.resume_reading()
        self.wait_until(lambda: self.statuses)
        self.assertEqual([(Code.OK, "")], self.statuses)
        self.assertEqual(hashlib.sha256(b"".join(self.blobs[:-1])).digest(), self.blobs[-1])

    def test_stalled_download_ends_even_if_the_writes_have_stopped(self):
        self.start_stalled_download()
        self.write_share_of_quota(0.11)
        self.assertEqual([], self.statuses)
        self.run_for(STALLED_SECONDS + CHECK_SECONDS)
        self.assert_download_ended("it stalled")

    def test_download_may_pause_while_the_store_grows_little(self):
        call = self.start_stalled_download()
        self.write_share_of_quota(0.08)
        self.run_for(3 * STALLED_SECONDS)
        self.assert_download_completes(call)

    def test_slow_snapshot_continues_while_the_store_grows(self):
        creating = self.member.create_db_snapshot()
        self.run_for(1)
        _, snapshot = self.successResultOf(creating)
        self.write_share_of_quota(0.11)
        began, size_bytes = self.world.clock.seconds(), 0
        for chunk in snapshot.chunks():
            size_bytes += len(chunk)
            self.run_for(4 * STALLED_SECONDS * len(chunk) / snapshot.size_bytes)
        snapshot.close()
        self.assertEqual(snapshot.size_bytes, size_bytes)
        self.assertGreater(self.world.clock.seconds() - began, 3 * STALLED_SECONDS)

    def test_stalled_download_does_not_keep_a_defragmented_store(self):
        self.start_stalled_download()
        defragmented = self.request_and_wait(pb.DefragmentRequest(), self.machine)
        self.assertIsInstance(defragmented, pb.DefragmentResponse)
        self.run_for(STALLED_SECONDS + 2 * CHECK_SECONDS)
        self.assert_download_ended("it stalled")

    def test_download_ends_at_once_if_it_would_fill_the_disk(self):
        self.start_stalled_download()
        self.machine.files.free_space = lambda directory: 1000
        self.write_share_of_quota(0.01)
        self.assert_download_ended("it would fill the member's disk")

    def test_member_with_a_full_disk_and_no_writes_can_be_backed_up(self):
        self.machine.files.free_space = lambda directory: 0
        self.write_share_of_quota(0.01)
        call = self.start_stalled_download()
        self.run_for(2 * STALLED_SECONDS)
        self.assert_download_completes(call)

    def test_hashes_and_snapshots_for_peers_and_backups_end_too(self):
        creating = [
            self.member.snapshot_transfer.create_db_snapshot(is_stream) for is_stream in (False, True)
        ]
        self.run_for(1)
        snapshots = [self.successResultOf(one)[1] for one in creating]
        hashing = self.member.store.hash(0)
        self.write_share_of_quota(0.11)
        self.run_for(STALLED_SECONDS + CHECK_SECONDS)
        self.assertRaises(LongReadEndedError, run_to_completion, hashing)
        for snapshot in snapshots:
            self.assertRaises(LongReadEndedError, list, snapshot.chunks())
            snapshot.close()

    def test_initial_corruption_check_that_is_ended_does_not_stop_the_member(self):
        checking = Deferred.fromCoroutine(self.member.corruption_checker.run_initial_check())
        [read] = self.assembly(self.machine).disk.backend.long_reads
        read.end("of a test")
        self.run_for(1)
        self.successResultOf(checking)
