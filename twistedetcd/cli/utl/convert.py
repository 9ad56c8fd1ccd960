"""Conversion of databases between backends, and offline import from and export to etcd."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from hashlib import sha256
from typing import Any

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl.members import check_keeps, new_member
from twistedetcd.cli.utl.staging import locked
from twistedetcd.cli.utl.stores import check_there, image_at, own_store, snap_directory, store_at
from twistedetcd.errors import MemberError, WALSnapshotError
from twistedetcd.files.local import LocalFiles, ReadOnlyFiles, naming
from twistedetcd.interfaces import IBackend, IReadTransaction, Recovered
from twistedetcd.pb.raft_internal_pb2 import EmptyResponse, InternalRaftRequest
from twistedetcd.raft.changebytes import decode_change
from twistedetcd.raft.types import ConfChangeType, Entry, EntryType, Snapshot
from twistedetcd.schema import CONF_STATE, META, STORAGE_FORMAT, STORAGE_VERSION, TERM
from twistedetcd.server.bootstrap import read_mark
from twistedetcd.snap.bbolt.writing import measure
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.startup.backend_selection import Replacement, defragmented, engine_of, open_backend
from twistedetcd.util.work import finish
from twistedetcd.wal.reading import verify, vouched_snapshots
from twistedetcd.wire import decode_metadata

OLDEST, NEWEST = "3.5", "3.6"
"""The storage versions that `migrate` supports."""
_PIECE_BYTES = 1 << 20


def defragment(data_dir: str) -> None:
    """Rewrite a stopped member's database without its free pages."""
    directory, used = own_store(data_dir, "defragment it with etcdutl")
    _replace(used.name, used.name, directory)


def convert(data_dir: str, old: str, new: str) -> None:
    """
    Convert a member's database to another backend.

    Args:
        data_dir: The data directory of a stopped member.
        old: The expected current backend; empty to accept any.
        new: The new backend, in the syntax of ``--backend``.

    Raises:
        MemberError: The current backend is not ``old`` or is already ``new``, or the database is in use.
    """
    directory, used = own_store(data_dir, "use `import`")
    if old and old != used.name:
        raise MemberError(f"the database in {directory} uses the backend {used.name}, not {old}")
    if new.partition(":")[0] == used.name:
        raise MemberError(f"the database in {directory} already uses the backend {used.name}")
    _replace(used.name, new, directory)


def _replace(old: str, new: str, directory: str) -> None:
    backend = open_backend(old, directory)
    try:
        replacement = Replacement(new, directory)
        trial = replacement.open()
        try:
            check_keeps(trial, new)
            trial.close()
        finally:
            replacement.discard()
        backend = defragmented(backend, replacement)
    finally:
        backend.close()


def migrate(data_dir: str, target: str, force: bool) -> None:
    """
    Set a database's storage version, which is the only difference between the supported formats.

    Args:
        data_dir: The data directory of a stopped member.
        target: The version, such as ``3.5``.
        force: Allow an unsupported version.

    Raises:
        MemberError: The version is unsupported, or the database is in use.
    """
    if target not in (OLDEST, NEWEST) and not force:
        raise MemberError(
            f"cannot create migration plan: version {json.dumps(target + '.0')} is not supported"
        )
    directory, used = own_store(data_dir, "migrate it with etcdutl")
    with closing(open_backend(used.name, directory)) as backend:
        is_marked = tuple(map(int, target.split("."))) >= (3, 6)
        mark = STORAGE_FORMAT if target == NEWEST else f"{target}.0".encode()
        backend.write({META: {STORAGE_VERSION: mark if is_marked else None}})


def import_member(source: str, data_dir: str, spec: str, progress: Progress) -> None:
    """
    Create a data directory from that of a stopped etcd, preserving its IDs, database and WAL.

    Args:
        source: etcd's data directory, which is not modified.
        data_dir: The data directory to create.
        spec: The backend, in the syntax of ``--backend``.
        progress: See `Progress`.

    Raises:
        MemberError: The source is missing, damaged or in use, or the target is not empty.
        OSError: Disk I/O failed.
    """
    store, wal = os.path.join(source, "member", "snap", "db"), os.path.join(source, "member", "wal")
    check_there(store)
    check_there(wal)
    with _etcd_stopped(store), new_member(data_dir) as member:
        snapshot, recovered = _read_log(wal, os.path.dirname(store))
        with image_at(store) as image:
            last = recovered.entries[-1].index if recovered.entries else snapshot.index
            if image.consistent_index > last:
                raise MemberError(f"the database {store} is ahead of the WAL in {wal}: entries are missing")
            with closing(member.fill(spec, image, progress)) as backend:
                _add_raft_state(backend, image.consistent_index, snapshot, recovered.entries)
        entries = [_without_v2(entry) for entry in recovered.entries]
        member.write_log(decode_metadata(recovered.metadata), recovered.hard_state, snapshot, entries)


def _etcd_stopped(store: str) -> AbstractContextManager[None]:
    """Refuse the database of a running etcd, which locks it exclusively, and keep etcd from opening it."""
    return locked(store, fcntl.LOCK_SH, f"{store} is in use by a running etcd: stop it first")


def _add_raft_state(backend: IBackend, index: int, snapshot: Snapshot, entries: Sequence[Entry]) -> None:
    """Add the raft configuration and term to an etcd 3.4 database, which keeps them only in the WAL."""
    view = backend.read()
    known = view.get(META, CONF_STATE)
    view.close()
    if known is not None:
        return
    applied = [entry for entry in entries if entry.index <= index]
    voters, learners = set(snapshot.conf_state.voters), set(snapshot.conf_state.learners)
    for entry in applied:
        for change in decode_change(entry).as_v2().changes if entry.type else ():
            voters.discard(change.node_id)
            learners.discard(change.node_id)
            if change.type != ConfChangeType.REMOVE_NODE:
                (learners if change.type == ConfChangeType.ADD_LEARNER_NODE else voters).add(change.node_id)
    fields = {"voters": sorted(voters), "learners": sorted(learners)}
    term = applied[-1].term if applied else snapshot.term
    backend.write({META: {CONF_STATE: json.dumps(fields).encode(), TERM: term.to_bytes(8, "big")}})


def _read_log(wal: str, snap: str) -> tuple[Snapshot, Recovered]:
    """Read a WAL, without modifying it, from the newest usable snapshot that it records."""
    files = ReadOnlyFiles()
    vouched = vouched_snapshots(files, wal)
    snapshots = SnapshotFiles(files, snap)
    for index, term in [*(name for name in snapshots.list() if name in vouched), (0, 0)]:
        try:
            snapshot = snapshots.read(index, term) if index else Snapshot()
            return snapshot, verify(files, wal, index, term)
        except (ValueError, WALSnapshotError) as error:
            reason = error
    raise MemberError(f"no usable snapshot in {snap}: {reason}")


def _without_v2(entry: Entry) -> Entry:
    """Translate a request to the v2 store, where members of etcd 3.5 and older publish their names."""
    if entry.type != EntryType.NORMAL or not entry.data:
        return entry
    try:
        known = InternalRaftRequest.FromString(entry.data).ListFields()
        if any(field.message_type is not None and field.name != "header" for field, _ in known):
            return entry
    except DecodeError:
        pass
    return entry._replace(data=_v2_to_v3(entry.data))


def _v2_to_v3(data: bytes) -> bytes:
    """Convert a v2 request for member attributes or the cluster version to v3; others become no-ops."""
    unknown: Any = UnknownFieldSet(EmptyResponse.FromString(data))
    fields = {field.field_number: field.data for field in unknown}
    path = fields.get(3, b"").decode().split("/")
    value = fields.get(4, b"").decode()
    request = InternalRaftRequest()
    if path[:3] == ["", "0", "members"] and path[-1] == "attributes":
        attributes = json.loads(value)
        request.cluster_member_attr_set.member_ID = int(path[3], 16)
        request.cluster_member_attr_set.member_attributes.name = attributes.get("name", "")
        request.cluster_member_attr_set.member_attributes.client_urls.extend(
            attributes.get("clientURLs") or ()
        )
    elif path == ["", "0", "version"]:
        request.cluster_version_set.ver = value
    else:
        return b""
    return request.SerializeToString()


def export(data_dir: str, target: str, progress: Progress) -> int:
    """
    Write a snapshot of a stopped member, for ``etcdutl snapshot restore`` or ours.

    Args:
        data_dir: The member's data directory.
        target: The snapshot file to create.
        progress: See `Progress`.

    Returns:
        The raft index of the last entry applied to the snapshot.

    Raises:
        MemberError: The database is missing or in use, or the target exists.
        OSError: Disk I/O failed.
    """
    if os.path.exists(target):
        raise MemberError(f"{target} exists")
    check_there(os.path.dirname(os.path.abspath(target)))
    directory = snap_directory(data_dir)
    temporary = f"{target}.part"
    is_etcd = engine_of(directory) is None
    source = os.path.join(directory, "db") if is_etcd else data_dir
    with _etcd_stopped(source) if is_etcd else nullcontext(), store_at(source) as found:
        view = found.backend.read()
        try:
            _write_image(view, temporary, progress)
            os.rename(temporary, target)
            LocalFiles().sync_directory(os.path.dirname(os.path.abspath(target)))
            return read_mark(view.get)[0]
        finally:
            view.close()
            if os.path.exists(temporary):
                os.remove(temporary)


def _write_image(view: IReadTransaction, path: str, progress: Progress) -> None:
    image = finish(measure(view))
    digest = sha256()
    done = 0
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with naming(path), open(descriptor, "wb") as file:
        for chunk in image.chunks(_PIECE_BYTES):
            digest.update(chunk)
            file.write(chunk)
            done += len(chunk)
            progress(done / image.size_bytes)
        file.write(digest.digest())
        file.flush()
        os.fsync(file.fileno())
