"""Writes the backend, WAL and snapshot of a new member, or opens those of a stopped one."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial

from twisted.internet.defer import execute

from twistedetcd.backends.lmdb import is_lmdb_file
from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.database import verify_backend
from twistedetcd.cli.utl.interruptions import finish_command
from twistedetcd.cli.utl.status import compute_database_status
from twistedetcd.cli.utl.stores import open_store_read_only
from twistedetcd.config import parse
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import read_identity, write_identity
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IBackend, LogOptions
from twistedetcd.member_data.bbolt_file import open_bbolt_file
from twistedetcd.member_data.conversion.etcd_data import (
    check_backend_durable,
    check_database_version,
    check_user_and_role_names,
    copy_bbolt_to_backend,
)
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.member_data.new_cluster import NewWAL
from twistedetcd.member_data.store.replacement import ReplacementStore
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.member_data.wal_selection import DEFAULT_WAL, find_wal, select_wal
from twistedetcd.schema import META, RECORD_CHECKSUM
from twistedetcd.server.storage.store_copy import read_in_batches


def offline_wal_options() -> LogOptions:
    """Return the options that make a WAL's operations synchronous."""
    return LogOptions(run_in_worker=execute)


class StagedDataDirectory:
    """A member that is being written to a staging directory."""

    def __init__(self, layout: DataDirectory, wal: str = DEFAULT_WAL) -> None:
        self.directory = layout.member
        self.snap_directory = layout.store.path
        self._files = layout.files
        self.layout = layout
        self.wal = NewWAL(layout, wal, offline_wal_options())

    def copy_identity(self, source: DataDirectory) -> None:
        """Take over the identity of the directory whose WAL is copied, so that peers recognize the member."""
        if (record := read_identity(source)) is not None:
            write_identity(self.layout, record)

    def create_backend(self, spec: str, path: str, progress: ProgressCallback) -> IBackend:
        """Create the backend that ``spec`` names from a bbolt or LMDB file.  The caller closes it."""
        if not is_lmdb_file(path):
            check_user_and_role_names(path)
            with open_bbolt_file(path) as image:
                check_database_version(image.pairs, path)
                return copy_bbolt_to_backend(image, spec, self.snap_directory, progress)
        with open_store_read_only(path) as store, closing(store.backend.read()) as view:
            verify_backend(store.backend, path)
            compute_database_status(store)  # decodes every record
            check_database_version(lambda bucket: view.range(bucket, b"", None), path)
            require_free_space(
                self._files, self.snap_directory, store.backend.size_in_use_bytes(), "copy the database"
            )
            backend = open_backend(spec, self.snap_directory)
            check_backend_durable(backend, spec)
            try:
                for batch in read_in_batches(view):
                    backend.write(batch)
                    progress(min(0.99, backend.size_bytes() / store.size_bytes))
                backend.write({META: {RECORD_CHECKSUM: None}})  # The caller's writes do not maintain it.
            except BaseException:
                backend.close()
                raise
        return backend


@contextmanager
def open_member_data_dir(backend: str, flags: Sequence[str]) -> Iterator[MemberDisk]:
    """Lock and recover a data directory as a server with these flags and its WAL type would, and block."""
    config, files = parse(flags, {}, open), LocalFiles()
    if (wal := find_wal(files, DataDirectory(config.data_dir, config.wal_dir).wal)) is not None:
        config = replace(config, wal=wal.factory.name)
    closers: list[Callable[[], object]] = []
    try:
        yield MemberDisk(
            config,
            files,
            partial(open_backend, backend),
            lambda directory: offline_wal_options(),
            closers,
            find_received_store=partial(ReplacementStore.find_snapshot, backend),
        )
    finally:
        while closers:
            closers.pop()()


@contextmanager
def stage_member_data_dir(
    data_dir: str, wal_dir: str = "", wal: str = DEFAULT_WAL
) -> Iterator[StagedDataDirectory]:
    """
    Stage a data directory, and commit it atomically and durably if the context ends without an error.

    Raises:
        ConfigError: ``wal`` is not a valid value of ``--wal``.
        MemberError: The directory is not empty.
        OSError: Disk I/O failed.
    """
    with DataDirectory(data_dir, wal_dir).staging_member_directory() as staged:
        select_wal(wal, staged.files, staged.wal)  # The WAL is written last; report a typing error now.
        yield StagedDataDirectory(staged, wal)
        finish_command()
