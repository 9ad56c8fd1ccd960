"""`EtcdService` defragments its store."""

import os
from pathlib import Path
from typing import Any
from unittest import mock

from twisted.internet.defer import inlineCallbacks
from twisted.python.failure import Failure

from tests.service.support import (
    ServiceCase,
    propose,
    put,
)
from tests.tiers import extended
from twistedetcd.errors import (
    MemberError,
    StoppedError,
    StoreInDoubtError,
)
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data.store.replacement import ReplacementStore
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
)


class DefragmentationTests(ServiceCase):
    """The store is copied into a new backend while the member keeps serving."""

    def store_files(self) -> list[str]:
        """Return the names in the snapshot directory, except for snapshots."""
        return sorted(
            name for name in os.listdir(os.path.join(self.directory, "member", "snap")) if "snap" not in name
        )

    @extended
    @inlineCallbacks
    def test_defragmentation_shrinks_the_store_and_keeps_concurrent_writes(self) -> Any:
        etcd = yield self.started()
        for _ in range(200):
            yield put(etcd, b"k", b"v" * 50_000)
        yield propose(etcd, "compaction", CompactionRequest(revision=200))
        yield etcd.member.compactions.when_idle()
        yield etcd.member.wait_for_backend_commit()
        before = etcd.member.write_buffer.size_bytes()
        for _ in range(2):
            defragmenting = etcd.member.defragmentation.run()
            both = etcd.member.defragmentation.run()
            for number in range(50):
                yield put(etcd, b"during", b"%d" % number * 1000)
            yield defragmenting
            yield both
            self.assertLess(etcd.member.write_buffer.size_bytes(), before // 4)
            yield put(etcd, b"after")
            hashed = yield etcd.member.store_hasher.hash(0)
            yield etcd.stopService()
            self.assertEqual(["backend", "db", "db-lock"], self.store_files())
            etcd = yield self.started()
            again = yield etcd.member.store_hasher.hash(0)
            self.assertEqual(hashed, again)
        self.assertEqual(3, etcd.member.store.count(b"a", b"z"))

    @extended
    @inlineCallbacks
    def test_defragmentation_waits_for_a_running_compaction(self) -> Any:
        etcd = yield self.started("--compaction-sleep-interval=200ms")
        for _ in range(60):
            yield put(etcd, b"k", b"v" * 50_000)
        yield propose(etcd, "compaction", CompactionRequest(revision=60))
        yield etcd.member.defragmentation.run()
        self.assertLess(etcd.member.write_buffer.size_bytes(), 1_000_000)

    @extended
    @inlineCallbacks
    def test_defragmentation_does_not_copy_records_whose_removal_is_still_buffered(self) -> Any:
        etcd = yield self.started("--backend-batch-interval=1h")
        for _ in range(20):
            yield put(etcd, b"k", b"v" * 50_000)
        yield etcd.member.committer.flush()
        yield propose(etcd, "compaction", CompactionRequest(revision=21))
        yield etcd.member.defragmentation.run()
        self.assertLess(etcd.member.write_buffer.size_bytes(), 500_000)

    @inlineCallbacks
    def test_limited_address_space_lowers_the_quota_and_allows_defragmentation(self) -> Any:
        with mock.patch.multiple(
            "twistedetcd.backends.lmdb_map_size",
            _is_address_space_unlimited=lambda: False,
            _address_space_bytes_per_map=lambda free_bytes: 400 << 20,
        ):
            etcd = yield self.started()
            yield etcd.member.defragmentation.run()
        self.assertEqual(300 << 20, etcd.member.quota.bytes_max)

    @extended
    @inlineCallbacks
    def test_startup_defragments_only_if_it_frees_more_than_the_threshold(self) -> Any:
        etcd = yield self.started()
        for _ in range(60):
            yield put(etcd, b"k", b"v" * 50_000)
        yield etcd.member.wait_for_backend_commit()  # otherwise the compacted revisions never reach the disk
        yield propose(etcd, "compaction", CompactionRequest(revision=60))
        yield etcd.member.compactions.when_idle()
        yield etcd.stopService()
        for threshold, is_small in ((100, False), (1, True)):
            etcd = yield self.started(f"--bootstrap-defrag-threshold-megabytes={threshold}")
            self.assertEqual(1, etcd.member.store.count(b"a", b"z"))
            yield etcd.stopService()
            self.assertEqual(is_small, os.path.getsize(f"{self.directory}/member/snap/db") < 1_000_000)

    @extended
    @inlineCallbacks
    def test_copy_left_by_an_interrupted_defragmentation_is_discarded(self) -> Any:
        etcd = yield self.started()
        yield put(etcd, b"a")
        stopping = etcd.member.defragmentation.run()
        yield etcd.stopService()
        yield self.assertFailure(stopping, StoppedError)
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        left = os.path.join(self.directory, "member", "snap", "store-1")
        os.mkdir(left)
        backend = open_backend("lmdb", left)
        backend.write({b"key": {b"no revision": b""}})
        backend.close()
        etcd = yield self.started()
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        yield etcd.member.defragmentation.run()
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual(1, etcd.member.store.count(b"a", b"z"))

    @inlineCallbacks
    def test_failed_defragmentation_leaves_the_member_serving_from_the_old_store(self) -> Any:
        etcd = yield self.started()
        yield put(etcd, b"a")
        self.patch(
            ReplacementStore, "make_active", mock.Mock(side_effect=OSError(28, "No space left on device"))
        )
        yield self.assertFailure(etcd.member.defragmentation.run(), OSError)
        self.assertEqual(["backend", "db", "db-lock"], self.store_files())
        yield put(etcd, b"b")
        yield etcd.stopService()
        etcd = yield self.started()
        self.assertEqual(2, etcd.member.store.count(b"a", b"z"))

    @inlineCallbacks
    def test_defragmentation_aborts_rather_than_use_disk_space_reserved_for_the_wal(self) -> Any:
        """Defragmentation ends if space is short before or during the copy; the member continues."""
        etcd = yield self.started()
        for free in ([1000], [1 << 40, 1000]):
            with mock.patch.object(LocalFiles, "free_space", side_effect=free):
                error = yield self.assertFailure(etcd.member.defragmentation.run(), MemberError)
            self.assertIn("not enough free space", str(error))
            self.assertEqual(["backend", "db", "db-lock"], self.store_files())
            yield put(etcd, b"a")
        yield etcd.member.defragmentation.run()

    @inlineCallbacks
    def test_a_small_store_is_defragmented_on_a_nearly_full_disk(self) -> Any:
        """That is how an operator regains the space after deleting keys."""
        etcd = yield self.started()
        store = Path(self.directory, "member", "snap", "db")
        inode = store.stat().st_ino
        with mock.patch.object(LocalFiles, "free_space", return_value=1_000_000):
            yield etcd.member.defragmentation.run()
        self.assertNotEqual(inode, store.stat().st_ino)

    @inlineCallbacks
    def test_member_stops_if_defragmentation_cannot_tell_which_store_file_is_active(self) -> Any:
        failures: list[Failure] = []
        etcd = yield self.started(on_fatal=failures.append)
        yield put(etcd, b"a")
        self.patch(ReplacementStore, "make_active", mock.Mock(side_effect=StoreInDoubtError("which one")))
        yield self.assertFailure(etcd.member.defragmentation.run(), StoreInDoubtError)
        self.assertEqual(["which one"], [failure.getErrorMessage() for failure in failures])
        yield etcd.stopService()
