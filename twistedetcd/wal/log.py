"""
A WAL that appends records to segment files.

Each save is one write and one fsync.  If only the commit index changed, the hard state is buffered until the
next write, because raft can relearn that index.  A save that fills a segment completes once the next,
preallocated segment is durably renamed.
"""

import os.path
from collections.abc import Sequence
from math import inf

from twisted.internet.defer import Deferred, execute, fail, succeed
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.errors import WALClosedError
from twistedetcd.interfaces import (
    IBoundedWAL,
    IFile,
    IFiles,
    ILogObservatory,
    ISegmentedWAL,
    Recovered,
    RunInThread,
)
from twistedetcd.plugin_features import PreallocatingWAL
from twistedetcd.raft.types import ConfState, Entry, HardState
from twistedetcd.util.latency import DISK_BUSY_PERIOD_SECONDS, INLINE_FSYNC_SECONDS_MAX, LatencyTracker
from twistedetcd.util.log_events import log_event, seconds
from twistedetcd.util.logger import Logger
from twistedetcd.util.statistics import disk_latency_histogram
from twistedetcd.wal.opening import LogOptions, Segment, create_wal, open_wal, recover
from twistedetcd.wal.reading import WALReader
from twistedetcd.wal.record import ENTRY, SNAPSHOT, STATE, encode_records, encode_segment_header
from twistedetcd.wal.segments import SegmentName, SegmentPreallocator, remove_segments
from twistedetcd.wire import SnapshotRecord, encode_entries, encode_hard_state, encode_snapshot_record

SLOW_FSYNC_WARNING_SECONDS = 1.0
"""An fsync that takes longer than this is logged as a warning."""
NET_SLOW_FSYNC_COUNT_MAX = 16
"""The window of recent fsyncs whose latency decides between the reactor and a worker thread."""
FSYNC_STALL_THRESHOLD_SECONDS = 0.25
"""An fsync this long would delay heartbeats, and a disk that has stalled once is likely to stall again."""
THREADED_FSYNC_AFTER_STALL_SECONDS = 600.0
"""How long fsyncs stay off the reactor thread after a stall."""
BUSY_DISK_FSYNC_THRESHOLD_SECONDS = 0.005
"""Average fsync latency above which the disk is considered busy: the next fsync may take a second."""


_WriteTiming = tuple[int, float, float, float]
"""Bytes written, and the times at which the write started, the write ended and the fsync ended."""


@implementer(IBoundedWAL, ILogObservatory, ISegmentedWAL)
class SegmentedWAL(PreallocatingWAL):
    """
    A write-ahead log in etcd's format.  Construct it with `create` or `open`, which block.

    Wait for each Deferred before the next call; only `close` and `purge` may be called at any time.
    """

    _log = Logger()

    def __init__(self, files: IFiles, directory: str, segments: list[Segment], options: LogOptions) -> None:
        self._file_system = files
        self._directory = directory
        self._segment_rotation_bytes = options.segment_bytes
        self._run_in_fsync_thread = options.run_sync
        self._fsync_latency_tracker = LatencyTracker(
            BUSY_DISK_FSYNC_THRESHOLD_SECONDS, DISK_BUSY_PERIOD_SECONDS, options.busy_until
        )
        # Slow fsyncs minus quick ones, from 0 to NET_SLOW_FSYNC_COUNT_MAX.
        # Unlike an average, it ignores outliers.
        self._net_slow_fsync_count = 0
        self._threaded_fsync_until = -inf
        self._is_disk_busy = options.disk_busy
        self._run_in_worker_thread = options.run_in_worker
        self._monotonic_clock = options.seconds
        self._is_fsync_enabled = not options.unsafe_no_sync
        self._segment_preallocator = SegmentPreallocator(
            files, directory, options.segment_bytes, options.run_in_worker, self._is_fsync_enabled
        )
        # Locked, oldest first; the last one is written to, at ``_append_offset``.
        self._locked_segments = segments
        # Older, unlocked segments, with their sizes.
        self._unlocked_old_segments: list[tuple[SegmentName, int]] = []
        # Total size of all segments except the last.
        self._older_segments_bytes = 0
        self._append_offset = self._running_crc = self._last_index = 0
        self._encoded_metadata = b""
        self._hard_state = HardState()
        # Whether ``_hard_state`` is newer than what was written.
        self._is_hard_state_dirty = False
        # Set from open() until read_all().
        self._replay_reader: WALReader | None = None
        self._is_write_in_progress = False
        self._is_closed = False
        self.entry_bytes = 0
        """Total size of the entries replayed or saved since the WAL was opened."""
        self.write_seconds, self.sync_seconds = disk_latency_histogram(), disk_latency_histogram()
        self.written_bytes = 0

    @classmethod
    def create(cls, files: IFiles, directory: str, metadata: bytes, *, options: LogOptions) -> SegmentedWAL:
        """
        Create a WAL atomically and durably, along with ``directory`` if necessary.

        ``metadata`` holds the member and cluster IDs, encoded by `twistedetcd.wire.encode_metadata`.

        Raises:
            WALError: The directory already contains a WAL or unrelated files.
        """
        segment, tail = create_wal(
            files, directory, metadata, options.segment_bytes, not options.unsafe_no_sync
        )
        wal = cls(files, directory, [segment], options)
        wal._encoded_metadata = metadata
        wal._append_offset, wal._running_crc = tail
        return wal

    @classmethod
    def open(
        cls,
        files: IFiles,
        directory: str,
        snapshot_index: int = 0,
        snapshot_term: int = 0,
        *,
        options: LogOptions,
    ) -> SegmentedWAL:
        """
        Open and lock a WAL for replay from a snapshot (index 0 for none).  Call `read_all` before saving.

        Raises:
            WALSnapshotError: The WAL starts after the snapshot.
            WALError: The WAL is locked by another process, does not exist, or lacks a segment.
        """
        segments, released = open_wal(files, directory, snapshot_index)
        wal = cls(files, directory, segments, options)
        wal._unlocked_old_segments = released
        wal._older_segments_bytes = sum(size for _, size in released)
        wal._older_segments_bytes += sum(segment.file.size() for segment in segments[:-1])
        wal._replay_reader = WALReader(snapshot_index, snapshot_term)
        wal._replay_reader.applied_bytes = options.applied_bytes
        return wal

    def read_all(self, applied_index: int = 0) -> Recovered:
        """Replay the WAL.  A torn tail is truncated after its segment has been backed up."""
        assert self._replay_reader is not None, "read_all() must be called once, after open()"
        self._replay_reader.applied_index = applied_index
        try:
            recovered, tail = recover(
                self._file_system,
                self._directory,
                self._locked_segments,
                self._replay_reader,
                self._segment_rotation_bytes,
            )
        except BaseException:
            self.close()
            raise
        self.entry_bytes = self._replay_reader.entry_bytes
        self._replay_reader = None
        self._encoded_metadata = recovered.metadata
        self._hard_state = recovered.hard_state
        self._append_offset, self._running_crc = tail
        # A leader's snapshot may lie beyond the last entry; see `save_snapshot`.
        indices = [snapshot.index for snapshot in recovered.snapshots]
        self._last_index = max(indices + [entry.index for entry in recovered.entries[-1:]])
        return recovered

    @property
    def size_bytes(self) -> int:
        """The WAL's size on disk, including padding and the preallocated segment."""
        return (
            self._older_segments_bytes
            + max(self._append_offset, self._segment_rotation_bytes)
            + self._segment_preallocator.size_bytes
        )

    def save(self, state: HardState | None, entries: Sequence[Entry]) -> Deferred[None]:
        if self._is_closed:
            return fail(self._make_closed_error())
        term_or_vote_changed = False
        if state is not None and state != self._hard_state:
            # A vote can change within a term.  If a crash lost it, the member could vote a second time.
            term_or_vote_changed = state.term != self._hard_state.term or state.vote != self._hard_state.vote
            self._hard_state, self._is_hard_state_dirty = state, True
        if not entries and not term_or_vote_changed:
            return succeed(None)
        frames = b""
        if entries:
            self._last_index = entries[-1].index
            frames, self._running_crc = encode_records(self._running_crc, ENTRY, encode_entries(entries))
            self.entry_bytes += len(frames)
        # The commit index goes with every write.  A member that forgot a committed membership change would
        # campaign in an outdated configuration, and etcd's --force-new-cluster discards entries beyond it.
        # It follows the entries, so that a torn write cannot leave it beyond the end of the log.
        return self._write_frames(frames + self._take_hard_state_frame())

    def save_snapshot(
        self, index: int, term: int, conf_state: ConfState, state: HardState | None = None
    ) -> Deferred[None]:
        if self._is_closed:
            return fail(self._make_closed_error())
        data = encode_snapshot_record(SnapshotRecord(index, term, conf_state))
        # Name the next segment after this index.  With a lower name, replay from this snapshot would start
        # there and miss this record, and the member could not restart.
        self._last_index = max(self._last_index, index)
        frames, self._running_crc = encode_records(self._running_crc, SNAPSHOT, (data,))
        if state is not None and state != self._hard_state:
            self._hard_state, self._is_hard_state_dirty = state, True
        return self._write_frames(frames + self._take_hard_state_frame())

    def release_to(self, index: int) -> None:
        """Unlock the segments before the one that contains ``index``, so that they can be purged."""
        if self._is_closed:
            raise self._make_closed_error()
        while len(self._locked_segments) > 1 and self._locked_segments[1].name.first_index <= index:
            name, file = self._locked_segments.pop(0)
            self._unlocked_old_segments.append((name, file.size()))
            file.close()

    def cut(self) -> Deferred[None]:
        if self._is_closed:
            return fail(self._make_closed_error())
        self._mark_write_in_progress()
        return self._rotate_segment(None).addCallbacks(self._on_write_done, self._on_write_failed)

    def cut_for_snapshot(self) -> Deferred[None]:
        """Start a new segment, so that replay from an upcoming snapshot needs no earlier segment."""
        self._last_index -= 1  # The new segment is named after the following index.
        return self.cut()

    def purge(self, keep: int) -> Deferred[int]:
        """Delete released segments until ``keep`` segments remain; stop at one locked by another process."""
        surplus = len(self._unlocked_old_segments) + len(self._locked_segments) - keep
        if not keep or surplus <= 0 or not self._unlocked_old_segments:
            return succeed(0)
        # Choose the segments now, so that concurrent releases do not affect the worker.
        names = [name for name, _ in self._unlocked_old_segments[:surplus]]
        removing = self._run_in_worker_thread(
            lambda: remove_segments(self._file_system, self._directory, names)
        )
        return removing.addCallback(self._on_segments_purged)

    def _on_segments_purged(self, count: int) -> int:
        self._older_segments_bytes -= sum(size for _, size in self._unlocked_old_segments[:count])
        del self._unlocked_old_segments[:count]
        return count

    def stop_preallocating(self) -> None:
        self._segment_preallocator.close()

    def close(self) -> None:
        """Close the WAL after any write in flight.  Flushing the buffered hard state may raise `OSError`."""
        if self._is_closed:
            return
        self._is_closed = True
        self._segment_preallocator.close()
        if not self._is_write_in_progress:
            self._close_files()

    def _close_files(self) -> None:
        try:
            if self._is_hard_state_dirty:
                self._locked_segments[-1].file.write(self._append_offset, self._take_hard_state_frame())
        finally:
            while self._locked_segments:
                self._locked_segments.pop().file.close()

    def _make_closed_error(self) -> WALClosedError:
        return WALClosedError(f"The WAL in {self._directory} is closed")

    def _take_hard_state_frame(self) -> bytes:
        """Return the frame of the buffered hard state, if any, and mark it as written."""
        if not self._is_hard_state_dirty:
            return b""
        self._is_hard_state_dirty = False
        frame, self._running_crc = encode_records(
            self._running_crc, STATE, (encode_hard_state(self._hard_state),)
        )
        return frame

    def _write_frames(self, frames: bytes) -> Deferred[None]:
        """Write and fsync frames, then rotate the segment if it is full."""
        self._mark_write_in_progress()
        file, offset = self._locked_segments[-1].file, self._append_offset
        run_sync = self._choose_fsync_thread_runner()
        if run_sync is None:
            try:
                self._record_write_timing(self._write_and_sync(file, offset, frames))
            except Exception:
                return fail(self._on_write_failed(Failure()))
            self._append_offset = offset + len(frames)
            if self._append_offset < self._segment_rotation_bytes:
                self._on_write_done(None)
                return succeed(None)
            written = self._rotate_segment(None)
        else:
            written = run_sync(lambda: self._write_and_sync(file, offset, frames)).addCallback(
                self._record_write_timing
            )
            self._append_offset = offset + len(frames)
            if self._append_offset >= self._segment_rotation_bytes:
                written.addCallback(self._rotate_segment)
        return written.addCallbacks(self._on_write_done, self._on_write_failed)

    def _choose_fsync_thread_runner(self) -> RunInThread | None:
        """Return the thread runner for the next fsync, or ``None`` to fsync in the calling thread."""
        if self._run_in_fsync_thread is None:
            return None
        now = self._monotonic_clock()
        is_slow = (
            self._net_slow_fsync_count > NET_SLOW_FSYNC_COUNT_MAX // 2 or now < self._threaded_fsync_until
        )
        return (
            self._run_in_fsync_thread
            if is_slow or now < self._fsync_latency_tracker.considered_slow_until or self._is_disk_busy()
            else None
        )

    def _mark_write_in_progress(self) -> None:
        assert not self._is_write_in_progress, "one writer: wait for each Deferred before the next call"
        assert self._replay_reader is None, "call read_all() before the first save"
        self._is_write_in_progress = True
        if self._segment_preallocator.is_idle:
            self._segment_preallocator.prepare()

    def _write_and_sync(self, file: IFile, offset: int, data: bytes) -> _WriteTiming:
        started = self._monotonic_clock()
        file.write(offset, data)
        written = self._monotonic_clock()
        if not self._is_fsync_enabled:
            return len(data), started, written, written
        file.sync()
        return len(data), started, written, self._monotonic_clock()

    def _record_write_timing(self, timing: _WriteTiming) -> None:
        """Update the write and fsync metrics, and log a slow fsync."""
        length, started, written, synced = timing
        fsync_seconds = synced - written
        self.written_bytes += length
        self.write_seconds.add(written - started)
        if not self._is_fsync_enabled:
            return
        self.sync_seconds.add(fsync_seconds)
        self._fsync_latency_tracker.record(fsync_seconds, synced)
        if fsync_seconds > INLINE_FSYNC_SECONDS_MAX:
            self._net_slow_fsync_count = min(self._net_slow_fsync_count + 1, NET_SLOW_FSYNC_COUNT_MAX)
        elif self._net_slow_fsync_count:
            self._net_slow_fsync_count -= 1
        if fsync_seconds > FSYNC_STALL_THRESHOLD_SECONDS:
            self._threaded_fsync_until = synced + THREADED_FSYNC_AFTER_STALL_SECONDS
        if fsync_seconds > SLOW_FSYNC_WARNING_SECONDS:
            log_event(
                self._log.warn,
                "slow fdatasync",
                took=seconds(fsync_seconds),
                expected_duration=seconds(SLOW_FSYNC_WARNING_SECONDS),
            )

    def _on_write_done(self, _: None) -> None:
        self._is_write_in_progress = False
        if self._is_closed:
            self._close_files()

    def _on_write_failed(self, failure: Failure) -> Failure:
        # The file's content is unknown after a failed write, so no further write is safe.
        self._is_closed, self._is_write_in_progress, self._is_hard_state_dirty = True, False, False
        self._segment_preallocator.close()
        self._close_files()
        return failure

    def _rotate_segment(self, _: None) -> Deferred[None]:
        """Rotate to the next segment as soon as it is preallocated."""
        if self._is_closed:
            return succeed(None)
        return self._segment_preallocator.take().addCallback(self._start_new_segment)

    def _start_new_segment(self, file: IFile) -> Deferred[None]:
        # Replay may start at this segment, and older ones are purged, so it repeats the hard state.
        state = [(STATE, encode_hard_state(self._hard_state))] if any(self._hard_state) else []
        header, crc = encode_segment_header(self._running_crc, self._encoded_metadata, state)
        name = SegmentName(self._locked_segments[-1].name.sequence + 1, self._last_index + 1)
        full_segment, full_bytes = self._locked_segments[-1].file, self._append_offset
        # Closed with the rest when anything below fails.
        self._locked_segments.append(Segment(name, file))

        def switch_segment() -> _WriteTiming:
            full_segment.truncate(full_bytes)  # Only padding is removed, so no fsync is needed.
            timing = self._write_and_sync(file, 0, header)
            path = os.path.join(self._directory, str(name))
            self._file_system.rename(file.name, path)
            file.name = path
            if self._is_fsync_enabled:
                # Otherwise a power failure can restore the temporary name, and the next start deletes that
                # file with the acknowledged entries in it.
                self._file_system.sync_directory(self._directory)
            return timing

        def on_segment_switched(timing: _WriteTiming) -> None:
            self._record_write_timing(timing)
            self._older_segments_bytes += full_bytes
            self._append_offset, self._running_crc = len(header), crc

        run = self._choose_fsync_thread_runner() or execute
        return run(switch_segment).addCallback(on_segment_switched)
