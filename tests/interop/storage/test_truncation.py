"""A real member's WAL is truncated or corrupted: a torn tail is dropped, and corruption is refused."""

import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from signal import SIGKILL
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, execute
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import Server, our_server
from tests.tiers import LONG
from twistedetcd.errors import WALCorruptError
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import Recovered
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedetcd.raft.types import Entry
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
PUTS = 6
SEGMENT = "0000000000000000-0000000000000000.wal"
ENTRY = 2
SMALL_SEGMENT_BYTES = 16 * 1024
END_SECONDS_MAX = 60.0
STRIDE_BYTES = 1 if LONG else 7  # between damaged offsets; odd, to meet every alignment


class Frame(NamedTuple):
    """The offsets of a record, of its padding and of its end, and its type."""

    start: int
    padding: int
    end: int
    kind: int


def frames(data: bytes) -> Iterator[Frame]:
    """Parse a segment independently of the code under test: a length, the record, padding to 8 bytes."""
    start = 0
    while (field := int.from_bytes(data[start : start + 8], "little")) != 0:
        length = field & (1 << 56) - 1
        end = start + 8 + (length + 7 & ~7)
        assert data[start + 8] == 0x08, "a record begins with its type"
        yield Frame(start, start + 8 + length, end, data[start + 9])
        start = end


class DamagedWALTests(SynchronousTestCase):
    def setUp(self) -> None:
        """Have a member write a few keys, and kill it before its backend has any of them."""
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start("--backend-batch-interval=10m")
        for number in range(PUTS):
            value = b"v" * (number * 40)
            self.server.call(PUT, PutRequest(key=b"k%d" % number, value=value))
        self.server.stop(SIGKILL)
        data = (self.server.data / "member" / "wal" / SEGMENT).read_bytes()
        self.frames = list(frames(data))
        self.entries = [frame for frame in self.frames if frame.kind == ENTRY]
        self.data = data[: self.frames[-1].end]

    def recovered(self, data: bytes) -> Recovered:
        """Open a WAL with this segment, and return its contents."""
        directory = Path(self.mktemp()).absolute()
        directory.mkdir(parents=True)
        (directory / SEGMENT).write_bytes(data)
        try:
            options = LogOptions(run_in_worker=run_synchronously, segment_bytes=SMALL_SEGMENT_BYTES)
            wal = SegmentedWAL.open(LocalFiles(), str(directory), options=options)
            try:
                return wal.read_all()
            finally:
                wal.close()
        finally:
            shutil.rmtree(directory)

    def restarted_with(self, data: bytes) -> Server:
        """Return a stopped member with a copy of the data directory and this segment."""
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        shutil.copytree(self.server.data, server.data, ignore=shutil.ignore_patterns("*.wal", "*.tmp"))
        segment = server.data / "member" / "wal" / SEGMENT
        segment.write_bytes(data)
        return server

    def test_wal_truncated_at_any_byte_keeps_every_complete_entry(self) -> None:
        whole: list[Entry] = self.recovered(self.data).entries
        self.assertEqual(len(self.entries), len(whole))
        sizes = range(self.entries[-2].start, len(self.data) + 1, STRIDE_BYTES)
        for size in sorted({*sizes, *(frame.end for frame in self.entries[-2:])}):
            expected = sum(1 for frame in self.entries if frame.end <= size)
            found = self.recovered(self.data[:size])
            self.assertEqual(whole[:expected], found.entries, size)
            torn = size not in {end for frame in self.frames for end in (frame.start, frame.end)}
            self.assertEqual(torn, found.broken_copy is not None, size)

    def test_member_with_a_torn_wal_serves_complete_entries_and_accepts_writes(self) -> None:
        last, before = self.entries[-1], self.entries[-2]
        for size, keys in (
            (len(self.data), PUTS),
            (last.end - 1, PUTS - 1),
            (last.start + 1, PUTS - 1),
            (before.start + 8, PUTS - 2),
        ):
            server = self.restarted_with(self.data[:size])
            server.start()
            response = server.call(RANGE, RangeRequest(key=b"k", range_end=b"l"))
            self.assertEqual(
                [b"k%d" % number for number in range(keys)], [kv.key for kv in response.kvs], size
            )
            self.assertEqual(keys + 1, response.header.revision)
            self.assertEqual(keys + 2, server.call(PUT, PutRequest(key=b"new")).header.revision)
            server.clean_up()

    def test_corrupt_byte_in_an_earlier_record_is_reported_with_file_and_offset(self) -> None:
        # A record's length depends on its checksum, so any one of them may lack padding.
        frame = next(frame for frame in reversed(self.entries[:-2]) if frame.padding < frame.end)
        for at in range(frame.start, frame.padding, STRIDE_BYTES):
            for bits in (0x01, 0x80):
                with self.assertRaises(WALCorruptError) as caught:
                    self.recovered(flipped(self.data, at, bits))
                expected = f"{SEGMENT} is corrupt at offset {frame.start}: "
                self.assertIn(expected, str(caught.exception), (at, bits))
        # Padding is ignored.
        for at in range(frame.padding, frame.end):
            self.assertEqual(self.recovered(self.data), self.recovered(flipped(self.data, at, 0x01)), at)

    def test_member_with_a_corrupt_wal_exits_with_the_offset_and_changes_nothing(self) -> None:
        frame = self.entries[-3]
        for at in (frame.start, frame.start + 9, frame.end - 20):
            data = flipped(self.data, at, 0x01)
            server = self.restarted_with(data)
            self.assertEqual(1, server.run().wait(END_SECONDS_MAX), server.log.read_text())
            server.process = None
            output = server.log.read_text()
            self.assertNotIn("Traceback", output)
            [message] = [
                line["msg"] for line in map(json.loads, output.splitlines()) if line["level"] == "fatal"
            ]
            segment = server.data / "member" / "wal" / SEGMENT
            self.assertIn(f"{segment} is corrupt at offset {frame.start}: ", message)
            self.assertEqual(data, segment.read_bytes())
            self.assertEqual([SEGMENT], os.listdir(segment.parent))


def flipped(data: bytes, at: int, bits: int) -> bytes:
    """Return the data with some bits of one byte inverted."""
    return data[:at] + bytes((data[at] ^ bits,)) + data[at + 1 :]


def run_synchronously(work: Callable[[], Any]) -> Deferred[Any]:
    """Run work synchronously."""
    return execute(work)
