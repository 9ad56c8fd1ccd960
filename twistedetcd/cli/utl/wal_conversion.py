"""Replaces a stopped member's WAL with a copy, which may be of another type."""

import hashlib
import os
import shlex
from contextlib import ExitStack, closing

from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.cli.utl.interruptions import finish_command
from twistedetcd.cli.utl.members import offline_wal_options
from twistedetcd.cli.utl.stores import require_path_exists
from twistedetcd.errors import ConfigError, MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.space import require_free_space
from twistedetcd.files.store_directory import StoreDirectory, StoreLocation
from twistedetcd.files.wal_directory import OLD_WAL_NAME, finish_wal_replacement, staging_wal_replacement
from twistedetcd.files.wal_type import discard_wal_type, read_wal_type, wal_type_path
from twistedetcd.interfaces import IWAL, Recovered
from twistedetcd.member_data.store.detection import has_etcd_database
from twistedetcd.member_data.store.reading import open_backend_for_reading
from twistedetcd.member_data.store.selection import find_active_store, open_backend
from twistedetcd.member_data.wal_reading import read_from_first_usable_snapshot
from twistedetcd.member_data.wal_selection import (
    DEFAULT_WAL,
    claiming_wals,
    raise_deferred_failure,
    recorded_wal_type,
    require_wal,
    select_wal,
)
from twistedetcd.raft.types import ConfState
from twistedetcd.schema import FINISHED_COMPACTION_KEY, META, SCHEDULED_COMPACTION_KEY

_SAVE_BYTES = 1 << 20
"""The size of one save, so that a WAL with segments can start new ones, and later purge them."""


def convert_wal(data_dir: str, wal_dir: str, spec: str) -> str:
    """
    Change the type of a stopped member's WAL to ``spec``, which has the syntax of ``--wal``.

    Returns:
        The directory with the old WAL's files; empty if the WAL already had that type.

    Raises:
        MemberError: The directory is etcd's, or its WAL is missing, damaged, in use or of an unclear type.
        OSError: Disk I/O failed.
    """
    directory = DataDirectory(data_dir, wal_dir)
    require_path_exists(directory.member)
    if has_etcd_database(directory.store) and find_active_store(directory.store) is None:
        raise MemberError(
            f"{data_dir} is an etcd data directory: start a member on it, or use `import --wal`"
        )
    new = select_wal(spec, directory.files, directory.wal)
    _require_clear_type(directory)
    if require_wal(directory.files, directory.wal).factory.name == new.factory.name:
        return ""
    if not read_wal_type(directory.files, directory.wal):
        _store_excused_checksum(directory.store)
    rewrite_wal(directory, spec)
    return os.path.join(directory.wal, OLD_WAL_NAME)


def _store_excused_checksum(directory: StoreDirectory) -> None:
    """
    Do what the next start would do for a store whose compaction an early release may have continued.

    The new WAL may have a record of its type, and a start then no longer excuses the outdated checksum.
    """
    location = find_active_store(directory)
    if location is None or not _has_unfinished_compaction(directory, location):
        return
    with closing(ChecksummedBackend(open_backend(location.name, directory.path), directory.path)) as backend:
        backend.verify(excuses_compaction=True)
        backend.store_excused_checksum()


def _has_unfinished_compaction(directory: StoreDirectory, location: StoreLocation) -> bool:
    try:
        with open_backend_for_reading(directory, location) as backend, closing(backend.read()) as view:
            return view.get(META, SCHEDULED_COMPACTION_KEY) != view.get(META, FINISHED_COMPACTION_KEY)
    except ConfigError, MemberError:  # A WAL can be converted without its store, which the start examines.
        return False


def _require_clear_type(directory: DataDirectory) -> None:
    """Raise `MemberError` if the type would be a guess, since the wrong plugin may read wrong entries."""
    if recorded_wal_type(directory.files, directory.wal):
        return
    names = [claim.factory.name for claim in claiming_wals(directory.files, directory.wal)]
    if len(names) > 1:
        raise MemberError(
            f"the types {' and '.join(names)} claim the WAL in {directory.wal}, and none is recorded: run "
            f"`echo TYPE > {shlex.quote(wal_type_path(directory.wal))}` with the type that the member has "
            f"been using ({DEFAULT_WAL}, if it has no --wal), and convert again"
        )


def rewrite_wal(directory: DataDirectory, spec: str, start: int = 0) -> None:
    """
    Replace a closed WAL, atomically and durably, with one that has no overwritten entries.

    Args:
        directory: The member's directory.
        spec: The new type, in the syntax of ``--wal``.
        start: The first index that is needed; by default, all entries up to a gap are kept.
    """
    files = directory.files
    old, new = require_wal(files, directory.wal), select_wal(spec, files, directory.wal)
    if directory.is_inside_wal_directory:
        raise MemberError(f"{directory.wal} contains the data directory; move the WAL to its own --wal-dir")
    old.factory.check_free(files, old.directory)
    with ExitStack() as lock:

        def open_and_read(index: int, term: int) -> Recovered:
            lock.close()
            return lock.enter_context(closing(old.open(index, term, offline_wal_options()))).read_all()

        base, content = read_from_first_usable_snapshot(old, start, open_and_read)
        size_bytes = sum(len(entry.data) for entry in content.entries)
        require_free_space(files, directory.wal, size_bytes, "copy the WAL")
        with staging_wal_replacement(files, directory.wal) as staging:
            new = new._replace(directory=staging)
            with closing(new.create(content.metadata, offline_wal_options())) as wal:
                _write_content(wal, base[0], content)
            if new.factory.name == old.factory.name and not recorded_wal_type(files, directory.wal):
                discard_wal_type(files, staging)  # A guess must not lock out the member's real plugin.
            digest = _digest(content)
            del content  # so that only one copy is in memory
            with closing(new.open(*base, offline_wal_options())) as wal:
                copy = wal.read_all()  # also makes a buffered hard state durable
            if _digest(copy) != digest:
                raise MemberError(f"the copy of the WAL in {directory.wal} differs; the WAL was not changed")
            finish_command()
    finish_wal_replacement(files, directory.wal)


def _digest(content: Recovered) -> bytes:
    """Return a hash of a WAL's metadata, hard state and entries."""
    digest = hashlib.sha256(repr((bytes(content.metadata), *content.hard_state)).encode())
    for entry in content.entries:
        digest.update(b"%d %d %d %d " % (entry.term, entry.index, entry.type, len(entry.data)))
        digest.update(entry.data)
    return digest.digest()


def _write_content(wal: IWAL, base_index: int, content: Recovered) -> None:
    """Write what was read from the snapshot at ``base_index``."""
    # The records of etcd 3.4 have no configuration.
    snapshots = [(index, term, voters or ConfState()) for index, term, voters in content.snapshots if index]
    raise_deferred_failure(wal.save(content.hard_state, []))
    for snapshot in snapshots:
        if snapshot[0] == base_index:
            raise_deferred_failure(wal.save_snapshot(*snapshot))
    first = size_bytes = 0
    for end, entry in enumerate(content.entries, 1):
        size_bytes += len(entry.data)
        if size_bytes >= _SAVE_BYTES or end == len(content.entries):
            raise_deferred_failure(wal.save(None, content.entries[first:end]))
            first, size_bytes = end, 0
    for snapshot in snapshots:
        if snapshot[0] > base_index:
            raise_deferred_failure(wal.save_snapshot(*snapshot))
