"""WAL frame encoding, and the classification of damaged frames, without I/O."""

from itertools import product

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.errors import DataDamagedError, WALCorruptError
from twistedetcd.pb import record_pb2
from twistedetcd.wal.record import (
    CRC,
    ENTRY,
    METADATA,
    SNAPSHOT,
    STATE,
    encode_records,
    encode_segment_header,
)
from twistedetcd.wal.scanner import RecordScanner, has_zero_sector


def scan(
    data: bytes, crc: int | None = None, last: bool = True
) -> tuple[list[tuple[int, bytes]], RecordScanner]:
    scanner = RecordScanner(
        lambda offset, length: data[offset : offset + length], len(data), crc, "file", last
    )
    return list(scanner), scanner


class FrameTests(SynchronousTestCase):
    """Frames match etcd's byte for byte."""

    def test_frame_matches_the_documented_example(self) -> None:
        frame, crc = encode_records(0, METADATA, [bytes.fromhex("08effd02")])
        self.assertEqual(bytes.fromhex("0e00000000000082 08011099b5e4d0031a0408effd02 0000"), frame)
        self.assertEqual(0x3A191A99, crc)

    @extended
    @given(st.integers(0, 2**32 - 1), st.lists(st.binary(max_size=700), max_size=6))
    @settings(max_examples=60)
    def test_records_are_protobuf_in_frames_aligned_to_eight_bytes(
        self, crc: int, payloads: list[bytes]
    ) -> None:
        frames, end = encode_records(crc, ENTRY, payloads)
        for data in payloads:
            length = int.from_bytes(frames[:7], "little")
            record = frames[8 : 8 + length]
            _, crc = encode_records(crc, ENTRY, [data])
            self.assertEqual(record_pb2.Record(type=ENTRY, crc=crc, data=data).SerializeToString(), record)
            self.assertEqual(0x80 | -length % 8 if length % 8 else 0, frames[7])
            frames = frames[8 + length + -length % 8 :]
        self.assertEqual((b"", end), (frames, crc))

    @extended
    @given(st.integers(0, 2**32 - 1), st.lists(st.binary(max_size=700), max_size=6))
    @settings(max_examples=60)
    def test_scanner_decodes_encoded_records_up_to_zeros_or_end_of_file(
        self, crc: int, payloads: list[bytes]
    ) -> None:
        head, running = encode_segment_header(crc, b"me", [(STATE, b"state")])
        frames, end = encode_records(running, SNAPSHOT, payloads)
        expected = [
            (CRC, b""),
            (METADATA, b"me"),
            (STATE, b"state"),
            *((SNAPSHOT, data) for data in payloads),
        ]
        for tail in (b"", bytes(1000)):
            records, scanner = scan(head + frames + tail, crc or None)
            self.assertEqual(expected, records)
            self.assertEqual(
                (len(head + frames), end, False), (scanner.offset, scanner.crc, scanner.has_torn_tail)
            )

    def test_record_longer_than_the_read_window_is_read_completely(self) -> None:
        head, crc = encode_segment_header(0, b"me", [])
        frames, _ = encode_records(crc, ENTRY, [b"a" * 700_000, b"b" * 3_000_000, b"c"])
        records, _ = scan(head + frames)
        self.assertEqual([700_000, 3_000_000, 1], [len(data) for _, data in records[2:]])

    def test_zero_sector_detection_follows_file_sector_boundaries(self) -> None:
        self.assertFalse(has_zero_sector(b"x" * 2000, 100))
        self.assertTrue(has_zero_sector(b"x" * 412 + bytes(512) + b"x", 100))
        self.assertFalse(has_zero_sector(b"x" * 411 + bytes(512) + b"x", 100))
        self.assertTrue(has_zero_sector(bytes(12) + b"x" * 512, 500))


class DamageTests(SynchronousTestCase):
    """Only damage that a crash can cause is classified as a torn write."""

    payloads = (b"first" * 20, b"second", b"third" * 200)
    damaged_index = 0

    def setUp(self) -> None:
        self.head, crc = encode_segment_header(0, b"me", [])
        frames = []
        for data in self.payloads:
            frame, crc = encode_records(crc, ENTRY, [data])
            frames.append(frame)
        self.frames = frames
        self.data = self.head + b"".join(frames)

    def test_file_ending_inside_a_record_is_reported_as_torn(self) -> None:
        ends = [len(self.head) + sum(map(len, self.frames[:count])) for count in range(4)]
        for end in range(len(self.head), len(self.data)):
            records, scanner = scan(self.data[:end])
            complete_count = sum(1 for at in ends[1:] if at <= end)
            self.assertEqual(2 + complete_count, len(records), end)
            self.assertEqual(
                (ends[complete_count], end not in ends), (scanner.offset, scanner.has_torn_tail), end
            )

    def test_truncated_record_before_the_last_segment_is_corruption(self) -> None:
        """A segment is fully durable before the next one starts."""
        with self.assertRaisesRegex(WALCorruptError, "file is corrupt at offset"):
            scan(self.data[:-9], last=False)

    @extended
    def test_flipped_byte_is_never_mistaken_for_a_torn_write(self) -> None:
        frame = self.frames[self.damaged_index]
        padding = -int.from_bytes(frame[:7], "little") % 8
        start = len(self.head) + sum(map(len, self.frames[: self.damaged_index]))
        # The record's type, at byte 9, has no checksum; replay validates the content instead.
        positions = [at for at in range(len(frame) - padding) if at != 9]
        for zeros, at, bits in product(
            (b"", bytes(5000)), positions, (0xFF, *(1 << bit for bit in range(8)))
        ):
            data = bytearray(self.data + zeros)
            data[start + at] ^= bits
            with self.assertRaisesRegex(WALCorruptError, f"file is corrupt at offset {start}: ") as caught:
                scan(bytes(data))
            self.assertIsInstance(caught.exception, DataDamagedError)

    def test_bad_checksum_of_the_last_record_is_not_provable_damage(self) -> None:
        data = bytearray(self.data + bytes(5000))
        data[len(self.data) - 20] ^= 1
        self.assertNotIsInstance(self.assertRaises(WALCorruptError, scan, bytes(data)), DataDamagedError)
        self.assertRaises(DataDamagedError, scan, bytes(data), last=False)

    def test_oversized_length_field_is_rejected_without_a_large_read(self) -> None:
        at = len(self.head)
        rest = len(self.data) - at - 8
        read_lengths: list[int] = []
        for field in (2**40, rest + 1, 2**64 - 1, 2**56 - 1, 2**63):
            data = self.data[:at] + field.to_bytes(8, "little") + self.data[at + 8 :]

            def read(offset: int, length: int, data: bytes = data) -> bytes:
                read_lengths.append(length)
                return data[offset : offset + length]

            for last in (True, False):
                with self.assertRaises(WALCorruptError, msg=hex(field)):
                    list(RecordScanner(read, len(data), None, "file", last))
        self.assertLessEqual(max(read_lengths), len(self.data))

    def test_segment_must_start_with_the_expected_checksum_record(self) -> None:
        with self.assertRaises(WALCorruptError):
            scan(self.frames[0])
        with self.assertRaises(WALCorruptError):
            scan(self.data, crc=5)


class EqualSizeDamageTests(DamageTests):
    """The same tests on the fast path for entries of equal size."""

    payloads = tuple(bytes((number,)) * 90 for number in range(1, 4))
    damaged_index = 1
