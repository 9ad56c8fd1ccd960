"""Makes a member of a new cluster from a snapshot; each member of that is made so, from the same one."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl.members import NewMember, new_member
from twistedetcd.cli.utl.stores import DIGEST_BYTES, check_there, image_at
from twistedetcd.cluster.legacytree import encode_membership
from twistedetcd.config import parse
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IBackend, IReadTransaction
from twistedetcd.mvcc import revision as revisions
from twistedetcd.raft.changebytes import encode_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, ConfState, Entry, HardState, Snapshot
from twistedetcd.schema import (
    APPLIERS,
    CLUSTER,
    CLUSTER_VERSION,
    CONSISTENT_INDEX,
    KEY,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    SCHEDULED_COMPACT,
    TERM,
)
from twistedetcd.startup.initial_cluster import JoinInfo, initial_cluster_of
from twistedetcd.wire import Metadata

_PIECE_BYTES = 1 << 20
_SECTOR_BYTES = 512


@dataclass(frozen=True, kw_only=True)
class Restoration:
    """
    What to make of a snapshot.

    Attributes:
        data_dir: Where the member will be; empty or not there.
        wal_dir: Where its log will be, if not there.
        name: Its name, one of those in ``initial_cluster``.
        initial_cluster: As the flag.
        initial_cluster_token: Likewise.
        initial_advertise_peer_urls: Likewise.
        backend: As ``--backend``.
        skip_hash_check: Whether a file without a digest, or with a wrong one, is taken.
        bump_revision: How much higher the revision will be, so that no client sees one again.
    """

    data_dir: str
    wal_dir: str
    name: str
    initial_cluster: str
    initial_cluster_token: str
    initial_advertise_peer_urls: str
    backend: str
    skip_hash_check: bool
    bump_revision: int


def restore(
    path: str,
    wanted: Restoration,
    progress: Progress,
    then: Callable[[IBackend], None] = lambda backend: None,
) -> None:
    """
    Make the member.

    Args:
        path: The snapshot.
        wanted: The member.
        progress: See `Progress`.
        then: Called with the store once it has what the snapshot has, to write more to it.

    Raises:
        MemberError: The snapshot cannot be used, the flags do not fit together, or something is in the way.
        OSError: The disk refused.
    """
    _membership(wanted)  # Bad flags are reported before any file is touched.
    check_there(path)
    with new_member(wanted.data_dir, wanted.wal_dir) as member:
        restore_into(member, path, wanted, progress, then)


def _membership(wanted: Restoration) -> JoinInfo:
    """Return the initial membership that the flags describe, or raise `MemberError` if they conflict."""
    flags = ("name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
    given = [f"--{flag}={getattr(wanted, flag.replace('-', '_'))}" for flag in flags]
    return initial_cluster_of(parse(given, {}, open))


def restore_into(
    member: NewMember, path: str, wanted: Restoration, progress: Progress, then: Callable[[IBackend], None]
) -> None:
    """Restore a snapshot into a staged member; the other arguments are those of `restore`."""
    entrance = _membership(wanted)
    if not wanted.skip_hash_check:
        check_digest(path)
    with image_at(path) as image:
        backend = member.fill(wanted.backend, image, progress)
    try:
        then(backend)
        entries = _founding_entries(entrance)
        _change(backend, entrance, len(entries), wanted.bump_revision)
        view = backend.read()
        version = (view.get(CLUSTER, CLUSTER_VERSION) or b"").decode()
        view.close()
    finally:
        backend.close()
    voters = tuple(one.id for one in entrance.members)
    snapshot = Snapshot(len(entries), 1, ConfState(voters), encode_membership(entrance.members, (), version))
    member.write_log(
        Metadata(entrance.ourselves.id, entrance.cluster_id),
        HardState(1, voters[0], len(entries)),
        snapshot,
        entries,
    )


def has_digest(path: str) -> bool:
    """Return whether a database file ends with a SHA-256 digest, judging by its size."""
    return os.path.getsize(path) % _SECTOR_BYTES == DIGEST_BYTES


def check_digest(path: str) -> None:
    """
    Check the SHA-256 at the end of a snapshot.

    Raises:
        MemberError: There is none, or it is that of other bytes.
        OSError: The disk refused.
    """
    size = os.path.getsize(path)
    if not has_digest(path):
        with image_at(path):  # or it says what is wrong with the file
            raise MemberError("snapshot missing hash but --skip-hash-check=false")
    digest = sha256()
    with open(path, "rb") as file:
        left = size - DIGEST_BYTES
        while left:
            piece = file.read(min(_PIECE_BYTES, left))
            if not piece:
                raise MemberError(f"{path} became shorter while it was read")
            digest.update(piece)
            left -= len(piece)
        expected = file.read(DIGEST_BYTES)
    if digest.digest() != expected:
        raise MemberError(
            f"expected sha256 {_listed(expected)}, got {_listed(digest.digest())}: {path} was changed"
        )


def _listed(data: bytes) -> str:
    return f"[{' '.join(map(str, data))}]"


def _founding_entries(entrance: JoinInfo) -> list[Entry]:
    """One change for each founder, with which the logs of all of them begin."""
    entries = []
    for index, founder in enumerate(entrance.members, 1):
        kind, data = encode_change(ConfChange(0, ConfChangeType.ADD_NODE, founder.id, founder.to_json()))
        entries.append(Entry(1, index, data, kind))
    return entries


def _change(backend: IBackend, entrance: JoinInfo, index: int, bump: int) -> None:
    """Have the store be that of the new cluster."""
    view = backend.read()
    try:
        members: dict[bytes, bytes | None] = dict.fromkeys(_keys(view, MEMBERS))
        removed: dict[bytes, bytes | None] = dict.fromkeys(_keys(view, MEMBERS_REMOVED))
        last = (
            max((revisions.main_of(key) for key, _ in view.range(KEY, b"", None)), default=1) if bump else 0
        )
    finally:
        view.close()
    members |= {b"%x" % founder.id: founder.to_json() for founder in entrance.members}
    meta: dict[bytes, bytes | None] = {
        CONSISTENT_INDEX: index.to_bytes(8, "big"),
        TERM: (1).to_bytes(8, "big"),
    }
    records: dict[bytes, bytes | None] = {}
    if bump:
        # An empty record has the new revision; a compaction there lets no client ask for older ones.
        records[revisions.record_key(last + bump, 0)] = b""
        meta[SCHEDULED_COMPACT] = revisions.record_key(last + bump, 0)
    links: dict[bytes, bytes | None] = {APPLIERS: None}  # the new members have not agreed on any
    backend.write({MEMBERS: members, MEMBERS_REMOVED: removed, CLUSTER: links, META: meta, KEY: records})


def _keys(view: IReadTransaction, bucket: bytes) -> list[bytes]:
    return [key for key, _ in view.range(bucket, b"", None)]
