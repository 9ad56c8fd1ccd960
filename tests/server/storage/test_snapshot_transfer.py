"""Creation and reception of database snapshots, also during an installation."""

from contextlib import closing
from itertools import groupby
from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Writer
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import MemberError, StoppedError, StoreDamagedError
from twistedetcd.files.space import WAL_RESERVE_BYTES, free_space_reserve_bytes, require_free_space
from twistedetcd.interfaces import IBackend, IReadTransaction, Work
from twistedetcd.raft.types import ConfState, Message, MessageType, Snapshot
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.server.storage.committer import BackendWriters
from twistedetcd.server.storage.snapshot_transfer import (
    INCOMING_SNAPSHOTS_MAX,
    LoadedState,
    ReplicatedStateHooks,
    SnapshotTransfer,
)
from twistedetcd.snap.bbolt.pages import MetaPage, encode_meta
from twistedetcd.snap.stores import DBSnapshotStore
from twistedetcd.testing.memory_snapshots import MemorySnapshotter
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.replacement import JournalReplacementStore


class FakeCommitter:
    """Nothing is ever pending."""

    def flush(self, stamp_index: bool = False) -> Deferred[None]:
        return succeed(None)

    def flush_and_pause(self) -> Deferred[None]:
        return succeed(None)

    def require_paused(self) -> None:
        """No commit is ever in flight."""

    def resume(self) -> None:
        """There is nothing to do."""


class FakeImages:
    """A snapshot is the content of one bucket; an installation writes two batches."""

    def prepare_snapshot(self, view: IReadTransaction) -> Work[Any]:
        yield
        content = dict(view.range(b"b", b"", None))
        return SimpleNamespace(size_bytes=0, chunks=content.items)

    def receive(self, index: int, bytes_max: int) -> Any:
        return Mock(size_bytes=0)

    def copy_into(
        self, backend: IBackend, file: Any, snapshot: Snapshot, require_space: Any
    ) -> Work[RecordChecksum]:
        for key in (b"k1", b"k2"):
            backend.write({b"b": {key: b"new"}})
            yield
        return RecordChecksum()

    def remove_obsolete_snapshots(self, index: int) -> None:
        """There is nothing to remove."""


class FakeReplica:
    """Nothing needs to be read."""

    def reload(self, backend: IBackend) -> Work[Any]:
        yield
        return LoadedState(tuple, tuple)


class SnapshotCreationTests(SynchronousTestCase):
    """Creating a database snapshot of the store."""

    def setUp(self) -> None:
        self.clock, self.writer = Clock(), Writer()
        self.backend = MemoryBackend()
        self.backend.write({b"b": {b"k1": b"old", b"k2": b"old"}})
        self.active = ChecksummedBackend(self.backend, "")
        self.snapshot_transfer = SnapshotTransfer(
            clock=self.clock,
            backend=self.active,
            create_replacement_store=lambda: JournalReplacementStore(None, "", is_volatile=True),
            require_disk_space=self.fail,
            writers=BackendWriters(cast(Any, FakeCommitter()), self.writer, self.writer),
            db_snapshot_store=cast(Any, FakeImages()),
            snapshotter=MemorySnapshotter(),
            run_snapshotter=self.writer,
            replicated_state_hooks=ReplicatedStateHooks(
                lambda view: Snapshot(5, 1, ConfState((1,))), FakeReplica().reload, lambda: 5
            ),
        )

    def receive_and_install(self) -> Deferred[None]:
        snapshot, installed = Snapshot(9, 1), Deferred()

        def arrived(message: Message) -> None:
            saved = self.snapshot_transfer.save_raft_snapshot(snapshot)
            saved.addCallback(lambda _: self.snapshot_transfer.install(snapshot)).chainDeferred(installed)

        self.snapshot_transfer.sink(Message(MessageType.SNAP, snapshot=snapshot), arrived).finish()
        return installed

    def begin_installation(self) -> Deferred[None]:
        installed = self.receive_and_install()
        while not self.snapshot_transfer.is_installing_snapshot:
            self.writer.release()
        return installed

    def test_snapshot_creation_waits_for_an_installation_in_progress(self) -> None:
        self.writer.holding = True
        installed = self.begin_installation()
        image = self.snapshot_transfer.create_db_snapshot()
        self.clock.advance(0)
        self.assertNoResult(image)
        while self.writer.held:
            self.writer.release()
            self.clock.advance(0)
        self.successResultOf(installed)
        self.clock.advance(0)
        self.assertEqual({b"k1": b"new", b"k2": b"new"}, dict(self.successResultOf(image)[1].chunks()))

    def test_readers_see_the_whole_old_store_until_an_installation_switches_to_the_new_one(self) -> None:
        self.writer.holding = True
        installed, seen = self.receive_and_install(), []
        while self.writer.held:
            with closing(self.active.read()) as view:
                seen.append([value for _, value in view.range(b"b", b"", None)])
            self.writer.release()
            self.clock.advance(0)
        self.successResultOf(installed)
        self.assertEqual([[b"old", b"old"], [b"new", b"new"]], [values for values, _ in groupby(seen)])

    def begin_damaged_download(self) -> tuple[Any, list[Failure]]:
        """Return a snapshot whose chunks are damaged, and the list of the damage that is reported."""

        def chunks() -> None:
            raise StoreDamagedError("a record is damaged")

        def prepare_snapshot(images: FakeImages, view: IReadTransaction) -> Work[Any]:
            yield
            return SimpleNamespace(size_bytes=0, chunks=chunks)

        self.patch(FakeImages, "prepare_snapshot", prepare_snapshot)
        reported: list[Failure] = []
        self.snapshot_transfer.on_damage_found.append(reported.append)
        created = self.snapshot_transfer.create_db_snapshot()
        self.clock.advance(0)
        return self.successResultOf(created)[1], reported

    def test_damage_is_reported_only_if_no_installation_has_replaced_the_store_since(self) -> None:
        old_image, reported = self.begin_damaged_download()
        installed = self.receive_and_install()
        self.clock.advance(0)
        self.successResultOf(installed)
        self.assertRaises(StoreDamagedError, list, old_image.chunks())
        self.clock.advance(0)
        self.assertEqual([], reported)
        new_image, reported = self.begin_damaged_download()
        self.assertRaises(StoreDamagedError, list, new_image.chunks())
        self.clock.advance(0)
        self.assertEqual(1, len(reported))

    def test_cancelled_snapshot_leaves_no_open_read_transaction(self) -> None:
        self.writer.holding = True
        self.begin_installation()
        self.clock.advance(0)
        queued = self.snapshot_transfer.create_db_snapshot()
        queued.cancel()
        self.failureResultOf(queued, CancelledError)
        while self.writer.held:
            self.writer.release()
            self.clock.advance(0)
        self.backend = self.active.target
        measured = self.snapshot_transfer.create_db_snapshot()
        self.assertEqual(1, len(self.backend.open_views))
        measured.cancel()
        self.failureResultOf(measured, CancelledError)
        self.assertEqual(0, len(self.backend.open_views))

    def test_stop_fails_snapshot_creation_and_closes_its_read_transaction(self) -> None:
        image = self.snapshot_transfer.create_db_snapshot()
        self.successResultOf(self.snapshot_transfer.stop())
        self.failureResultOf(image, StoppedError)
        self.failureResultOf(self.snapshot_transfer.create_db_snapshot(), StoppedError)
        self.assertEqual(0, len(self.backend.open_views))


class FreeSpaceTests(SynchronousTestCase):
    """Receiving a snapshot on a disk of 1,400 bytes, which is far less than the reserve of a large one."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1), 1400)
        self.files.make_directory("/snap")
        self.backend = MemoryBackend()
        self.backend.durable = True
        clock, unused = Clock(), cast(Any, None)
        self.snapshot_transfer = SnapshotTransfer(
            backend=self.backend,
            clock=clock,
            writers=BackendWriters(unused, unused, unused),
            db_snapshot_store=DBSnapshotStore(self.files, "/snap", True, lambda image, snapshot: {}),
            snapshotter=MemorySnapshotter(),
            run_snapshotter=unused,
            replicated_state_hooks=unused,
            create_replacement_store=self.fail,
            require_disk_space=lambda size, total: require_free_space(
                self.files, "/snap", size, "receive", free_space_reserve_bytes(total)
            ),
        )

    def receive(self, size: int) -> None:
        message = Message(type=MessageType.SNAP, to=1, sender=2, snapshot=Snapshot(9, 1))
        sink = self.snapshot_transfer.sink(message, self.fail)
        for _ in range(size // 100):
            sink.write(bytes(100))

    def test_a_snapshot_that_could_not_be_installed_is_rejected(self) -> None:
        """Its file alone would fit.  Rejections leave no file, and do not count against later transfers."""
        for _ in range(INCOMING_SNAPSHOTS_MAX + 1):
            error = self.assertRaises(MemberError, self.receive, 500)
            self.assertIn("not enough free space", str(error))
            self.assertEqual([], self.files.list("/snap"))
        self.receive(400)
        self.assertEqual(400, self.files.used_bytes)

    def test_error_names_the_space_for_the_whole_file_and_its_store_at_the_first_chunk(self) -> None:
        message = Message(type=MessageType.SNAP, to=1, sender=2, snapshot=Snapshot(9, 1))
        sink, size = self.snapshot_transfer.sink(message, self.fail), 4096 * 100
        error = self.assertRaises(MemberError, sink.write, encode_meta(0, MetaPage(4096, 2, 100, 1))[:100])
        self.assertIn(f"{size - 100 + size * 5 // 4 + size} bytes are needed", str(error))

    def test_record_stream_that_does_not_fit_is_rejected_before_it_begins(self) -> None:
        message = Message(type=MessageType.SNAP, to=1, sender=2, snapshot=Snapshot(9, 1))
        error = self.assertRaises(MemberError, self.snapshot_transfer.sink, message, self.fail, 10**9)
        self.assertIn(f"{10**9 + WAL_RESERVE_BYTES} bytes are needed", str(error))
