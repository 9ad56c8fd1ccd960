"""The hand-written WAL record decoder, compared with the protobuf library."""

from itertools import product
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from tests.wal.test_record import scan
from twistedetcd.errors import WALCorruptError
from twistedetcd.pb.record_pb2 import Record
from twistedetcd.testing.encodings import VARINT_BOUNDARY_LENGTHS, VARINT_BOUNDARY_NUMBERS, encoding_variants
from twistedetcd.util.checksum import crc32c
from twistedetcd.wal.record import (
    CRC,
    ENTRY,
    METADATA,
    SNAPSHOT,
    STATE,
    encode_records,
    encode_segment_header,
)


def frame(record):
    padding = -len(record) % 8
    return len(record).to_bytes(7, "little") + bytes([padding and 0x80 | padding]) + record + bytes(padding)


@extended
class RecordPropertyTests(SynchronousTestCase):
    """
    Canonical records always decode.  Any other encoding is refused, or read as protobuf reads it.

    Refusing is correct because neither etcd nor this project writes such records.
    """

    def compare(self, random, before, record, count):
        """Scan encodings of ``record`` that follow the frames ``before``."""
        preceding, _ = scan(before)
        canonical = record.SerializeToString()
        for number, encoded in enumerate(filter(None, encoding_variants(random, record, count))):
            label = f"variant {number} of {len(record.data)} bytes: {encoded[:40].hex()}"
            try:
                found, scanner = scan(before + frame(encoded), last=False)
            except WALCorruptError:
                self.assertFalse(encoded == canonical, label)
                continue
            expected = Record.FromString(encoded)
            self.assertTrue(found == [*preceding, (expected.type, expected.data)], label)
            self.assertEqual(expected.crc, scanner.crc, label)

    def test_decoder_agrees_with_protobuf_at_each_length_boundary(self):
        """This covers the general path and the fast path for entries of equal size."""
        random = Random(1)
        for size, kind in product(VARINT_BOUNDARY_LENGTHS, (ENTRY, METADATA, STATE, SNAPSHOT)):
            data = random.randbytes(size)
            before, crc = encode_segment_header(random.getrandbits(32), b"", [(kind, data)])
            record = Record(type=kind, crc=crc32c(data, crc), data=data)
            self.assertTrue(frame(record.SerializeToString()) == encode_records(crc, kind, [data])[0], size)
            self.compare(random, before, record, 40 if size < 1 << 16 else 4 * (kind == ENTRY))

    def test_decoder_agrees_with_protobuf_at_each_checksum_boundary(self):
        random = Random(2)
        checksums = [2**32 - 1, *(number for number in VARINT_BOUNDARY_NUMBERS if number < 2**32)]
        for crc, kind, data in product(checksums, (CRC, ENTRY), (None, b"")):
            before, _ = encode_segment_header(crc, b"", [(ENTRY, b"")])
            self.compare(random, before, Record(type=kind, crc=crc, data=data), 40)
