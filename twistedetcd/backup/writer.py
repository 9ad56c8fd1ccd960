"""
Writes a member's backups to its timeline, and applies retention.

Ids, terms and indexes all repeat after a restore or a rollback of the data directory, so they cannot show
that the log continues the archive.  A state file in the data directory does:

1. Before a file is uploaded, the state file durably records its last index as ``reserved``.
2. An archive that goes beyond ``reserved`` was therefore written from another copy of the data directory.
3. A log that ends before ``reserved`` has lost entries that may be in the archive.

In both cases, and without a state file, the member starts a new timeline.
"""

from __future__ import annotations

import re
import secrets
from collections import deque
from hashlib import file_digest, sha256
from io import BufferedRandom, BytesIO
from threading import Lock

from twistedetcd.backup.catalog import (
    CHECKSUM_SUFFIX,
    LATEST_POINTER_FILE,
    SegmentFile,
    SnapshotFile,
    Timeline,
)
from twistedetcd.backup.segments import Segment, encode_segment
from twistedetcd.backup.targets import PARTIAL_SUFFIX, Target
from twistedetcd.errors import BackupError
from twistedetcd.files.local import LocalFile, LocalFiles
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.mvcc.revision import main_revision_of
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.snap.bbolt.reading import DBSnapshotReader

_match_state_file = re.compile(rb"([0-9a-f]{16}) ([0-9]+) ([0-9]+)\n").fullmatch


class TimelineWriter:
    """
    Uploads files.  All methods block; after `open`, one thread may add segments and another snapshots.

    Args:
        target: The backup storage.
        member_directory: The member's directory in the target.
        state_path: The state file.
        log_end: The last index in the member's log at startup.

    Attributes:
        archived_index: The last index in a segment; a lower bound until `open` has returned.
        snapshot: The newest snapshot, unless it is known to be lost or cut off from later segments.
    """

    def __init__(self, target: Target, member_directory: str, state_path: str, log_end: int) -> None:
        self._backup_target = target
        self._member_directory = member_directory
        self._state_path = state_path
        self._state_lock = Lock()
        self._previous_segment_name = ""
        self.snapshot: SnapshotFile | None = None
        self._start_new_timeline()
        state = _match_state_file(read_file(LocalFiles(), state_path))
        if state and int(state[3]) <= log_end:
            self._timeline_id, self.archived_index, self._reserved_index = (
                state[1].decode(),
                int(state[2]),
                int(state[3]),
            )
        else:
            self._reserve_index(0)  # before the log grows past the old reservation

    def _start_new_timeline(self) -> None:
        self._timeline_id, self.archived_index, self._reserved_index = secrets.token_hex(8), 0, 0

    def _reserve_index(self, index: int) -> None:
        with self._state_lock:
            self._reserved_index = max(self._reserved_index, index)
            state = f"{self._timeline_id} {self.archived_index} {self._reserved_index}\n"
            replace_file(LocalFiles(), self._state_path, state.encode())

    @property
    def directory(self) -> str:
        """The timeline's directory in the target."""
        return f"{self._member_directory}/{self._timeline_id}/"

    def _list_timeline(self) -> Timeline:
        return Timeline(self._backup_target, self.directory, self._backup_target.names(self.directory))

    def open(self) -> None:
        """Find the end of the archive, or start a new timeline if this member's log does not continue it."""
        timeline = self._list_timeline()
        if timeline.last > self._reserved_index:
            self._start_new_timeline()
            return
        self.archived_index = 0
        if timeline.segments:
            self.archived_index, self._previous_segment_name = (
                timeline.segments[-1].last,
                timeline.segments[-1].name,
            )
        for newest in timeline.snapshots[-1:]:
            if (
                newest.name in timeline.file_names
                and timeline.last_reachable_index(newest.last) == timeline.last
            ):
                self.snapshot = newest
        for name in timeline.file_names:
            if name.endswith(PARTIAL_SUFFIX):
                self._backup_target.delete(self.directory + name)

    def add_segment(self, segment: Segment) -> None:
        """Upload the entries that are not archived yet.  After a failure, repeat with the same segment."""
        skip = max(0, self.archived_index + 1 - segment.entries[0].index)
        if not (entries := segment.entries[skip:]):
            return
        file = SegmentFile(entries[0].index, entries[-1].index)
        self._reserve_index(file.last)
        segment = segment._replace(
            entries=entries, times_ms=segment.times_ms[skip:], previous=self._previous_segment_name
        )
        self._upload_file(file.name, encode_segment(segment))
        self._upload_file(LATEST_POINTER_FILE, f"{file.name}\n".encode())
        self._check_snapshot_exists()
        self.archived_index, self._previous_segment_name = file.last, file.name

    def _check_snapshot_exists(self) -> None:
        """Detect a target that was emptied or replaced, where segments alone would be useless."""
        if (snapshot := self.snapshot) is not None:
            try:
                list(self._backup_target.read(self.directory + snapshot.name + CHECKSUM_SUFFIX))
            except FileNotFoundError:
                if self.snapshot is snapshot:  # otherwise retention has just deleted it
                    self.snapshot = None

    def add_snapshot(self, database: BufferedRandom, index: int, time_ms: int) -> SnapshotFile:
        """Append its digest to a bbolt file, upload it and read it back.  Closes ``database``."""
        with database:
            self._reserve_index(index)
            self._delete_unverified_files()
            database.seek(0)
            digest = file_digest(database, sha256)
            database.write(digest.digest())
            digest.update(digest.digest())
            database.flush()
            image = DBSnapshotReader(LocalFile("for the backup", database.fileno()))
            file = SnapshotFile(index, _snapshot_revision(image), time_ms)
            database.seek(0)
            self._backup_target.write(self.directory + file.name, database)
        stored = sha256()
        for chunk in self._backup_target.read(self.directory + file.name):
            stored.update(chunk)
        if stored.digest() != digest.digest():
            self._backup_target.delete(self.directory + file.name)
            raise BackupError(
                f"{self.directory}{file.name} was damaged when it was read back; check the backup storage"
            )
        self._upload_file(file.name + CHECKSUM_SUFFIX, f"{digest.hexdigest()}  {file.name}\n".encode())
        self.snapshot = file
        return file

    def prune(self, verified: SnapshotFile, keep: int) -> None:
        """Keep ``keep`` snapshots, including the one just ``verified``, and the segments that follow them."""
        timeline = self._list_timeline()
        others = [one for one in timeline.snapshots if one != verified and one.name in timeline.file_names]
        kept = [*others, verified][-keep:]
        for snapshot in sorted(set(timeline.snapshots) - set(kept)):
            self._backup_target.delete(self.directory + snapshot.name + CHECKSUM_SUFFIX)
            self._backup_target.delete(self.directory + snapshot.name)
        oldest = min(kept)
        for segment in timeline.segments[:-1]:  # the newest one marks the end of the archive
            if segment.last <= oldest.last:
                self._backup_target.delete(self.directory + segment.name)

    def _delete_unverified_files(self) -> None:
        """Delete what interrupted attempts left, so that retries cannot fill the target."""
        for snapshot in self._list_timeline().unverified_snapshots:
            self._backup_target.delete(self.directory + snapshot.name)

    def _upload_file(self, name: str, content: bytes) -> None:
        self._backup_target.write(self.directory + name, BytesIO(content))


def _snapshot_revision(image: DBSnapshotReader) -> int:
    """Return a snapshot's revision.  Reads every record, and so checks the file's structure."""
    last = {bucket: deque(image.pairs(bucket), maxlen=1) for bucket in image.buckets}
    compactions = [
        value
        for key, value in image.pairs(META)
        if key in (SCHEDULED_COMPACTION_KEY, FINISHED_COMPACTION_KEY)
    ]
    return max([1, *map(main_revision_of, compactions), *(main_revision_of(key) for key, _ in last[KEY])])
