"""SnapshotFiles: etcd's file format, atomic saves, and handling of corrupt files."""

import errno
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import ISnapshotter
from twistedetcd.raft.types import ConfState, Snapshot
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.snapshotter import SnapshotterKit

SNAPSHOT = Snapshot(10, 3, ConfState((1,)))
PATH = "snap/0000000000000003-000000000000000a.snap"
# crc=1 of what follows; data=2: {metadata=2: {conf_state=1: {voters=[1], auto_leave=false}, index=2, term=3}}
CONTENT = bytes.fromhex("08afd7fee603" + "120c120a" + "0a0408012800" + "100a1803")


class LocalConformanceTests(SnapshotterKit, SynchronousTestCase):
    """The conformance suite on the local file system."""

    def make(self) -> SnapshotFiles:
        self.directory = self.mktemp()
        LocalFiles().make_directory(self.directory)
        return SnapshotFiles(LocalFiles(), self.directory)

    def open_again(self, snapshotter: ISnapshotter) -> SnapshotFiles:
        return SnapshotFiles(LocalFiles(), self.directory)


class SimulatedConformanceTests(SnapshotterKit, SynchronousTestCase):
    """The conformance suite on a simulated disk that loses power before each reopening."""

    def make(self) -> SnapshotFiles:
        self.files = SimulatedFiles(Random(1))
        self.files.make_directory("snap")
        self.files.sync_directory(".")
        return SnapshotFiles(self.files, "snap")

    def open_again(self, snapshotter: ISnapshotter) -> SnapshotFiles:
        self.files = self.files.crashed(0.0)
        return SnapshotFiles(self.files, "snap")


class FileTests(SynchronousTestCase):
    """The files in the snapshot directory."""

    def setUp(self) -> None:
        self.use_disk(SimulatedFiles(Random(1)))
        self.files.make_directory("snap")
        self.files.sync_directory(".")

    def use_disk(self, files: SimulatedFiles) -> None:
        """Switch to another disk."""
        self.files = files
        self.snapshotter = SnapshotFiles(files, "snap")

    def test_snapshot_file_has_etcds_name_and_content(self) -> None:
        self.snapshotter.save(SNAPSHOT)
        self.assertEqual([PATH[5:]], self.files.list("snap"))
        self.assertEqual(CONTENT, self.files.open(PATH).read(0, 100))

    def test_unrelated_files_in_the_directory_are_ignored(self) -> None:
        for name in ("db.lmdb", "0000000000000003-000000000000000a.snap.broken", "3-a.snap"):
            self.files.open(f"snap/{name}", create=True).close()
        self.assertEqual([], self.snapshotter.list())
        self.assertEqual([], list(self.snapshotter.load()))

    def test_corrupt_snapshot_is_renamed_to_broken_with_a_warning(self) -> None:
        older = Snapshot(5, 3, ConfState((1,)))
        self.snapshotter.save(older)
        wrong_name = CONTENT[:-1] + b"\x04"
        flipped = [CONTENT[:at] + bytes((CONTENT[at] ^ 1,)) + CONTENT[at + 1 :] for at in range(len(CONTENT))]
        for content in (b"", CONTENT[:9], wrong_name, *flipped):
            self.snapshotter.save(SNAPSHOT)
            file = self.files.open(PATH)
            file.truncate(0)
            file.write(0, content)
            with captured_logs() as events:
                self.assertEqual([older], list(self.snapshotter.load()), content)
            [event] = events
            self.assertEqual(("warn", PATH), (event["log_level"].name, event["path"]))
            self.assertEqual(content, self.files.open(f"{PATH}.broken").read(0, 100))
            self.assertEqual([(5, 3)], self.snapshotter.list())

    def test_snapshot_under_a_mismatched_file_name_is_corrupt(self) -> None:
        self.snapshotter.save(SNAPSHOT)
        self.files.rename(PATH, PATH.replace("a.snap", "b.snap"))
        self.assertEqual([], list(self.snapshotter.load()))
        self.assertTrue(self.files.exists(PATH.replace("a.snap", "b.snap.broken")))

    def test_save_is_atomic_under_a_crash_at_any_step(self) -> None:
        older = Snapshot(5, 3, ConfState((1,)))
        self.snapshotter.save(older)
        before = self.files
        finished = False
        for steps in range(8):
            for _ in range(20):
                self.use_disk(before.crashed())
                self.files.fail_writes_after(steps, errno.ENOSPC)
                try:
                    self.snapshotter.save(SNAPSHOT)
                    expected = [[SNAPSHOT, older]]
                    finished = True
                except OSError:
                    expected = [[SNAPSHOT, older], [older]]
                self.use_disk(self.files.crashed())
                with captured_logs() as events:
                    self.assertIn(list(self.snapshotter.load()), expected)
                self.assertEqual([], events, "nothing was damaged")
        self.assertTrue(finished)

    def test_save_fails_on_a_full_disk_and_succeeds_once_space_is_free(self) -> None:
        self.files.capacity_bytes = 10
        with self.assertRaises(OSError) as caught:
            self.snapshotter.save(SNAPSHOT)
        self.assertEqual("[Errno 28] No space left on device: 'snap/snap.tmp'", str(caught.exception))
        self.assertEqual([], list(self.snapshotter.load()))
        self.files.capacity_bytes = 100
        self.snapshotter.save(SNAPSHOT)
        self.assertEqual([SNAPSHOT], list(self.snapshotter.load()))

    def test_save_with_sync_disabled_never_fsyncs(self) -> None:
        syncs: list[str] = []
        self.files.before_operation_hooks.append(
            lambda operation, path: syncs.append(operation) if operation.startswith("sync") else None
        )
        SnapshotFiles(self.files, "snap", is_fsync_enabled=False).save(SNAPSHOT)
        self.assertEqual([], syncs)
        self.assertEqual([SNAPSHOT], list(self.snapshotter.load()))
