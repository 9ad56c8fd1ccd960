"""``twistedetcdutl dump --salvage``: what is left of a damaged store."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial

from google.protobuf.message import DecodeError

from twistedetcd.backends.berkeleydb import BERKELEYDB_FILE_NAME, bucket_key_prefix
from twistedetcd.backends.berkeleydb_salvage import RecordSalvager
from twistedetcd.backends.lmdb import LMDB_FILE_NAME
from twistedetcd.backends.lmdb_pages import PageReader
from twistedetcd.backends.locking import LOCK_FILE
from twistedetcd.cli.utl.database import locate_store_directory
from twistedetcd.cli.utl.dump import COMPACTION_MARKER_KEYS, dump_records
from twistedetcd.cli.utl.stores import require_path_exists
from twistedetcd.client.inspection.dump import KeySelection
from twistedetcd.errors import BackendError, MemberError
from twistedetcd.files import paths
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.locks import lock_database
from twistedetcd.files.store_directory import StoreDirectory, StoreLocation
from twistedetcd.member_data.store.detection import database_is_lmdb, read_active_store_marker, store_path
from twistedetcd.member_data.store.presence import is_absent
from twistedetcd.member_data.store.replacement import find_snapshot_subdirectory
from twistedetcd.mvcc import revision as revisions
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.record_checksum import Pair
from twistedetcd.schema import KEY, META
from twistedetcd.snap.files import SnapshotFiles


def salvage_lines(path: str, selection: KeySelection, notify: Callable[[str], None]) -> Iterator[str]:
    """
    Yield the dump of the readable records of a store, and pass a warning to ``notify``.

    Args:
        path: An LMDB file, a data directory, or a ``member.damaged-ID`` directory.

    Raises:
        MemberError: The store is in use, or nothing can be read.
        OSError: Disk I/O failed.
    """
    skipped_pages: set[int] = set()
    undecodable_keys: list[bytes] = []
    with ExitStack() as stack:
        read_bucket = _open_store(path, stack, skipped_pages)
        markers = [
            value
            for key, value in read_bucket(META)
            if key in COMPACTION_MARKER_KEYS and len(value) == revisions.RECORD_KEY_BYTES
        ]
        if next(iter(read_bucket(KEY)), None) is None and skipped_pages:
            raise BackendError(f"cannot salvage {path}: no key is readable; try another member's store")
        yield from dump_records(markers, _decodable(read_bucket(KEY), undecodable_keys), selection)
    notify(
        f"Warning: {len(skipped_pages)} unreadable pages and {len(undecodable_keys)} undecodable records "
        "were skipped, and nothing was verified: keys may be missing, outdated or wrong, and deleted keys "
        "may be back."
    )


def _open_store(path: str, stack: ExitStack, skipped_pages: set[int]) -> Callable[[bytes], Iterable[Pair]]:
    """Lock the store that ``path`` leads to, and return a function that reads a bucket."""
    if not paths.is_file(path):
        set_aside = DataDirectory.of_member(path).store
        directory = set_aside if paths.is_directory(set_aside.path) else locate_store_directory(path)
        location = read_active_store_marker(directory)
        if location is None or location.name not in ("lmdb", "berkeleydb"):
            raise MemberError(f"{path} holds no store of the backend lmdb or berkeleydb")
        location = _prefer_received_store(directory, location)
        parent = store_path(directory, location)
        if location.name == "berkeleydb":
            if paths.exists(lock := os.path.join(parent, LOCK_FILE)):
                stack.callback(os.close, lock_database(lock, path, shared=True))
            descriptor = os.open(os.path.join(parent, BERKELEYDB_FILE_NAME), os.O_RDONLY)
            stack.callback(os.close, descriptor)
            return lambda bucket: RecordSalvager(descriptor, skipped_pages).records(bucket_key_prefix(bucket))
        is_db = not location.subdirectory and database_is_lmdb(directory)
        path = directory.database if is_db else os.path.join(parent, LMDB_FILE_NAME)
        require_path_exists(path)
    descriptor = lock_database(path, path, shared=True)
    stack.callback(os.close, descriptor)
    if (reader := PageReader.open(descriptor)) is None:
        raise BackendError(f"cannot salvage {path}: it has no LMDB header; try another member's store")
    return partial(reader.salvage, skipped_pages=skipped_pages)


def _prefer_received_store(directory: StoreDirectory, active: StoreLocation) -> StoreLocation:
    """Return the store of the newest raft snapshot if it was received, and is not in use yet."""
    for index, _ in SnapshotFiles(directory.files, directory.path).list()[:1]:
        received = StoreLocation(active.name, find_snapshot_subdirectory(directory, index))
        if received.subdirectory and not is_absent(directory, received):
            return received
    return active


def _decodable(records: Iterable[Pair], undecodable_keys: list[bytes]) -> Iterator[Pair]:
    for revision_key, data in records:
        try:
            is_valid = len(revision_key) >= revisions.RECORD_KEY_BYTES and KeyValue.FromString(data).key
        except DecodeError:
            is_valid = False
        if is_valid:
            yield revision_key, data
        else:
            undecodable_keys.append(revision_key)
