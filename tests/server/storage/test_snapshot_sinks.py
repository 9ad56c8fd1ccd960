"""A record stream is stored in bounded memory, and a transfer that fails leaves nothing behind."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Writer
from tests.snap.test_record_stream import INDEX, content, random_store, stream_of
from twistedetcd.errors import MemberError, SnapshotImageError, StoppedError
from twistedetcd.server.storage import snapshot_sinks
from twistedetcd.server.storage.snapshot_sinks import RecordStreamSink
from twistedetcd.server.storage.staged_store import StagedStore
from twistedetcd.snap import builder, record_stream
from twistedetcd.snap.builder import StoreBuilder
from twistedetcd.snap.record_stream import RecordStreamLoader
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.replacement import JournalReplacementStore

PART_BYTES = 1000


class RecordStreamSinkTests(SynchronousTestCase):
    def setUp(self):
        self.patch(record_stream, "CHUNK_BYTES", 100)
        self.patch(builder, "BATCH_BYTES_MAX", 100)
        self.patch(snapshot_sinks, "STREAM_PART_BYTES", PART_BYTES)
        self.files, self.worker, self.outcomes = SimulatedFiles(Random(0), 1_000_000), Writer(), []
        self.files.make_directory("/snap")
        self.source = random_store(Random(1), 100)
        self.chunks = stream_of(self.source)
        self.store = store = StagedStore(JournalReplacementStore(self.files, "/snap"))
        self.sink = RecordStreamSink(
            store,
            INDEX,
            lambda backend: RecordStreamLoader(StoreBuilder(backend, store.files.require_space), INDEX),
            self.worker,
            self.outcomes.append,
        )
        self.ended = self.sink.start()

    def assert_nothing_left(self):
        self.successResultOf(self.ended)
        self.assertEqual([False], self.outcomes)
        self.assertEqual([], self.files.list("/snap"))

    def test_sender_waits_while_the_disk_is_behind(self):
        self.worker.holding, waits, unstored_bytes = True, 0, 0
        for chunk in self.chunks:
            has_capacity = self.sink.write(chunk)
            unstored_bytes += len(chunk)
            self.assertLess(unstored_bytes, 4 * PART_BYTES)
            if has_capacity is not None:
                self.assertNoResult(has_capacity)
                self.worker.release()
                self.successResultOf(has_capacity)
                waits, unstored_bytes = waits + 1, 0
        finished = self.sink.finish()
        self.assertEqual([], self.outcomes)
        while self.worker.held:
            self.worker.release()
        self.successResultOf(finished)
        self.assertGreater(waits, 3)
        self.assertEqual([True], self.outcomes)
        self.assertEqual(content(self.source), content(self.store.backend))

    def test_abort_discards_the_store_once_the_worker_has_left_it(self):
        self.worker.holding = True
        for chunk in self.chunks[:30]:
            self.sink.write(chunk)
        self.sink.abort()
        self.assertNoResult(self.ended)
        while self.worker.held:
            self.worker.release()
        self.assert_nothing_left()
        self.failureResultOf(self.sink.finish(), StoppedError)

    def test_truncated_stream_is_discarded(self):
        for chunk in self.chunks[:-1]:
            self.sink.write(chunk)
        self.failureResultOf(self.sink.finish(), SnapshotImageError)
        self.assert_nothing_left()

    def test_disk_that_fills_up_fails_the_next_write_with_the_cause(self):
        self.files.capacity_bytes = 5000
        with self.assertRaisesRegex(MemberError, "not enough free space"):
            for chunk in self.chunks:
                self.sink.write(chunk)
        self.assert_nothing_left()
