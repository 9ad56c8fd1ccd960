"""Reads entries that precede the newest Raft snapshot from the WAL segments that are still on disk."""

import os.path
from collections.abc import Iterator
from contextlib import closing

from twistedetcd.interfaces import IFiles
from twistedetcd.raft.types import Entry
from twistedetcd.wal.record import ENTRY, SNAPSHOT
from twistedetcd.wal.scanner import RecordScanner
from twistedetcd.wal.segments import list_segments, segments_from_index
from twistedetcd.wire import decode_entry, decode_snapshot_record


def read_committed_entries(
    files: IFiles, directory: str, first_index: int, last: tuple[int, int], bytes_max: int
) -> list[Entry]:
    """See `twistedetcd.interfaces.IReadOnlyWALFactory.read_committed_entries`."""
    last_index, size_bytes = last[0], 0
    entries: list[Entry] = []
    committed_terms = dict([last])
    for kind, data in _read_records(files, directory, first_index):
        if kind == SNAPSHOT:
            snapshot = decode_snapshot_record(data)
            committed_terms[snapshot.index] = snapshot.term
        elif (entry := decode_entry(data)).index <= last_index:
            # A new leader overwrites everything from the index of its entry.
            position = max(0, entry.index - first_index)
            size_bytes -= sum(len(entry.data) for entry in entries[position:])
            del entries[position:]
            if entry.index == first_index + len(entries):
                entries.append(entry)
                size_bytes += len(entry.data)
            if size_bytes > bytes_max:
                return []
    # A snapshot from the leader replaces uncommitted entries without overwriting them.  Their terms differ.
    if len(entries) <= last_index - first_index or any(
        entries[index - first_index].term != term
        for index, term in committed_terms.items()
        if first_index <= index <= last_index
    ):
        return []
    return entries


def _read_records(files: IFiles, directory: str, first_index: int) -> Iterator[tuple[int, bytes]]:
    """Yield the entries and snapshot records, from the segment that has ``first_index``."""
    names, crc = list_segments(files, directory), None
    if not any(name.first_index <= first_index for name in names):
        return  # purged
    for name in segments_from_index(names, first_index, directory):
        path = os.path.join(directory, str(name))
        with closing(files.open(path)) as file:
            scanner = RecordScanner(file.read, file.size(), crc, path, name == names[-1])
            yield from (record for record in scanner if record[0] in (ENTRY, SNAPSHOT))
        crc = scanner.crc
