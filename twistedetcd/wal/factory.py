"""The default WAL plugin, ``--wal segments``, which uses etcd's file format."""

import os.path
from contextlib import closing
from typing import Any, ClassVar

from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.interfaces import IFiles, IReadOnlyWALFactory, PluginOption, Recovered
from twistedetcd.raft.types import Entry
from twistedetcd.wal.history import read_committed_entries
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import exists
from twistedetcd.wal.reading import committed_snapshots, read_metadata, verify
from twistedetcd.wal.segments import list_segments, lock_segment


@implementer(IPlugin, IReadOnlyWALFactory)
class SegmentsFactory:
    """Creates and opens a `SegmentedWAL`."""

    name = "segments"
    help = "WAL segment files of 16 MB in etcd's format."
    options: ClassVar[dict[str, PluginOption]] = {}

    def exists(self, files: IFiles, directory: str) -> bool:
        return exists(files, directory)

    def check_free(self, files: IFiles, directory: str) -> None:
        newest = list_segments(files, directory)[-1]
        with closing(files.open(os.path.join(directory, str(newest)))) as file:
            lock_segment(file)

    def snapshots(self, files: IFiles, directory: str) -> set[tuple[int, int]]:
        return committed_snapshots(files, directory)

    def read(self, files: IFiles, directory: str, index: int, term: int) -> Recovered:
        return verify(files, directory, index, term)

    def read_metadata(self, files: IFiles, directory: str) -> bytes | None:
        return read_metadata(files, directory)

    def read_committed_entries(
        self, files: IFiles, directory: str, first_index: int, last: tuple[int, int], bytes_max: int
    ) -> list[Entry]:
        return read_committed_entries(files, directory, first_index, last, bytes_max)

    def create(
        self, files: IFiles, directory: str, metadata: bytes, keeping: Any, **options: Any
    ) -> SegmentedWAL:
        return SegmentedWAL.create(files, directory, metadata, options=keeping)

    def open(
        self, files: IFiles, directory: str, index: int, term: int, keeping: Any, **options: Any
    ) -> SegmentedWAL:
        return SegmentedWAL.open(files, directory, index, term, options=keeping)
