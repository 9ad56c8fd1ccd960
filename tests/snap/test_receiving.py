"""A received database snapshot is either complete and durable under its final name, or absent."""

import errno
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.snap.bboltfile import INDEX, INDEX_META, SMALL_CONTENT, snapshot_of
from tests.tiers import extended
from twistedetcd.errors import SnapshotImageError
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import IFiles
from twistedetcd.schema import CONSISTENT_INDEX, META
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.images import DBSnapshotFiles, IncomingSnapshot
from twistedetcd.testing.simulated_files import SimulatedFiles

NAME = "0000000000001234.snap.db"
DB_SNAPSHOT = snapshot_of(SMALL_CONTENT)
OTHER = snapshot_of({META: INDEX_META})
BYTES_MAX = 10 * len(DB_SNAPSHOT)


def feed(receiving: IncomingSnapshot, data: bytes) -> None:
    """Write a snapshot in chunks."""
    for at in range(0, len(data), 5000):
        receiving.write(data[at : at + 5000])


class ReceivingTests(SynchronousTestCase):
    """Receiving database snapshots."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1))
        self.files.make_directory("snap")
        self.files.sync_directory(".")
        self.images = DBSnapshotFiles(self.files, "snap")

    def receive(self, data: bytes = DB_SNAPSHOT, index: int = INDEX) -> None:
        """Receive a complete snapshot."""
        receiving = self.images.receive(index, BYTES_MAX)
        feed(receiving, data)
        receiving.finish()

    def content(self, files: IFiles | None = None) -> bytes:
        """Return the content of the stored snapshot file."""
        file = (files or self.files).open(f"snap/{NAME}")
        return file.read(0, file.size())

    def test_received_snapshot_is_stored_unchanged_under_etcds_name(self) -> None:
        self.receive()
        self.assertEqual([NAME], self.files.list("snap"))
        self.assertEqual(DB_SNAPSHOT, self.content())
        self.assertEqual([INDEX], self.images.list())
        self.assertEqual(INDEX, DBSnapshotReader(self.images.open(INDEX)).consistent_index)

    def test_finished_snapshot_survives_power_loss(self) -> None:
        self.receive()
        for _ in range(20):
            crashed = self.files.crashed()
            self.assertEqual(DB_SNAPSHOT, self.content(crashed))

    def test_snapshot_can_be_received_on_the_local_file_system(self) -> None:
        directory = self.mktemp()
        LocalFiles().make_directory(directory)
        images = DBSnapshotFiles(LocalFiles(), directory)
        receiving = images.receive(INDEX, BYTES_MAX)
        feed(receiving, DB_SNAPSHOT)
        receiving.finish()
        self.assertEqual([INDEX], images.list())
        file = images.open(INDEX)
        self.addCleanup(file.close)
        DBSnapshotReader(file).check()

    def test_receiving_with_sync_disabled_never_fsyncs(self) -> None:
        syncs: list[str] = []
        self.files.before_operation_hooks.append(
            lambda operation, path: syncs.append(operation) if operation.startswith("sync") else None
        )
        self.images = DBSnapshotFiles(self.files, "snap", is_fsync_enabled=False)
        self.receive()
        self.assertEqual(([], DB_SNAPSHOT), (syncs, self.content()))

    def test_invalid_snapshot_is_discarded_and_the_stored_one_kept(self) -> None:
        self.receive()
        damaged = bytearray(DB_SNAPSHOT)
        damaged[4 * 4096] ^= 1
        lacking = DB_SNAPSHOT.replace(b"members_removed", b"members_removes")
        wrong = snapshot_of({META: {CONSISTENT_INDEX: (INDEX + 1).to_bytes(8, "big")}})
        for data, reason in (
            (b"", "is cut short"),
            (DB_SNAPSHOT[:-1], "is cut short"),
            (bytes(damaged), "at page 4"),
            (lacking, "lacks the bucket members_removed"),
            (wrong, f"has index {INDEX + 1}, expected {INDEX}"),
            (DB_SNAPSHOT * 11, f"longer than {BYTES_MAX} bytes"),
        ):
            error = self.assertRaises(SnapshotImageError, self.receive, data)
            self.assertIn(reason, str(error))
            self.assertEqual([NAME], self.files.list("snap"))
            self.assertEqual(DB_SNAPSHOT, self.content())

    def test_aborted_transfer_leaves_no_file(self) -> None:
        receiving = self.images.receive(INDEX, BYTES_MAX)
        receiving.write(DB_SNAPSHOT[:5000])
        receiving.abort()
        receiving.abort()
        self.assertEqual([], self.files.list("snap"))

    def test_transfer_to_a_full_disk_fails_and_leaves_no_file(self) -> None:
        self.files.capacity_bytes = len(DB_SNAPSHOT) - 1
        self.assertEqual(errno.ENOSPC, self.assertRaises(OSError, self.receive).errno)
        self.assertEqual([], self.files.list("snap"))
        self.files.capacity_bytes = None
        self.receive()

    def test_last_of_two_concurrent_transfers_of_one_index_wins(self) -> None:
        one, two = (self.images.receive(INDEX, BYTES_MAX) for _ in range(2))
        feed(one, DB_SNAPSHOT)
        feed(two, OTHER[:5000])
        one.finish()
        self.assertEqual(DB_SNAPSHOT, self.content())
        two.write(OTHER[5000:])
        two.finish()
        self.assertEqual(OTHER, self.content())

    @extended
    def test_crash_at_any_step_leaves_the_old_or_the_new_snapshot(self) -> None:
        self.receive(OTHER)
        before, finished = self.files, False
        for steps in range(14 + len(DB_SNAPSHOT) // 5000):
            for _ in range(10):
                self.files = before.crashed()
                self.images = DBSnapshotFiles(self.files, "snap")
                self.files.fail_writes_after(steps)
                try:
                    self.receive(DB_SNAPSHOT)
                    expected = [DB_SNAPSHOT]
                    finished = True
                except OSError:
                    expected = [DB_SNAPSHOT, OTHER]
                self.files = self.files.crashed()
                self.images = DBSnapshotFiles(self.files, "snap")
                self.images.clear()
                self.assertEqual([NAME], self.files.list("snap"))
                self.assertIn(self.content(), expected)
        self.assertTrue(finished)


class DirectoryTests(SynchronousTestCase):
    """Listing and deleting stored snapshots."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1))
        self.files.make_directory("snap")
        self.images = DBSnapshotFiles(self.files, "snap")
        others = ("db.lmdb", "0000000000000003-000000000000000a.snap", "3.snap.db", "x.snap.db.tmp")
        for name in (*others, *(f"{index:016x}.snap.db" for index in (3, 10, 2**64 - 1))):
            self.files.open(f"snap/{name}", create=True).close()

    def test_list_returns_newest_first_and_ignores_other_files(self) -> None:
        self.assertEqual([2**64 - 1, 10, 3], self.images.list())

    def test_purge_deletes_only_snapshots_below_the_index(self) -> None:
        self.assertEqual(0, self.images.purge(3))
        self.assertEqual(1, self.images.purge(10))
        self.assertEqual([2**64 - 1, 10], self.images.list())
        self.assertEqual(1, self.images.purge(11))
        self.assertEqual(5, len(self.files.list("snap")))

    def test_clear_deletes_only_partially_received_snapshots(self) -> None:
        self.images.clear()
        self.assertEqual(6, len(self.files.list("snap")))
        self.assertFalse(self.files.exists("snap/x.snap.db.tmp"))

    def test_opening_a_missing_snapshot_raises_file_not_found(self) -> None:
        self.assertRaises(FileNotFoundError, self.images.open, 4)
