"""Writes the files of a timeline one by one, for shapes that a running member would take long to produce."""

from collections.abc import Callable
from hashlib import sha256

from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import CONFIG
from twistedetcd.backup.catalog import find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import BackupHistory, group_by_history
from twistedetcd.backup.names import (
    CHECKSUM_SUFFIX,
    NO_PREDECESSOR,
    SegmentFile,
    SnapshotFile,
    next_record_name_prefix,
)
from twistedetcd.backup.records import HistoryRecord, write_record
from twistedetcd.backup.segments import Segment, encode_segment
from twistedetcd.backup.targets import Target
from twistedetcd.backup.time_spans import TimeSpan
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.raft.types import Entry
from twistedetcd.testing.simulation.backups.target import MemoryTarget

_REQUESTS = {"p": {"put": {"key": b"p"}}, "q": {"put": {"key": b"q"}}, "l": {"lease_grant": {"ID": 1}}}


def entry(index, letter):
    """Return a put (p or q), a lease grant (l), a membership change (m), or an empty entry (-)."""
    if letter not in _REQUESTS:
        return Entry(1, index, type=int(letter == "m"))
    return Entry(1, index, InternalRaftRequest(header={"ID": index}, **_REQUESTS[letter]).SerializeToString())


def our_record(history_id, **fields):
    return HistoryRecord(history_id, CONFIG.initial_cluster_token, CONFIG.configured_seed_urls)._replace(
        **fields
    )


class TimelineFiles:
    """A timeline whose log is at index 1000 and revision 500.  Methods that write return the object."""

    def __init__(self, target, directory):
        self.target, self.directory = target, directory
        self.index, self.revision = 1000, 500
        self.segments, self.snapshots, self.warnings = [], [], []

    def record(self, history_id="h", **fields):
        prefix = next_record_name_prefix(self.target.names(self.directory))
        write_record(self.target, self.directory + prefix, our_record(history_id, **fields))
        return self

    def snapshot(self, time_ms=1000, is_linked=True):
        digest = sha256(b"database").hexdigest()
        file = SnapshotFile(self.index, self.revision, time_ms, digest[:16])
        self.snapshots.append(file)
        self.write(file.name, b"database").write(file.name + CHECKSUM_SUFFIX, digest.encode())
        return self._append(Segment(self.index + 1), None, file.name_digest) if is_linked else self

    def log(self, letters, start_ms=1000, end_ms=None, **span_fields):
        """
        Write a segment that continues the log after ``self.index``.

        Args:
            letters: One `entry` for each letter.
            start_ms: The entries were learned 10 ms apart, the first one 10 ms after this time.
            end_ms: Until when a quorum has confirmed that the log had no further entry, if it has.
            span_fields: Override those of the segment's `TimeSpan`.
        """
        before = self.index
        entries = [entry(before + at, letter) for at, letter in enumerate(letters, 1)]
        times = [start_ms + 10 * (one.index - before) for one in entries]
        self.skip(letters)
        span = TimeSpan.continuation(start_ms, end_ms, before, self.index)._replace(**span_fields)
        segment = Segment(before + 1, entries, times, self.revision, time_spans=[span] if end_ms else [])
        return self._append(segment, (start_ms, end_ms) if end_ms and not span_fields else None, "")

    def skip(self, letters):
        """Apply entries without archiving them."""
        self.index += len(letters)
        self.revision += sum(letter in "pq" for letter in letters)
        return self

    def _append(self, segment, times, snapshot_digest):
        content, previous = (
            encode_segment(segment),
            self.segments[-1].digest if self.segments else NO_PREDECESSOR,
        )
        indexes = segment.first_index, segment.last_index
        file = SegmentFile(
            len(self.segments) + 1, *indexes, segment.revision, times, snapshot_digest, previous
        )
        self.segments = [*self.segments, file._replace(digest=file.compute_digest(content))]
        return self.write(self.segments[-1].name, content)

    def write(self, name, content=b"damaged"):
        self.target.content_by_name[self.directory + name] = content
        return self

    def damage(self, position=-1):
        return self.write(self.segments[position].name)

    def delete(self, name):
        del self.target.content_by_name[self.directory + name]
        return self

    @property
    def timeline(self):
        return find_timelines(self.target, self.directory, is_unlinked_kept=True)[0]

    @property
    def coverage(self):
        return Coverage(self.timeline, self.warnings.append)


def history_of(*timelines):
    return BackupHistory([one.coverage for one in timelines], [])


class FilesCase(SynchronousTestCase):
    def setUp(self):
        self.target = MemoryTarget()

    def new(self, timeline_id="a", member_id="m1", cluster_id="c1"):
        """Begin a timeline, in place of any earlier one with these IDs."""
        directory = f"{cluster_id}/{member_id}/{timeline_id}/"
        for name in list(self.target.names(directory)):
            self.target.delete(directory + name)
        return TimelineFiles(self.target, directory)


def find_histories(target: Target, warn: Callable[[str], None]) -> list[BackupHistory]:
    """Return the histories of all timelines in a target.  ``warn`` receives each unusable file."""
    return group_by_history([Coverage(timeline, warn) for timeline in find_timelines(target)])
