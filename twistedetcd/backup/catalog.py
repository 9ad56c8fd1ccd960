"""
Finds the timelines in a backup target, and reads and verifies their files.  All of this blocks.

Each segment names its predecessor, so the segments of a directory form a tree.  A `Timeline` is one path
through it, and a replay never leaves that path or crosses a missing segment.  A side branch is either an
abandoned upload that completed late, which is ignored, or another writer's, which is a timeline of its own.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from hashlib import sha256

from twistedetcd.backup.names import (
    AGE_MAGIC,
    CHECKSUM_SUFFIX,
    FORMAT_1_POINTER_FILE,
    SegmentFile,
    SnapshotFile,
    parse_key_id,
    parse_record_names,
    parse_segment_names,
    parse_snapshot_names,
)
from twistedetcd.backup.records import HistoryRecord, read_record
from twistedetcd.backup.segments import Segment, decode_segment
from twistedetcd.backup.targets import Target, key_ids_of
from twistedetcd.errors import BackupError, BackupKeyError
from twistedetcd.raft.types import Entry
from twistedetcd.util.thread_refusal import ThreadRefusedError


class Timeline:
    """
    The listed files of one timeline: a path through the tree of segments in a directory.

    Args:
        target: The backup storage.
        directory: The timeline's directory in it.
        names: The names of all files in that directory.
        last_segment: The end of the path; by default the segment with the highest sequence number.

    Attributes:
        cluster_id: Taken from the directory's path, as is ``member_id``; ``-`` if the path is too short.
        snapshots: The verified snapshots of this path, oldest first.  Their files may have been lost.
        segments: The segments of this path, oldest first, beginning with those of format 1.
        last_index: The highest log index in any of them.
        record_names: The files with history records, oldest first.
        key_id: The key that encrypts its snapshots and segments; empty if they are plain.
        is_copy: Whether `find_timelines` took it for a copy that an operator made inside the target.
    """

    def __init__(
        self, target: Target, directory: str, names: Iterable[str], last_segment: SegmentFile | None = None
    ) -> None:
        self._backup_target = target
        self.directory = directory
        self.id = directory.rstrip("/").rpartition("/")[2] or "."
        # The directory is ROOT/CLUSTER/MEMBER/TIMELINE/, or only the end of that path.
        self.cluster_id, self.member_id = ["-", "-", *directory.split("/")[:-2]][-2:]
        self.key_id = parse_key_id(directory)
        self.file_names = set(names)
        self.record_names = parse_record_names(self.file_names)
        self.is_copy = False
        self.all_segments = parse_segment_names(self.file_names)
        self.segments = _path_to(self.all_segments, last_segment)
        self._chain_by_snapshot = _find_chains_of_snapshots(self.segments, self.file_names)
        # On an idle cluster, snapshots have the same index.  The segments that link them give their order,
        # and those of format 1, which have no link, come first.
        position_by_digest = {file.snapshot_digest: at for at, file in enumerate(self.segments)} | {"": -1}
        self.snapshots = sorted(
            self._chain_by_snapshot,
            key=lambda snapshot: (snapshot.last_index, position_by_digest[snapshot.name_digest]),
        )
        self.last_index = max((file.last_index for file in self._files), default=0)

    @property
    def _files(self) -> list[SnapshotFile | SegmentFile]:
        return [*self.snapshots, *self.segments]

    @property
    def target_root(self) -> str | None:
        """
        The part of the directory's path before CLUSTER/MEMBER/TIMELINE, which was the writer's target.

        It is ``None`` if the path is shorter, because the reader was given a subdirectory of that target.
        """
        parts = self.directory.split("/")[:-1]
        depth = 3  # CLUSTER/MEMBER/TIMELINE
        return "".join(f"{part}/" for part in parts[:-depth]) if len(parts) >= depth else None

    @property
    def missing_key(self) -> str:
        """A message that names the encryption key that the reader lacks; empty if no key is missing."""
        key_ids = key_ids_of(self._backup_target)
        if not self.key_id or self.key_id in key_ids:
            return ""
        cause = "which is not in the key file" if key_ids else "but no key file was given"
        return f"timeline {self.id} is encrypted with the key {self.key_id}, {cause}"

    @property
    def present_snapshots(self) -> list[SnapshotFile]:
        """The `snapshots` whose files exist."""
        return [snapshot for snapshot in self.snapshots if snapshot.name in self.file_names]

    @property
    def unlinked_snapshots(self) -> list[SnapshotFile]:
        """All snapshots in the directory if `snapshots` is empty, as in an unfinished copy; else none."""
        return [] if self.snapshots else parse_snapshot_names(self.file_names)

    @property
    def highest_revision(self) -> int:
        """The highest revision that the names of the files show."""
        return max((file.revision for file in self._files), default=0)

    def read_through(self, target: Target) -> Timeline:
        """Return the same listing, whose files are read through another connection to the target."""
        timeline = copy(self)
        timeline._backup_target = target
        return timeline

    def list_again(self) -> Timeline:
        """List the timeline's directory again.  If the timeline is gone, return one without files."""
        found = find_timelines(self._backup_target, self.directory)
        same = (
            timeline for timeline in found if (timeline.directory, timeline.id) == (self.directory, self.id)
        )
        return next(same, Timeline(self._backup_target, self.directory, ()))

    def segments_after(self, snapshot: SnapshotFile) -> list[SegmentFile]:
        """Return the segments that continue the log after a snapshot without a gap.  They may overlap."""
        index, following = snapshot.last_index, []
        for file in self._chain_by_snapshot[snapshot]:
            if file.first_index <= index + 1 <= file.last_index:
                following.append(file)
                index = file.last_index
        return following

    def last_reachable_index(self, snapshot: SnapshotFile) -> int:
        """Return the last index that a replay from a snapshot can reach."""
        return max((file.last_index for file in self.segments_after(snapshot)), default=snapshot.last_index)

    def is_linked_to_end(self, snapshot: SnapshotFile) -> bool:
        """Return whether a replay from a snapshot reaches the last segment."""
        # Both checks are needed.  A lost segment without entries breaks the chain but skips no index, and
        # entries that the member dropped leave a gap in an unbroken chain.
        is_in_last_chain = self._chain_by_snapshot[snapshot][-1:] == self.segments[-1:]
        return is_in_last_chain and self.last_reachable_index(snapshot) == self.last_index

    def check_no_later_snapshot(self) -> None:
        """Raise `BackupError` if a verified snapshot is past the last segment, and no segment names it."""
        # A snapshot of format 1 has an empty digest, and needs no link.
        linked = {"", *(file.snapshot_digest for file in self.all_segments)}
        for snapshot in reversed(parse_snapshot_names(self.file_names)):
            is_verified = snapshot.name + CHECKSUM_SUFFIX in self.file_names
            if is_verified and snapshot.last_index > self.last_index and snapshot.name_digest not in linked:
                raise BackupError(
                    f"{self.directory}{snapshot.name} is newer than the last segment, so an upload or a copy "
                    "was interrupted; `snapshot restore` can restore that file"
                )

    def check_no_lost_segment(self, snapshot: SnapshotFile) -> None:
        """Raise `BackupError` if the replay from a snapshot ends because a file was lost."""
        chain, index = self._chain_by_snapshot[snapshot], self.last_reachable_index(snapshot)
        # Names in format 1 do not show a loss, so files must be read.  An empty chain is of format 1 too.
        if not chain or chain[-1].is_format_1:
            self._check_no_lost_format_1_segment(chain, index)
        # A chain ends before the end of the path only where a segment is missing.
        chain_end = self.segments.index(chain[-1]) + 1 if chain else 0
        if chain_end < len(self.segments):
            successor = self.segments[chain_end]
            raise BackupError(
                f"segment {successor.sequence - 1} of {self.directory}, whose name ends with "
                f"{successor.previous_digest}.log, is missing from the backup"
            )

    def _check_no_lost_format_1_segment(self, chain: Sequence[SegmentFile], index: int) -> None:
        """
        Raise `BackupError` if a segment of format 1 that has entries after ``index`` is missing.

        The name of such a segment is in its successor's header, or for the last segment in the pointer file.
        """
        name = ""
        if following := next((file for file in chain if file.last_index > index), None):
            name = self.read_segment(following).format_1_previous_name
        elif FORMAT_1_POINTER_FILE in self.file_names:
            name = b"".join(self._read_file(FORMAT_1_POINTER_FILE)).decode(errors="replace").strip()
        for file in parse_segment_names([name]):
            if file.last_index > index:
                # This raises the error, unless a running member wrote the file after the listing.
                self.read_segment(file)

    def read_entries(self, after_index: int, last_index: int) -> Iterator[tuple[Entry, int]]:
        """Yield the archived entries in a range, each with the time when the member learned of its commit."""
        for file in self.segments:
            # Segments may overlap, so only the part of the range that is still to be yielded counts.
            if max(after_index + 1, file.first_index) <= min(last_index, file.last_index):
                segment = self.read_segment(file).without_entries_through(after_index)
                for entry, time_ms in zip(segment.entries, segment.times_ms, strict=True):
                    if entry.index <= last_index:
                        yield entry, time_ms
                after_index = file.last_index

    def read_segment(self, file: SegmentFile) -> Segment:
        """Return a segment, or raise `BackupError` if it is missing, unreadable or damaged."""
        content = b"".join(self._read_file(file.name))
        try:
            segment = decode_segment(content)
        except ValueError as error:
            raise BackupError(f"{self.directory}{file.name} {error}") from error
        has_named_indexes = (segment.first_index, segment.last_index) == (file.first_index, file.last_index)
        has_named_digest = file.is_format_1 or file.compute_digest(content) == file.digest
        if not (has_named_indexes and has_named_digest):
            raise BackupError(f"{self.directory}{file.name} is damaged: its content does not match its name")
        return segment

    def read_snapshot(self, file: SnapshotFile, check: bool = True) -> Iterator[bytes]:
        """
        Yield a snapshot's content, or raise `BackupError` if it is missing, unreadable or damaged.

        Damage shows only after the last chunk, when the checksum is compared.  ``check=False`` skips that.
        """
        expected, digest = b"".join(self._read_file(file.name + CHECKSUM_SUFFIX)), sha256()
        for chunk in self._read_file(file.name):
            digest.update(chunk)
            yield chunk
        actual = digest.hexdigest()
        # The checksum file has the digest and then the file's name.  The name has only the start of the
        # digest.
        if check and not (expected.startswith(actual.encode()) and actual.startswith(file.digest)):
            raise BackupError(f"{self.directory}{file.name} is damaged: its checksum does not match")

    def read_record(self, name: str) -> HistoryRecord:
        """Return a history record, or raise `BackupError` if it is missing, unreadable or damaged."""
        with self._naming_errors(name):
            return read_record(self._backup_target, self.directory + name)

    def _read_file(self, name: str) -> Iterator[bytes]:
        if self.missing_key:
            raise BackupKeyError(self.missing_key)
        with self._naming_errors(name):
            chunks = self._backup_target.read(self.directory + name)
            # ``key_id`` is empty if the directory was renamed, or was itself given as the target.
            if (first := next(chunks, b"")).startswith(AGE_MAGIC):
                raise BackupKeyError(f"{self.directory}{name} is encrypted, but no key file was given")
            yield first
            yield from chunks

    @contextmanager
    def _naming_errors(self, name: str) -> Iterator[None]:
        """Turn an `OSError` into a `BackupError` that names the file."""
        try:
            yield
        except ThreadRefusedError:
            raise  # The file is not at fault, so a restore must not fall back to an older one.
        except FileNotFoundError as error:
            raise BackupError(f"{self.directory}{name} is missing from the backup") from error
        except OSError as error:
            raise BackupError(f"{self.directory}{name} is unreadable: {error.strerror or error}") from error


def _find_chains_of_snapshots(
    path: Sequence[SegmentFile], file_names: set[str]
) -> dict[SnapshotFile, list[SegmentFile]]:
    """
    Map each verified snapshot of a path to the unbroken chain of segments that contains its link.

    A link is the segment without entries whose ``snapshot_digest`` attaches the snapshot to the path.
    """
    chains = _split_at_missing_segments(path)
    chain_by_digest = {file.snapshot_digest: chain for chain in chains for file in chain}
    chain_by_digest[""] = chains[0]  # for the snapshots of format 1
    return {
        snapshot: chain_by_digest[snapshot.name_digest]
        for snapshot in parse_snapshot_names(file_names)
        if snapshot.name_digest in chain_by_digest and snapshot.name + CHECKSUM_SUFFIX in file_names
    }


def _path_to(segments: Sequence[SegmentFile], last: SegmentFile | None) -> list[SegmentFile]:
    """
    Return the segment ``last`` (by default the newest) and its predecessors, oldest first.

    Where a predecessor is missing, the path continues with the segment that has the next lower sequence
    number.
    """
    linked = [file for file in segments if not file.is_format_1]
    by_digest = {file.digest: file for file in linked}
    path: list[SegmentFile] = []
    file = last or (linked[-1] if linked else None)
    while file is not None:
        path.append(file)
        previous = by_digest.get(file.previous_digest)
        is_predecessor_missing = previous is None or previous.sequence != file.sequence - 1
        if is_predecessor_missing:
            older_count = bisect_left(linked, file.sequence, key=lambda earlier: earlier.sequence)
            previous = linked[older_count - 1] if older_count else None
        file = previous
    # The names of format 1 have no links, so those segments precede every path.
    return [file for file in segments if file.is_format_1] + path[::-1]


def _split_at_missing_segments(path: Sequence[SegmentFile]) -> list[list[SegmentFile]]:
    """Split a path into unbroken chains.  The first one, which may be empty, has the segments of format 1."""
    chains = [[file for file in path if file.is_format_1]]
    previous_digest = None
    for file in path[len(chains[0]) :]:
        # Segment 1 names no predecessor.  It continues the segments of format 1, if there are any.
        if file.sequence > 1 and file.previous_digest != previous_digest:
            chains.append([])
        chains[-1].append(file)
        previous_digest = file.digest
    return chains


def find_timelines(target: Target, below: str = "", is_unlinked_kept: bool = False) -> list[Timeline]:
    """
    Return the timelines below a directory, sorted by the time of their newest snapshot, oldest first.

    Timelines without a verified snapshot come before all others.  A timeline that has no segments, but only
    `Timeline.unlinked_snapshots`, is left out unless ``is_unlinked_kept``.
    """
    names_by_directory = defaultdict(list)
    for path in target.names(below):
        directory, slash, name = (below + path).rpartition("/")
        names_by_directory[directory + slash].append(name)
    timelines = []
    for directory, names in sorted(names_by_directory.items()):
        timeline = Timeline(target, directory, names)
        if _skips_a_sequence_number(timeline.segments):
            # A listing that runs during uploads can miss a segment and show its successor, so list again.
            timeline = Timeline(target, directory, target.names(directory))
        if timeline.snapshots or timeline.segments or (is_unlinked_kept and timeline.unlinked_snapshots):
            timelines += [timeline, *_other_writers_branches(target, timeline)]
    _mark_copies(timelines)
    return sorted(timelines, key=lambda timeline: timeline.snapshots[-1].time_ms if timeline.snapshots else 0)


def _skips_a_sequence_number(path: Sequence[SegmentFile]) -> bool:
    sequences = [file.sequence for file in path if not file.is_format_1]
    return bool(sequences) and sequences[-1] - sequences[0] + 1 > len(sequences)


def _mark_copies(timelines: Sequence[Timeline]) -> None:
    """
    Set `Timeline.is_copy`, which marks an operator's copies inside the target.

    Of the timelines with one ID, the original is the nearest to the root, and among those the longest.  A
    timeline in a deeper directory than others of its cluster is a copy too, even if its original is gone.
    """
    directory_by_id: dict[str, str] = {}
    depth_by_cluster: dict[str, int] = {}
    for timeline in sorted(
        timelines, key=lambda timeline: (timeline.directory.count("/"), -timeline.last_index)
    ):
        depth = timeline.directory.count("/")
        original_depth = depth_by_cluster.setdefault(timeline.cluster_id, depth)
        original_directory = directory_by_id.setdefault(timeline.id, timeline.directory)
        timeline.is_copy = timeline.directory != original_directory or depth > original_depth


def _other_writers_branches(target: Target, main: Timeline) -> Iterator[Timeline]:
    """Yield the branches of a directory that have entries which contradict or extend its main path."""
    seen = set(main.segments)
    # Newest first, so that the first segment that is not on a known path is the end of its branch.
    for last in reversed(main.all_segments):
        if last not in seen:
            branch = Timeline(target, main.directory, main.file_names, last)
            exclusive = [file for file in branch.segments if file not in seen]
            seen.update(exclusive)
            if not all(_agrees_with_timeline(main, file) for file in exclusive if file.has_entries):
                branch.id += f".{exclusive[0].digest[:8]}"
                yield branch


def _agrees_with_timeline(timeline: Timeline, file: SegmentFile) -> bool:
    """Return whether a segment only repeats entries of a timeline, as an upload that completed late does."""
    if file.last_index > timeline.last_index:
        return False
    try:
        entries = timeline.read_segment(file).entries
        overlap = timeline.read_entries(file.first_index - 1, file.last_index)
        return all(entry == entries[entry.index - file.first_index] for entry, _ in overlap)
    except BackupError:
        return False  # Reading it as a timeline of its own reports the error.
