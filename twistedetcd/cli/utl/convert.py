"""Carries stores from one engine to another, and members from etcd and back."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from hashlib import sha256
from typing import Any

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl.members import check_keeps, new_member
from twistedetcd.cli.utl.staging import locked
from twistedetcd.cli.utl.stores import check_there, image_at, snap_directory, store_at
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
"""The versions of etcd whose stores differ, as far as `migrate` knows."""
_PIECE_BYTES = 1 << 20


def defragment(data_dir: str) -> None:
    """Copy a member's store into a new engine of the same kind."""
    directory = snap_directory(data_dir)
    used = engine_of(directory)
    if used is None:
        raise MemberError(f"{data_dir} is the directory of an etcd: defragment it by etcdutl")
    _replace(used.name, used.name, directory)


def convert(data_dir: str, old: str, new: str) -> None:
    """
    Move a member's store into another engine.

    Args:
        data_dir: The member's; it must not run.
        old: The name of the engine that it has, as a check; empty for any.
        new: As ``--backend``.

    Raises:
        MemberError: It has another engine, or already that one, or is in use.
    """
    directory = snap_directory(data_dir)
    used = engine_of(directory)
    if used is None:
        raise MemberError(f"{data_dir} is the directory of an etcd: use `import`")
    if old and old != used.name:
        raise MemberError(f"the store in {directory} is of the backend {used.name}, not {old}")
    if new.partition(":")[0] == used.name:
        raise MemberError(f"the store in {directory} is of the backend {used.name} already")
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
    Have a store be one of another version of etcd; such stores differ in a mark alone.

    Args:
        data_dir: The member's; it must not run.
        target: Such as ``3.5``.
        force: Whether a version is set that is not known.

    Raises:
        MemberError: The version is not known, or the store is in use.
    """
    if target not in (OLDEST, NEWEST) and not force:
        raise MemberError(
            f"cannot create migration plan: version {json.dumps(target + '.0')} is not supported"
        )
    directory = snap_directory(data_dir)
    used = engine_of(directory)
    if used is None:
        raise MemberError(f"{data_dir} is the directory of an etcd: migrate it by etcdutl")
    backend = open_backend(used.name, directory)
    try:
        is_marked = tuple(map(int, target.split("."))) >= (3, 6)
        mark = STORAGE_FORMAT if target == NEWEST else f"{target}.0".encode()
        backend.write({META: {STORAGE_VERSION: mark if is_marked else None}})
    finally:
        backend.close()


# From etcd.


def import_member(source: str, data_dir: str, spec: str, progress: Progress) -> None:
    """
    Make a member of ours of a stopped etcd's data directory, with its ids, its store and its log.

    Args:
        source: The etcd's data directory; it is only read.
        data_dir: Where the member will be.
        spec: As ``--backend``.
        progress: See `Progress`.

    Raises:
        MemberError: The source is missing, damaged or in use, or the target is not empty.
        OSError: The disk refused.
    """
    store, wal = os.path.join(source, "member", "snap", "db"), os.path.join(source, "member", "wal")
    check_there(store)
    check_there(wal)
    with _etcd_stopped(store), new_member(data_dir) as member:
        snapshot, recovered = _read_log(wal, os.path.dirname(store))
        with image_at(store) as image:
            last = recovered.entries[-1].index if recovered.entries else snapshot.index
            if image.consistent_index > last:
                raise MemberError(f"the store {store} is ahead of the log in {wal}: part of that is lost")
            backend = member.fill(spec, image, progress)
            try:
                _complete_mark(backend, image.consistent_index, snapshot, recovered.entries)
            finally:
                backend.close()
        entries = [_in_our_form(entry) for entry in recovered.entries]
        member.write_log(decode_metadata(recovered.metadata), recovered.hard_state, snapshot, entries)


def _etcd_stopped(store: str) -> AbstractContextManager[None]:
    """Refuse the database of a running etcd, which locks it exclusively, and keep etcd from opening it."""
    return locked(store, fcntl.LOCK_SH, f"{store} is in use by a running etcd: stop it first")


def _complete_mark(backend: IBackend, index: int, snapshot: Snapshot, entries: Sequence[Entry]) -> None:
    """Have a store of etcd 3.4 say who its members are at its last entry: there only the log does."""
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
    """Read a log from the newest snapshot on that it vouches for; nothing is changed."""
    files = ReadOnlyFiles()
    vouched = vouched_snapshots(files, wal)
    snapshots = SnapshotFiles(files, snap)
    for index, term in [*(name for name in snapshots.list() if name in vouched), (0, 0)]:
        try:
            snapshot = snapshots.read(index, term) if index else Snapshot()
            return snapshot, verify(files, wal, index, term)
        except (ValueError, WALSnapshotError) as error:
            reason = error
    raise MemberError(f"no snapshot in {snap} is of use, and: {reason}")


def _in_our_form(entry: Entry) -> Entry:
    """Translate a request to the v2 store, where members of etcd 3.5 and older publish their names."""
    if entry.type != EntryType.NORMAL or not entry.data:
        return entry
    try:
        known = InternalRaftRequest.FromString(entry.data).ListFields()
        if any(field.message_type is not None and field.name != "header" for field, _ in known):
            return entry
    except DecodeError:
        pass
    return entry._replace(data=_of_old_request(entry.data))


def _of_old_request(data: bytes) -> bytes:
    """The same wish as a request of now; nothing if it concerns no member's name and no cluster version."""
    unknown: Any = UnknownFieldSet(EmptyResponse.FromString(data))
    fields = {field.field_number: field.data for field in unknown}
    path = fields.get(3, b"").decode().split("/")
    value = fields.get(4, b"").decode()
    request = InternalRaftRequest()
    if path[:3] == ["", "0", "members"] and path[-1] == "attributes":
        said = json.loads(value)
        request.cluster_member_attr_set.member_ID = int(path[3], 16)
        request.cluster_member_attr_set.member_attributes.name = said.get("name", "")
        request.cluster_member_attr_set.member_attributes.client_urls.extend(said.get("clientURLs") or ())
    elif path == ["", "0", "version"]:
        request.cluster_version_set.ver = value
    else:
        return b""
    return request.SerializeToString()


# To etcd.


def export(data_dir: str, target: str, progress: Progress) -> int:
    """
    Write a snapshot of a stopped member, for ``etcdutl snapshot restore`` or ours.

    Args:
        data_dir: The member's.
        target: The file; it must not exist.
        progress: See `Progress`.

    Returns:
        The last entry of the log that is in it.

    Raises:
        MemberError: There is no store, or it is in use, or the file exists.
        OSError: The disk refused.
    """
    if os.path.exists(target):
        raise MemberError(f"{target} exists")
    check_there(os.path.dirname(os.path.abspath(target)))
    directory = snap_directory(data_dir)
    aside = f"{target}.part"
    is_etcd = engine_of(directory) is None
    source = os.path.join(directory, "db") if is_etcd else data_dir
    with _etcd_stopped(source) if is_etcd else nullcontext(), store_at(source) as found:
        view = found.backend.read()
        try:
            _write_image(view, aside, progress)
            os.rename(aside, target)
            LocalFiles().sync_directory(os.path.dirname(os.path.abspath(target)))
            return read_mark(view.get)[0]
        finally:
            view.close()
            if os.path.exists(aside):
                os.remove(aside)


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
