"""A record stream gives its receiver the sender's store, or an error."""

from contextlib import closing
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import SnapshotImageError, StoreDamagedError
from twistedetcd.record_checksum import verify_store
from twistedetcd.schema import CONSISTENT_INDEX, KEY, META, RECORD_CHECKSUM
from twistedetcd.snap import builder, record_stream
from twistedetcd.snap.builder import StoreBuilder
from twistedetcd.snap.record_stream import OutgoingRecordStream, RecordStreamLoader

INDEX = 9


def content(backend):
    with closing(backend.read()) as view:
        return {bucket: dict(view.range(bucket, b"", None)) for bucket in view.buckets()}


def random_store(random, count):
    backend = ChecksummedBackend(MemoryBackend(), "/snap")
    backend.verify()
    sizes = [random.choice((0, 1, 50, 99, 100, 101, 700)) for _ in range(count)]
    records = {b"%05d" % number: random.randbytes(size) for number, size in enumerate(sizes)}
    meta = {CONSISTENT_INDEX: INDEX.to_bytes(8, "big")}
    backend.write({KEY: records, b"empty": {}, b"lease": {b"1": b"2"}, META: meta})
    return backend


def stream_of(backend):
    with closing(OutgoingRecordStream(backend.read(), 0, "/snap")) as stream:
        return list(stream.chunks())


def load(parts, index=INDEX, backend=None):
    backend = backend or MemoryBackend()
    loader = RecordStreamLoader(StoreBuilder(backend, lambda size: None), index)
    for part in parts:
        loader.feed([part])
    return backend, loader.finish()


class RecordStreamTests(SynchronousTestCase):
    def setUp(self):
        self.patch(record_stream, "CHUNK_BYTES", 100)
        self.patch(builder, "BATCH_BYTES_MAX", 1000)

    def test_receiver_gets_the_same_records_and_checksum_however_the_stream_is_cut(self):
        for seed in range(30):
            random = Random(seed)
            source = random_store(random, random.choice((0, 1, 7, 200)))
            chunks = stream_of(source)
            self.assertLessEqual(max(map(len, chunks)), 200)
            data = b"".join(chunks)
            cuts = sorted(random.choices(range(len(data)), k=random.choice((0, 3, 300))))
            copy, checksum = load(
                data[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)
            )
            self.assertEqual(content(source), content(copy))
            self.assertEqual(verify_store(copy.read(), ""), checksum)

    def test_truncated_or_extended_stream_never_gives_a_store_with_an_index(self):
        data = b"".join(stream_of(random_store(Random(1), 3)))
        for damaged in (*(data[:end] for end in range(len(data))), data + b"x", data + data):
            backend = MemoryBackend()
            self.assertRaises(SnapshotImageError, load, [damaged], backend=backend)
            self.assertNotIn(META, content(backend))

    @extended
    def test_any_changed_byte_is_rejected(self):
        data = b"".join(stream_of(random_store(Random(1), 3)))
        for offset in range(len(data)):
            damaged = data[:offset] + bytes([data[offset] ^ 2]) + data[offset + 1 :]
            self.assertRaises(SnapshotImageError, load, [damaged])

    def test_stream_of_another_index_is_rejected(self):
        self.assertRaises(SnapshotImageError, load, stream_of(random_store(Random(1), 3)), INDEX + 1)

    def test_stream_of_a_damaged_store_has_no_end(self):
        source = random_store(Random(1), 3)
        self.assertIn(RECORD_CHECKSUM, content(source)[META])
        source.target.write({KEY: {b"00001": b"flipped"}})
        self.assertRaises(StoreDamagedError, stream_of, source)
