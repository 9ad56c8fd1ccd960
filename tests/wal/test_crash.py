"""WAL recovery after crashes and corruption: torn records, bad lengths, lost renames, mixed segments."""

import contextlib
from itertools import product
from random import Random

from tests.tiers import extended
from tests.wal.test_log import FIRST_SEGMENT, METADATA, OPTIONS, WALTestCase
from twistedetcd.errors import WALCorruptError, WALError
from twistedetcd.raft.types import Entry, HardState
from twistedetcd.testing.simulated_files import SECTOR_BYTES, SimulatedFiles
from twistedetcd.testing.wal import entry
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import exists
from twistedetcd.wal.reading import verify
from twistedetcd.wal.record import ENTRY, encode_records
from twistedetcd.wal.scanner import READ_WINDOW_BYTES


class TornTailTests(WALTestCase):
    """The last write may be only partly on disk."""

    def write(self, *sizes: int) -> list[int]:
        """Save one entry of each size; returns where each record ends."""
        wal = self.create()
        ends = []
        for index, size in enumerate(sizes, 1):
            self.save(wal, entry(index, size))
            ends.append(wal._append_offset)
        wal.close()
        return ends

    @extended
    def test_truncation_at_any_byte_keeps_all_complete_records(self) -> None:
        ends = self.write(100, 60, 700)
        original = self.data(FIRST_SEGMENT)
        for size in range(ends[0], ends[2] + 1):
            self.overwrite(FIRST_SEGMENT, original[:size])
            self.disk.remove(f"{FIRST_SEGMENT}.broken")
            wal, recovered = self.reopen()
            expected = sum(1 for end in ends if end <= size)
            self.assertEqual(expected, len(recovered.entries), size)
            self.assertEqual(size not in ends, recovered.broken_copy is not None, size)
            if recovered.broken_copy:
                self.assertEqual(original[:size], self.data(recovered.broken_copy))
            self.assertEqual(4096, len(self.data(FIRST_SEGMENT)))
            self.save(wal, entry(expected + 1, 30))
            wal.close()
            self.assertEqual(expected + 1, len(self.read().entries), size)

    def test_corrupt_older_record_is_reported_with_file_and_offset(self) -> None:
        ends = self.write(100, 60, 700)
        self.flip_bits(FIRST_SEGMENT, ends[0] + 30, 1)
        with self.assertRaisesRegex(WALCorruptError, f"{FIRST_SEGMENT} is corrupt at offset {ends[0]}: "):
            self.read()
        self.assertFalse(self.disk.exists(f"{FIRST_SEGMENT}.broken"))

    def test_bit_flip_in_record_type_is_detected(self) -> None:
        """The checksum does not cover the type, so the record's content must reveal the change."""
        wal = self.create()
        self.save(wal, entry(1, term=3), state=HardState(3, 7, 0))
        starts = [wal._append_offset]
        for index in (2, 3, 4):
            self.save(wal, entry(index, size=index % 2 * 50, term=3), state=HardState(3, 7, index))
            starts.append(wal._append_offset)
        wal.close()
        data = self.data(FIRST_SEGMENT)
        for start in starts[:-1]:
            entry_bytes = int.from_bytes(data[start : start + 7], "little") + 8 + 7 & ~7
            for at in (start + 9, start + entry_bytes + 9):
                for bits in (1 << bit for bit in range(8)):
                    self.flip_bits(FIRST_SEGMENT, at, bits)
                    with self.assertRaises(WALCorruptError):
                        self.read()
                    self.flip_bits(FIRST_SEGMENT, at, bits)
        self.assertEqual(4, len(self.read().entries))

    def test_bit_flip_in_last_record_is_corruption_and_not_truncated(self) -> None:
        """All its sectors were written, so it cannot be a torn write."""
        ends = self.write(100, 700)
        self.flip_bits(FIRST_SEGMENT, ends[0] + 300, 4)
        before = self.data(FIRST_SEGMENT)
        with self.assertRaises(WALCorruptError):
            self.read()
        self.assertEqual(before, self.data(FIRST_SEGMENT))
        self.assertFalse(self.disk.exists(f"{FIRST_SEGMENT}.broken"))

    def test_truncated_segment_header_is_corruption(self) -> None:
        """A segment is renamed into place only after its header is durable."""
        ends = self.write(0)
        original = self.data(FIRST_SEGMENT)
        header_bytes = ends[0] - 24  # less the only entry's frame
        for size in range(1, header_bytes):
            self.overwrite(FIRST_SEGMENT, original[:size])
            with self.assertRaisesRegex(WALCorruptError, f"^{FIRST_SEGMENT} is corrupt at offset [0-9]+: "):
                self.read()
        self.overwrite(FIRST_SEGMENT, original[:header_bytes])
        self.assertEqual([], self.read().entries)

    def test_replay_makes_unsynced_entries_durable(self) -> None:
        """After a process crash, the tail may exist only in the page cache."""
        wal = self.create()
        self.save(wal, entry(1))
        self.disk.before_operation_hooks.append(refuse_sync)
        self.failureResultOf(wal.save(None, [entry(2)]), OSError)
        self.disk.before_operation_hooks.remove(refuse_sync)
        self.disk.release_all_locks()
        self.assertEqual([entry(1), entry(2)], self.read().entries)
        self.crash()
        self.assertEqual([entry(1), entry(2)], self.read().entries)

    @extended
    def test_entries_replayed_after_failed_fsync_survive_power_loss(self) -> None:
        """Pages from a failed fsync stay readable but later fsyncs skip them, so replay must rewrite them."""
        for seed in range(60):
            random = Random(seed)
            self.use_disk(SimulatedFiles(Random(seed)))
            wal = self.create()
            count = random.randrange(1, 60)
            for index in range(1, count + 1):
                self.save(wal, entry(index, random.choice((0, 90, 700))))
            self.disk.before_operation_hooks.append(refuse_sync)
            lost = [entry(count + n, random.choice((0, 90, 700))) for n in range(1, random.randrange(2, 12))]
            self.failureResultOf(wal.save(None, lost), OSError)
            self.disk.before_operation_hooks.remove(refuse_sync)
            self.disk.release_all_locks()
            if seed % 3 == 0:
                self.disk.evict_page_cache()
            wal, recovered = self.reopen()
            found = recovered.entries
            self.assertGreaterEqual(len(found), count, seed)
            self.save(wal, entry(len(found) + 1))
            self.crash()
            self.assertEqual([*found, entry(len(found) + 1)], self.read().entries, seed)

    def test_zeroed_sectors_are_repaired_only_in_the_last_segment(self) -> None:
        ends = self.write(100, 3000)
        original = self.data(FIRST_SEGMENT)
        first, last = ends[0] // SECTOR_BYTES, (ends[1] - 1) // SECTOR_BYTES
        for lost in product((False, True), repeat=last - first + 1):
            data = bytearray(original)
            for sector, missing in enumerate(lost, first):
                if missing:
                    start = max(sector * SECTOR_BYTES, ends[0])
                    end = min((sector + 1) * SECTOR_BYTES, ends[1])
                    data[start:end] = bytes(end - start)
            self.overwrite(FIRST_SEGMENT, bytes(data))
            self.disk.remove(f"{FIRST_SEGMENT}.broken")
            self.assertEqual(1 if any(lost) else 2, len(self.read().entries), lost)
        self.use_disk(SimulatedFiles(Random(1)))
        self.write_segments()
        self.disk.open(self.segments()[0]).write(1024, bytes(512))
        with self.assertRaises(WALCorruptError):
            self.read()

    def test_record_length_beyond_end_of_file_is_never_repaired(self) -> None:
        self.write_segments()
        for path, length in product(self.segments(), (2**40, 5000, 2**64 - 1)):
            original = self.data(path)
            size = int.from_bytes(original[:7], "little") + 7 & ~7
            self.disk.open(path).write(8 + size, length.to_bytes(8, "little"))
            with self.assertRaises(WALCorruptError):
                self.read()
            self.overwrite(path, original)
        self.assertEqual([], [name for name in self.disk.list("wal") if name.endswith("broken")])

    def test_power_loss_during_save_keeps_acknowledged_entries(self) -> None:
        wal = self.create()
        self.save(wal, *[entry(index, 90) for index in range(1, 6)])
        counts = set()
        for crashed_disk in self.crash_during_save(wal, [entry(index, 90) for index in range(6, 26)], 0.5):
            self.use_disk(crashed_disk)
            wal, recovered = self.reopen()
            count = len(recovered.entries)
            counts.add(count)
            self.assertGreaterEqual(count, 5)
            self.assertEqual([entry(index, 90) for index in range(1, count + 1)], recovered.entries)
            self.assertFalse(any(self.data(FIRST_SEGMENT)[wal._append_offset :]))
        self.assertGreater(len(counts), 3)

    @extended
    def test_second_crash_after_repair_is_not_mistaken_for_corruption(self) -> None:
        wal = self.create()
        self.save(wal, entry(1))
        for crashed_disk in self.crash_during_save(wal, [entry(2, 2000)], 0.7):
            self.use_disk(crashed_disk)
            wal, recovered = self.reopen()
            again = [entry(len(recovered.entries) + 1, 1500, term=2)]
            self.use_disk(self.crash_during_save(wal, again, 0.7)[0])
            self.assertGreaterEqual(len(self.read().entries), len(recovered.entries))

    def crash_during_save(
        self, wal: SegmentedWAL, entries: list[Entry], survival_probability: float
    ) -> list[SimulatedFiles]:
        """Return possible disks after a power failure between a save's write and its fsync."""
        crashed_disks: list[SimulatedFiles] = []

        def crash(operation: str, path: str) -> None:
            if operation == "sync":
                crashed_disks[:] = [self.disk.crashed(survival_probability) for _ in range(100)]

        self.disk.before_operation_hooks.append(crash)
        self.save(wal, *entries)
        return crashed_disks

    def test_interrupted_repair_keeps_torn_tail_in_segment_or_backup(self) -> None:
        self.write(100, 3000)
        self.disk.open(FIRST_SEGMENT).write(1024, bytes(512))
        torn = self.data(FIRST_SEGMENT)
        self.crash(1.0)
        before = self.disk
        for steps in range(12):
            for survival_probability in (0.0, 0.5, 1.0):
                self.use_disk(before.crashed(1.0))
                self.disk.fail_writes_after(steps)
                with contextlib.suppress(OSError):
                    self.read()
                self.crash(survival_probability)
                found = [
                    self.data(f"wal/{name}") for name in self.disk.list("wal") if FIRST_SEGMENT[4:] in name
                ]
                self.assertIn(torn, found, (steps, survival_probability))
                self.assertEqual([entry(1)], self.read().entries)


class StaleTailTests(WALTestCase):
    """Unrecognizable bytes after the last record are a torn tail, unless they hide something."""

    def write(self, commit=2):
        """Save two entries on a new disk and return the offset after them."""
        self.use_disk(SimulatedFiles(Random(1)))
        wal = self.create()
        self.save(wal, entry(1), entry(2), state=HardState(1, 1, commit))
        wal.close()
        return wal._append_offset

    def assert_refused(self, offset, applied=0):
        before = self.data(FIRST_SEGMENT)
        with self.assertRaisesRegex(WALCorruptError, f"corrupt at offset {offset}: "):
            SegmentedWAL.open(self.disk, "wal", 0, 0, options=OPTIONS).read_all(applied)
        self.assertEqual(before, self.data(FIRST_SEGMENT))

    def test_garbage_tail_is_backed_up_and_truncated(self):
        random = Random(1)
        fields = (b"", bytes(8), b"\xff" * 8, b"old text", (1 << 40).to_bytes(8, "little"))
        for field, size in product(fields, (5, 8, 9, 300, 512, 5000)):
            end = self.write()
            self.disk.open(FIRST_SEGMENT).write(end, field + random.randbytes(size))
            before = self.data(FIRST_SEGMENT)
            wal = SegmentedWAL.open(self.disk, "wal", 0, 0, options=OPTIONS)
            self.assertEqual(before, self.data(wal.read_all(2).broken_copy))
            self.save(wal, entry(3))
            self.crash()
            self.assertEqual([entry(1), entry(2), entry(3)], self.read().entries)

    def test_garbage_followed_by_a_record_is_corruption(self):
        """This also holds across the boundary of a read window."""
        frame, _ = encode_records(0, ENTRY, [b"data"])
        for distance in (16, 2000, *range(READ_WINDOW_BYTES - 24, READ_WINDOW_BYTES + 16, 8)):
            end = self.write()
            self.disk.open(FIRST_SEGMENT).write(end, (b"\xff" * 16).ljust(distance, b"\0") + frame)
            self.assert_refused(end)

    def test_garbage_hiding_a_committed_or_applied_entry_is_corruption(self):
        for commit, applied in ((3, 0), (2, 3)):
            end = self.write(commit)
            self.disk.open(FIRST_SEGMENT).write(end, b"\xff" * 300)
            self.assert_refused(end, applied)

    def test_damaged_record_with_intact_length_or_header_is_corruption(self):
        frame, _ = encode_records(0, ENTRY, [b"data" * 20])
        for damaged in (b"\xff" * 8 + frame[8:], bytes(8) + frame[8:], frame[:8] + b"\xff" * 100):
            end = self.write()
            self.disk.open(FIRST_SEGMENT).write(end, damaged)
            self.assert_refused(end)

    def test_garbage_tail_in_an_earlier_segment_is_corruption(self):
        self.write_segments()
        end = len(self.data(FIRST_SEGMENT))
        self.disk.open(FIRST_SEGMENT).write(end, b"\xff" * 300)
        self.assert_refused(end)


def refuse_sync(operation: str, path: str) -> None:
    """A disk hook that fails every fsync."""
    if operation == "sync":
        raise OSError("the disk refuses")


class RenameDurabilityTests(WALTestCase):
    """A file name is durable only after its directory is synced."""

    def test_saved_entries_survive_power_loss_after_segment_rotation(self) -> None:
        for count in range(1, 70, 3):
            self.use_disk(SimulatedFiles(Random(1)))
            wal = self.create()
            for index in range(1, count + 1):
                self.save(wal, entry(index))
            self.crash()
            self.assertEqual(count, len(self.read().entries))

    def test_crash_at_any_step_of_rotation_keeps_acknowledged_entries(self) -> None:
        for steps, survival_probability in product(range(12), (0.0, 0.5, 0.5, 1.0)):
            self.use_disk(SimulatedFiles(Random(steps)))
            wal = self.create()
            self.save(wal, entry(1, 3000))
            self.disk.fail_writes_after(steps)
            done = wal.save(None, [entry(2, 2000)])
            acknowledged = 2 if self.acknowledged(done) else 1
            self.crash(survival_probability)
            wal, recovered = self.reopen()
            self.assertGreaterEqual(len(recovered.entries), acknowledged, steps)
            self.save(wal, entry(len(recovered.entries) + 1, 5000))
            wal.close()
            self.assertEqual(len(recovered.entries) + 1, len(self.read().entries), steps)

    def test_next_segment_is_zero_filled_and_synced_before_use(self) -> None:
        wal = self.create()
        self.steps.clear()
        for index in range(1, 60):
            self.save(wal, entry(index))
        operations_by_path: dict[str, list[str]] = {}
        rotations = 0
        for operation, path in self.steps:
            if path.endswith(".tmp"):
                operations_by_path.setdefault(path, []).append(operation)
            if operation == "rename":
                [temporary] = operations_by_path
                self.assertEqual(
                    ["remove", "create", "write", "sync", "write", "sync"], operations_by_path.pop(temporary)
                )
                rotations += 1
        self.assertGreater(rotations, 0)

    def acknowledged(self, done: object) -> bool:
        results: list[bool] = []
        done.addCallbacks(lambda _: results.append(True), lambda _: results.append(False))  # type: ignore[attr-defined]
        return results[0]

    def test_partially_created_wal_is_ignored_and_can_be_recreated(self) -> None:
        for steps in range(40):
            self.use_disk(SimulatedFiles(Random(steps)))
            self.disk.fail_writes_after(steps)
            try:
                wal = self.create()
            except OSError:
                self.crash()
                self.assertFalse(exists(self.disk, "wal"), steps)
                wal = self.create()
                self.save(wal, entry(1))
                wal.close()
                self.assertEqual([entry(1)], self.read().entries)
                continue
            wal.close()
            self.crash()
            self.assertTrue(exists(self.disk, "wal"))
            return
        self.fail("creation has no end")


class SegmentChainTests(WALTestCase):
    """The running checksum links consecutive segments."""

    def assert_rejected(self) -> None:
        for read in (lambda: verify(self.disk, "wal"), self.read):
            with self.assertRaises(WALError):
                read()

    def test_swapped_segments_are_rejected(self) -> None:
        self.write_segments(90)
        segment, other = self.segments()[1:3]
        first = self.data(segment)
        self.overwrite(segment, self.data(other))
        self.overwrite(other, first)
        self.assert_rejected()

    def test_missing_segment_error_names_its_neighbours(self) -> None:
        self.write_segments(90)
        self.disk.remove(self.segments()[1])
        with self.assertRaisesRegex(WALError, "missing between 0000000000000000-0000000000000000.wal and"):
            self.read()
        self.assert_rejected()

    def test_altered_checksum_record_is_rejected_in_any_segment(self) -> None:
        self.write_segments()
        for path in self.segments():
            self.flip_bits(path, 11, 1)
            self.assert_rejected()
            self.flip_bits(path, 11, 1)
        self.assertEqual(90, len(self.read().entries))

    def test_segment_of_another_member_is_rejected(self) -> None:
        self.write_segments()
        other = SimulatedFiles(Random(1))
        wal = SegmentedWAL.create(other, "wal", METADATA + b"x", options=OPTIONS)
        self.successResultOf(wal.save(HardState(1, 1, 0), [Entry(1, 1, b"x")]))
        self.overwrite(self.segments()[-1], other.open(FIRST_SEGMENT).read(0, 9999))
        self.assert_rejected()
