"""Installing a database snapshot: the backend is fully replaced, or marked as partially installed."""

import os
from itertools import islice

from twisted.trial.unittest import SynchronousTestCase

from tests.snap.bboltfile import (
    INDEX,
    INDEX_META,
    SMALL_CONTENT,
    Content,
    backend_of,
    file_of,
    snapshot_of,
    stored_content,
)
from tests.tiers import extended
from twistedetcd.backends.lmdb import LMDBFactory
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError, SnapshotImageError
from twistedetcd.interfaces import Batch
from twistedetcd.schema import APPLIED_TERM_KEY, CONSISTENT_INDEX, INSTALLING_SNAPSHOT_INDEX, META
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.install import install, partially_installed_index
from twistedetcd.util.work import run_to_completion

OLD_CONTENT: Content = {
    b"key": {b"old%03d" % number: b"old" for number in range(30)} | {b"00000000000000007": b"old"},
    b"members": {b"1": b"old"},
    b"of our own": {b"k": b"old"},
    META: {CONSISTENT_INDEX: bytes(8), APPLIED_TERM_KEY: b"old", b"other": b"old"},
}
EXPECTED = {bucket: dict(pairs) for bucket, pairs in SMALL_CONTENT.items()}


class CrashError(Exception):
    """A simulated crash."""


class CrashingBackend(MemoryBackend):
    """A backend that crashes after a number of batches."""

    def __init__(self, content: Content) -> None:
        super().__init__()
        self.batches: list[Batch] = []
        self.batches_until_crash = 1
        self.write(content)
        self.batches.clear()

    def write(self, batch: Batch) -> None:
        if not self.batches_until_crash:
            raise CrashError
        self.batches_until_crash -= 1
        self.batches.append(batch)
        super().write(batch)


def snapshot_reader(content: Content = SMALL_CONTENT) -> DBSnapshotReader:
    """Return a reader for a snapshot with this content."""
    return DBSnapshotReader(file_of(snapshot_of(content)))


def installing_index(backend: MemoryBackend) -> int | None:
    """Return the index of the partially installed snapshot, if any."""
    return partially_installed_index(backend.read())


class InstallTests(SynchronousTestCase):
    """After installation, the backend holds exactly the snapshot's content."""

    def test_install_replaces_the_content_of_every_bucket(self) -> None:
        backend = backend_of(OLD_CONTENT)
        self.assertIsNone(run_to_completion(install(backend, snapshot_reader())))
        self.assertEqual(EXPECTED, stored_content(backend))
        self.assertIsNone(installing_index(backend))

    def test_install_into_lmdb_is_durable_and_isolated_from_open_views(self) -> None:
        directory = self.mktemp()
        os.makedirs(directory)
        backend = LMDBFactory().open(directory)
        backend.write(OLD_CONTENT)
        view = backend.read()
        run_to_completion(install(backend, snapshot_reader(), operations_max=50))
        self.assertEqual(OLD_CONTENT[b"key"], dict(view.range(b"key", b"", None)))
        view.close()
        backend.close()
        backend = LMDBFactory().open(directory)
        self.addCleanup(backend.close)
        self.assertEqual(EXPECTED, stored_content(backend))

    @extended
    def test_install_can_be_repeated_after_a_crash_between_any_batches(self) -> None:
        steps = 0
        while True:
            backend = CrashingBackend(OLD_CONTENT)
            backend.batches_until_crash = steps
            try:
                run_to_completion(install(backend, snapshot_reader(), operations_max=20))
            except CrashError:
                if steps:
                    self.assertEqual(INDEX, installing_index(backend))
                else:
                    self.assertIsNone(installing_index(backend))
                    self.assertEqual(OLD_CONTENT, stored_content(backend))
            else:
                break
            backend.batches_until_crash = 1000
            run_to_completion(install(backend, snapshot_reader(), operations_max=20))
            self.assertEqual(EXPECTED, stored_content(backend))
            steps += 1
        self.assertGreater(steps, 25)

    def test_install_writes_its_in_progress_marker_first_and_the_consistent_index_last(self) -> None:
        backend = CrashingBackend(OLD_CONTENT)
        backend.batches_until_crash = 1000
        slices = sum(1 for _ in install(backend, snapshot_reader(), operations_max=20))
        first, *others, last = backend.batches
        self.assertEqual({META: {INSTALLING_SNAPSHOT_INDEX: INDEX.to_bytes(8, "big")}}, first)
        self.assertEqual({META: {**INDEX_META, INSTALLING_SNAPSHOT_INDEX: None}}, last)
        self.assertEqual(len(backend.batches), slices + 1, "each slice is a batch")
        self.assertTrue(all(len(values) <= 20 for batch in others for values in batch.values()))
        written = [key for batch in others for key, value in batch.get(META, {}).items() if value is not None]
        self.assertEqual([], written)

    def test_put_and_delete_batches_respect_the_byte_limit(self) -> None:
        content = {b"key": {b"%d" % number: bytes(1000 * number) for number in range(1, 6)}, META: INDEX_META}
        backend = CrashingBackend(content)
        backend.batches_until_crash = 1000
        run_to_completion(install(backend, snapshot_reader(content), bytes_max=3500))
        keys = [[*batch[b"key"]] for batch in backend.batches if b"key" in batch]
        deleted, put = [[b"1", b"2", b"3"], [b"4"], [b"5"]], [[b"1", b"2"], [b"3"], [b"4"], [b"5"]]
        self.assertEqual([*deleted, *put], keys)

    def test_interrupted_install_leaves_the_backend_marked_as_partially_installed(self) -> None:
        backend = backend_of(OLD_CONTENT)
        work = install(backend, snapshot_reader(), operations_max=20)
        list(islice(work, 3))
        work.close()
        self.assertEqual(INDEX, installing_index(backend))

    def test_in_progress_install_marker_inside_the_snapshot_is_ignored(self) -> None:
        backend = backend_of(OLD_CONTENT)
        forged = snapshot_of({META: {**INDEX_META, b"installinx": bytes(8)}}).replace(
            b"installinx", INSTALLING_SNAPSHOT_INDEX
        )
        run_to_completion(install(backend, DBSnapshotReader(file_of(forged))))
        self.assertEqual({META: INDEX_META}, stored_content(backend))

    def test_corrupt_snapshot_fails_and_leaves_the_backend_marked_as_partially_installed(self) -> None:
        data = bytearray(snapshot_of(SMALL_CONTENT))
        data[4 * 4096] ^= 1
        backend = backend_of(OLD_CONTENT)
        damaged = DBSnapshotReader(file_of(bytes(data)))
        self.assertRaises(SnapshotImageError, run_to_completion, install(backend, damaged))
        self.assertEqual(INDEX, installing_index(backend))

    def test_oversized_meta_bucket_is_rejected_before_any_write(self) -> None:
        content = {META: {**INDEX_META, **{b"%d" % number: b"" for number in range(20)}}}
        backend = backend_of(OLD_CONTENT)
        work = install(backend, snapshot_reader(content), operations_max=20)
        self.assertIn("the meta bucket", str(self.assertRaises(SnapshotImageError, run_to_completion, work)))
        self.assertEqual(OLD_CONTENT, stored_content(backend))

    def test_malformed_in_progress_install_marker_raises_backend_error(self) -> None:
        backend = backend_of({META: {INSTALLING_SNAPSHOT_INDEX: b"x"}})
        self.assertRaises(BackendError, installing_index, backend)
