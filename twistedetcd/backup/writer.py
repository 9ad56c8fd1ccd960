"""
Appends a member's backups to its timeline, and applies retention.

IDs, terms and indexes all repeat after a restore, a rollback or a copy of the data directory, so they cannot
show that the log continues the archive.  The `TimelineState` in the data directory does:

1. Before a segment is uploaded, the state durably records its name and reserves its indexes.
2. A successor of the last segment that the state does not name is therefore another copy's.
3. A log that ends before the reserved index has lost entries that may be in the archive.

In both cases, and without a state, the member starts a new timeline.  A state that could not be saved is
safe for the same reason: the next start takes the segments that it does not name for another copy's.

A timeline belongs to one history, so a member also starts a new one when its history is replaced.
It also has one key or none, so the same happens when that changes.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import file_digest, sha256
from io import BufferedRandom, BytesIO
from threading import Lock
from typing import NamedTuple

from twistedetcd.backup.catalog import Timeline, find_timelines
from twistedetcd.backup.coverage import Coverage
from twistedetcd.backup.histories import group_by_history
from twistedetcd.backup.listings import ChainEnd, ChainStatus, list_chain
from twistedetcd.backup.names import (
    CHECKSUM_SUFFIX,
    DIGEST_LENGTH,
    FORMAT_MARKER_FILE,
    NO_PREDECESSOR,
    RECORD_PREFIX,
    SegmentFile,
    SnapshotFile,
    next_record_name_prefix,
    parse_key_id,
    parse_segment_names,
    segment_name_prefix,
)
from twistedetcd.backup.records import HistoryRecord, write_record
from twistedetcd.backup.retention import (
    RetentionPolicy,
    abandoned_snapshots,
    expired_file_names,
    expired_timelines,
    snapshot_file_names,
    timeline_file_names,
    upload_check_names,
)
from twistedetcd.backup.segments import Segment, encode_segment
from twistedetcd.backup.state import TimelineState
from twistedetcd.backup.targets import PARTIAL_SUFFIX, Target, key_ids_of, write_verified
from twistedetcd.backup.time_spans import TimeSpan
from twistedetcd.conventions.history import History
from twistedetcd.errors import BackupError, StoppedError
from twistedetcd.files.local import LocalFile
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.interfaces import IFiles
from twistedetcd.mvcc.revision import main_revision_of
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.snap.bbolt.reading import DBSnapshotReader

UNCONFIRMED_SEGMENTS_MAX = 64


class LogPosition(NamedTuple):
    """A member's history, and the last index in its log."""

    history: History
    last_index: int


class TimelineWriter:
    """
    Uploads files.  All methods block; after `open`, one thread may add segments and another snapshots.

    A timeline can take many seconds to list, so no upload waits for that.  Such a listing is compared with
    the chain as it was before.

    Args:
        target: The backup storage.
        member_directory: The member's directory in the target.
        files: The file system of the data directory.
        state_path: The state file.
        log_end: The end of the member's log at startup.
        randrange: Draws timeline IDs.

    Attributes:
        snapshot: The newest snapshot, unless it is known to be lost or cut off from later segments.
        chain_break_count: How often the segments written so far have become useless for later snapshots.
        previous_run_end_ms: After `find_snapshot`, until when earlier runs confirmed the archive, or 0.
        is_new_timeline: Whether the data directory had no timeline to continue at startup.
        previous_key_id: The key that the data directory's last run encrypted with, if any.
        has_diverged: Whether the archive has entries that the log may lack.  The caller resets it.
        record: The history record that the timeline is known to end with, without its time.
        incidents: Problems that did not stop the backup but need an operator.  The caller removes them.
        is_closed: Set by the caller, so that abandoned work does not overwrite the next run's state.
    """

    def __init__(
        self,
        target: Target,
        member_directory: str,
        files: IFiles,
        state_path: str,
        log_end: LogPosition,
        randrange: Callable[[int], int],
    ) -> None:
        self._backup_target = target
        self._member_directory = member_directory
        self._files, self._state_path = files, state_path
        self._randrange = randrange
        self._key_id = next(iter(key_ids_of(target)), "")
        self._salt = f"{randrange(1 << 128):032x}" if self._key_id else ""
        """Constant, so that a repeated upload has the same name."""
        self._chain_lock = Lock()
        self._has_format_marker = self._is_state_unsaved = self.is_closed = False
        self._lost_segment: SegmentFile | None = None
        self._attempted_segments: dict[SegmentFile, Segment] = {}
        """Uploads that may have succeeded although they raised an error."""
        self._last_archived_segment: Segment | None = None
        self.snapshot: SnapshotFile | None = None
        self.chain_break_count = self.previous_run_end_ms = 0
        self.incidents: deque[str] = deque()
        state = TimelineState.decode(read_file(files, state_path))
        self.previous_key_id = parse_key_id(state.timeline_id) if state else ""
        self.record: HistoryRecord | None = None
        if state is not None and _is_of_replaced_history(state, log_end.history):
            state = None
        self.has_diverged = state is not None and state.reserved_index > log_end.last_index
        self.is_new_timeline = state is None or self.has_diverged or self.previous_key_id != self._key_id
        if state is None or self.is_new_timeline:
            state = self._new_state(log_end.history.id)
            replace_file(files, state_path, state.encode())  # before the log grows past the old reservation
        self._state = self._opened_state = state

    def _new_state(self, history_id: str) -> TimelineState:
        suffix = f"-{self._key_id}" if self._key_id else ""
        return TimelineState(f"{self._randrange(1 << 64):016x}{suffix}", history_id=history_id)

    @property
    def archived_index(self) -> int:
        """The last index in a segment; a lower bound until `open` has returned."""
        return self._state.archived_index

    @property
    def directory(self) -> str:
        """The timeline's directory in the target."""
        return f"{self._member_directory}/{self._state.timeline_id}/"

    @property
    def is_listed(self) -> bool:
        """Whether the timeline has a record and a segment, so that a restore would find it."""
        return self.record is not None and self._state.last_segment is not None

    def _list_timeline(self, state: TimelineState, prefix: str = "") -> Timeline:
        directory = f"{self._member_directory}/{state.timeline_id}/"
        names = self._backup_target.names(directory, prefix=prefix)
        return Timeline(self._backup_target, directory, names, state.last_segment)

    def open(self) -> None:
        """Find the end of the archive, or start a new timeline if this member's log does not continue it."""
        if self._state.last_segment is None:
            self._continue_format_1_archive()
        self._find_end_of_chain()
        self._opened_state = self._state

    def find_snapshot(self) -> None:
        """Find the snapshot that earlier runs have left.  Call it after `open`, and before `add_snapshot`."""
        timeline = self._list_timeline(self._opened_state)
        span_ends_ms = [file.time_span_ms[1] for file in timeline.segments if file.time_span_ms]
        self.previous_run_end_ms = max(
            [0, *span_ends_ms[-1:], *(one.time_ms for one in timeline.snapshots[-1:])]
        )
        with self._chain_lock:
            for newest in timeline.present_snapshots[-1:]:
                if not self.chain_break_count and timeline.is_linked_to_end(newest):
                    self.snapshot = newest

    def _continue_format_1_archive(self) -> None:
        timeline = self._list_timeline(self._state)
        indexes = [file.last_index for file in timeline.segments if not file.sequence]
        snapshot_indexes = [one.last_index for one in timeline.snapshots if not one.digest]
        if max([0, *indexes, *snapshot_indexes]) > self._state.reserved_index:
            self._leave_timeline_to_other_writer()
            return
        if self._state.archived_index and not indexes:
            self._report_lost_files()
        self._state = self._state._replace(archived_index=max(indexes, default=0))

    def _find_end_of_chain(self) -> None:
        """Accept an unconfirmed upload that did complete, and notice lost files and other writers."""
        state = self._state
        sequence = state.last_segment.sequence if state.last_segment else 0
        names = self._backup_target.names(self.directory, after=segment_name_prefix(sequence))
        listed = parse_segment_names(names)
        successors = [file for file in listed if file.sequence > sequence]
        if not set(successors) <= set(state.unconfirmed_segments):
            self._leave_timeline_to_other_writer()
        elif successors:
            self._advance_to(successors[-1])
        elif state.last_segment not in (None, self._lost_segment, *listed):
            self._lost_segment = state.last_segment
            self._report_lost_files()

    def _advance_to(self, file: SegmentFile) -> None:
        self._last_archived_segment = self._attempted_segments.get(file, self._last_archived_segment)
        self._attempted_segments.clear()
        self._state = self._state._replace(
            archived_index=max(self.archived_index, file.last_index),
            last_segment=file,
            unconfirmed_segments=(),
        )

    def _leave_timeline_to_other_writer(self) -> None:
        shared_directory, self._state = self.directory, self._new_state(self._state.history_id)
        self.has_diverged = True
        self._break_chain()
        self.incidents.append(
            f"another copy of this member's data directory has written to {shared_directory}; continuing in "
            f"{self.directory}; unless the data directory was rolled back, find and stop the copy"
        )

    def _report_lost_files(self) -> None:
        self._break_chain()
        self.incidents.append(
            f"backup files in {self.directory} have disappeared; check that the target is mounted and that "
            "nothing else deletes files in it; a new snapshot will be written there"
        )

    def _break_chain(self) -> None:
        self.snapshot, self.record, self._has_format_marker = None, None, False
        self.chain_break_count += 1

    def add_record(self, record: HistoryRecord) -> None:
        """Make the timeline end with a history record, unless `has_diverged` has made that obsolete."""
        with self._chain_lock:
            self._find_end_of_chain()
            if self.has_diverged:
                return
            timeline, timeless = self._list_timeline(self._state, RECORD_PREFIX), record._replace(time_ms=0)
            if self._state.history_id in record.ancestor_ids and timeline.record_names:
                self._state = self._new_state(record.history_id)
                self._break_chain()
                timeline = self._list_timeline(self._state, RECORD_PREFIX)
            self._state = self._state._replace(history_id=record.history_id)
            self._save_state()
            last = None
            with suppress(BackupError):  # A new record takes its place, and ``backup verify`` reports it.
                for name in timeline.record_names[-1:]:
                    last = timeline.read_record(name)._replace(time_ms=0)
            if last != timeless:
                prefix = next_record_name_prefix(timeline.file_names)
                write_record(self._backup_target, self.directory + prefix, record)
            self.record = timeless

    def add_segment(self, segment: Segment) -> None:
        """Upload what is not archived yet of a segment.  After a failure, repeat with the same segment."""
        with self._chain_lock:
            self._find_end_of_chain()
            if segment is not self._last_archived_segment:
                self._append(segment, "", segment.last_index)
        self._check_snapshot_exists()

    def _append(self, complete: Segment, snapshot_digest: str, reserved_index: int) -> None:
        """Upload a segment as the successor of the last one.  The caller holds the lock."""
        state, segment = self._state, complete.without_entries_through(self.archived_index)
        content, previous = encode_segment(segment, self._salt), state.last_segment
        file = SegmentFile(
            previous.sequence + 1 if previous else 1,
            segment.first_index,
            segment.last_index,
            segment.revision,
            _time_span_for_name(segment),
            snapshot_digest,
            previous.digest if previous else NO_PREDECESSOR,
        )
        file = file._replace(digest=file.compute_digest(content))
        unconfirmed = (*(one for one in state.unconfirmed_segments if one != file), file)
        self._state = state._replace(
            reserved_index=max(state.reserved_index, reserved_index),
            unconfirmed_segments=unconfirmed[-UNCONFIRMED_SEGMENTS_MAX:],
        )
        self._save_state()
        self._write_format_marker()
        if not snapshot_digest:
            self._attempted_segments[file] = complete
        self._upload_file(self.directory + file.name, content)
        self._advance_to(file)

    def _save_state(self) -> None:
        if self.is_closed:
            raise StoppedError
        try:
            replace_file(self._files, self._state_path, self._state.encode())
        except OSError as error:
            # If the data directory is failing, the archive is needed more than ever.
            if not self._is_state_unsaved:
                self.incidents.append(f"cannot save the backup's state, but archiving continues: {error}")
            self._is_state_unsaved = True
        else:
            self._is_state_unsaved = False

    def _write_format_marker(self) -> None:
        if not self._has_format_marker:
            try:
                with suppress(BackupError):  # It cannot be decrypted, but only its presence matters.
                    list(self._backup_target.read(self.directory + FORMAT_MARKER_FILE))
            except FileNotFoundError:
                self._upload_file(self.directory + FORMAT_MARKER_FILE, encode_segment(Segment(0)))
            self._has_format_marker = True

    def _check_snapshot_exists(self) -> None:
        """Detect the loss of the snapshot, without which segments are useless."""
        if (snapshot := self.snapshot) is not None:
            try:
                list(self._backup_target.read(self.directory + snapshot.name + CHECKSUM_SUFFIX))
            except FileNotFoundError:
                with self._chain_lock:
                    if self.snapshot is snapshot:  # otherwise retention has just deleted it
                        self._report_lost_files()

    def check_chain(self) -> None:
        """Detect the loss of any file that the latest state needs.  The archive must have no known gap."""
        end = self.read_chain_end()
        self.handle_chain_status(end, list_chain(self._backup_target, end))

    def read_chain_end(self) -> ChainEnd:
        """Return what a listing that begins now must show."""
        with self._chain_lock:
            return ChainEnd(self.directory, self._state.last_segment, self.snapshot)

    def handle_chain_status(self, end: ChainEnd, status: ChainStatus) -> None:
        """Have lost files replaced, unless a snapshot that was taken during the listing has done that."""
        with self._chain_lock:
            if end.snapshot is not None and end.snapshot is self.snapshot:
                if status is ChainStatus.BROKEN:
                    self._report_lost_files()
                elif status is ChainStatus.WITHOUT_RECORD:
                    self.record = None

    def add_snapshot(
        self, database: BufferedRandom, index: int, time_ms: int, chain_break_count: int
    ) -> SnapshotFile:
        """
        Append its digest to a bbolt file, upload it, read it back and link it to the chain.

        Args:
            database: The file, which this method closes.
            index: The index of its last entry.
            time_ms: A time after its last entry was committed.
            chain_break_count: The value of that attribute before the snapshot was taken.
        """
        directory = self.directory
        with database:
            database.seek(0)
            digest = file_digest(database, sha256)
            database.write(digest.digest())
            digest.update(digest.digest())
            database.flush()
            revision = _snapshot_revision(DBSnapshotReader(LocalFile("for the backup", database.fileno())))
            file = SnapshotFile(index, revision, time_ms, digest.hexdigest()[:DIGEST_LENGTH])
            database.seek(0)
            is_intact = write_verified(self._backup_target, directory + file.name, database, digest.digest())
        if not is_intact:
            self._backup_target.delete(directory + file.name)
            raise BackupError(
                f"{directory}{file.name} was damaged when it was read back; check the backup storage"
            )
        checksum_line = f"{digest.hexdigest()}  {file.name}\n"
        self._upload_file(directory + file.name + CHECKSUM_SUFFIX, checksum_line.encode())
        with self._chain_lock:
            self._find_end_of_chain()
            if chain_break_count != self.chain_break_count:
                raise BackupError(f"{directory} changed while a snapshot was being saved in it")
            self._append(Segment(self.archived_index + 1), file.name_digest, index)
            self.snapshot = file
        return file

    def apply_retention(self, policy: RetentionPolicy, verified: SnapshotFile | None) -> None:
        """
        Delete expired files and what interrupted uploads left.  No snapshot may be in progress.

        Args:
            policy: Which snapshots to keep.
            verified: A snapshot that was just read back.  Any other is read before it replaces older ones.
        """
        with self._chain_lock:
            self._find_end_of_chain()
        timeline = self._list_timeline(self._state)
        with self._chain_lock:  # so that no segment is half written, and the timeline is still this member's
            self._find_end_of_chain()
            if timeline.directory != self.directory:
                return
            self._delete_files(timeline, [one for one in timeline.file_names if one.endswith(PARTIAL_SUFFIX)])
        self._delete_files(timeline, snapshot_file_names(abandoned_snapshots(timeline)))
        snapshots, unusable = timeline.present_snapshots, list[SnapshotFile]()
        while snapshots:
            kept = policy.select_snapshots(timeline, snapshots)
            if kept == snapshots or snapshots[-1] == verified or self._is_intact(timeline, snapshots[-1]):
                self._delete_files(timeline, expired_file_names(timeline, kept + unusable))
                break
            unusable.append(snapshots.pop())
        if verified is not None:  # After an upload, this run's own check is over.
            with suppress(OSError):  # A bucket may lock recent files, and the next snapshot tries again.
                self._delete_files(timeline, upload_check_names(timeline))

    def delete_expired_timelines(
        self, is_removed: Callable[[str], bool], now_ms: int, verified: SnapshotFile | None
    ) -> list[str]:
        """
        Delete the `expired_timelines` if this timeline can take their place, and return their directories.

        Args:
            is_removed: Returns whether the member with a hexadecimal ID was removed from the cluster.
            now_ms: The member's wall clock.
            verified: A snapshot that was just read back.  Any other is read before anything is deleted.
        """
        directory = self.directory
        timelines = find_timelines(self._backup_target, directory.partition("/")[0] + "/")
        # A damaged file keeps a timeline from expiring at most, and ``backup verify`` reports it.
        coverages = [Coverage(one, lambda _: None) for one in timelines]
        # The branches of two writers share their files, and may belong to different histories.
        directory_counts = Counter(one.directory for one in timelines)
        expired = [
            timeline
            for history in (group_by_history(coverages) if len(coverages) > 1 else ())
            for own in history.timelines
            if own.timeline.directory == directory and own.ranges
            for timeline in expired_timelines(history, own, is_removed, now_ms)
            if directory_counts[timeline.directory] == directory_counts[directory] == 1
        ]
        if not expired:
            return []
        [own_timeline] = (one for one in timelines if one.directory == directory)
        try:
            _check_restorable(own_timeline, max(one.last_index for one in expired), verified)
        except BackupError as error:
            self.incidents.append(f"{error}; keeping the expired timelines")
            return []
        for timeline in expired:
            self._delete_files(timeline, timeline_file_names(timeline))
        return [timeline.directory for timeline in expired]

    def _is_intact(self, timeline: Timeline, snapshot: SnapshotFile) -> bool:
        try:
            deque(timeline.read_snapshot(snapshot), maxlen=0)
        except BackupError as error:
            self.incidents.append(f"{error}; keeping an older snapshot")
            if self.snapshot == snapshot:
                self.snapshot = None
            return False
        return True

    def _delete_files(self, timeline: Timeline, names: Iterable[str]) -> None:
        for name in names:
            if self.is_closed:
                raise StoppedError
            if name in timeline.file_names:
                self._backup_target.delete(timeline.directory + name)

    def _upload_file(self, path: str, content: bytes) -> None:
        self._backup_target.write(path, BytesIO(content))


def _check_restorable(timeline: Timeline, index: int, verified: SnapshotFile | None) -> None:
    """Read a timeline's newest snapshot and the entries from there to ``index``, or raise `BackupError`."""
    newest = timeline.snapshots[-1]
    linked_digests = [file.snapshot_digest for file in timeline.segments if file.snapshot_digest]
    if linked_digests and linked_digests[-1] != newest.name_digest:
        raise BackupError(f"the newest snapshot of {timeline.directory} is missing from the backup")
    if newest != verified:
        deque(timeline.read_snapshot(newest), maxlen=0)
    deque(timeline.read_entries(newest.last_index, index), maxlen=0)


def _is_of_replaced_history(state: TimelineState, history: History) -> bool:
    """Return whether the data directory was recovered after it wrote to a timeline."""
    has_begun_here = history.is_new and not history.name and bool(history.id)
    return state.history_id in history.ancestor_ids or (has_begun_here and state.history_id != history.id)


def _time_span_for_name(segment: Segment) -> tuple[int, int] | None:
    """Return the times of a segment's span if they and its indexes say everything about it."""
    for span in segment.time_spans[:1]:
        plain = TimeSpan.continuation(span.start_ms, span.end_ms, segment.first_index - 1, segment.last_index)
        if list(segment.time_spans) == [plain]:
            return span.start_ms, span.end_ms
    return None


def _snapshot_revision(reader: DBSnapshotReader) -> int:
    """Return a snapshot's revision.  Reads every record, and so checks the file's structure."""
    last = {bucket: deque(reader.pairs(bucket), maxlen=1) for bucket in reader.buckets}
    compactions = [
        value
        for key, value in reader.pairs(META)
        if key in (SCHEDULED_COMPACTION_KEY, FINISHED_COMPACTION_KEY)
    ]
    return max([1, *map(main_revision_of, compactions), *(main_revision_of(key) for key, _ in last[KEY])])
