"""Makes a cluster of one member when the majority is lost: of the one whose log goes furthest."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import NamedTuple, cast

from twisted.internet.defer import execute

from twistedetcd.cli.utl.logs import read_log
from twistedetcd.cli.utl.stores import snap_directory
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.config import parse
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import IOverlay
from twistedetcd.server.bootstrap import read_mark
from twistedetcd.startup.backend_selection import engine_of, open_backend, read_backend
from twistedetcd.startup.disk import Disk
from twistedetcd.wal.opening import LogOptions
from twistedetcd.wire import decode_metadata


class Survivor(NamedTuple):
    """A member that is left, ordered by what it knows: a leader's log has to be the last of a majority's."""

    last_term: int
    last_index: int
    applied: int
    directory: str
    member: Member
    others: tuple[Member, ...]


def look_at(data_dir: str) -> Survivor:
    """
    Read how far a member is.

    Raises:
        MemberError: It runs, or its log or its store is damaged or not there.
    """
    directory = snap_directory(data_dir)
    used = engine_of(directory)
    if used is None:
        raise MemberError(f"{data_dir} is the directory of an etcd")
    with read_backend(directory, used) as backend, closing(backend.read()) as view:
        applied, term, _ = read_mark(view.get)
        cluster = Cluster(cast(IOverlay, view))  # only read
        cluster.restore()
    recovered = read_log(os.path.join(data_dir, "member", "wal"), 0)
    number = decode_metadata(recovered.metadata).node_id
    member = cluster.member(number)
    if member is None:
        raise MemberError(f"{data_dir} is that of member {number:x}, which its cluster does not know")
    if recovered.entries:
        term, last = recovered.entries[-1].term, recovered.entries[-1].index
    else:
        last = applied
    others = tuple(one for one in cluster.members if one.id != number)
    return Survivor(term, last, applied, data_dir, member, others)


def recover(data_dirs: Sequence[str], is_meant: bool) -> list[str]:
    """
    Say which member knows most, and make it a cluster of its own.

    Args:
        data_dirs: Those of the members that are left; none of them may run.
        is_meant: Whether to do it; otherwise nothing is changed.

    Returns:
        What was found, and what is to be done next, line by line.

    Raises:
        MemberError: One of them cannot be read, or they are of different clusters.
    """
    survivors = sorted(map(look_at, data_dirs), reverse=True)
    lines = [
        f"{one.directory}: member {one.member.id:x} ({one.member.name}), log to entry {one.last_index} of "
        f"term {one.last_term}, {one.applied} applied"
        for one in survivors
    ]
    best = survivors[0]
    lost = ", ".join(f"{one.id:x} ({one.name})" for one in best.others) or "nobody"
    if not is_meant:
        return [
            *lines,
            f"With --yes {best.directory} becomes a cluster of its own, without {lost}.",
            "These must never run again, and what only they know is lost.  Nothing has been changed.",
        ]
    _force(best)
    return [
        *lines,
        f"{best.directory} is a cluster of its own now, without {lost}.",
        "Start it as before, without --initial-cluster, and add new members with empty data directories.",
    ]


def _force(survivor: Survivor) -> None:
    """As a start with ``--force-new-cluster`` does, but without serving anybody."""
    used = engine_of(snap_directory(survivor.directory))
    assert used is not None, "it was read"
    flags = [
        f"--name={survivor.member.name}",
        f"--data-dir={survivor.directory}",
        f"--initial-advertise-peer-urls={','.join(survivor.member.peer_urls)}",
        f"--initial-cluster={','.join(f'{survivor.member.name}={url}' for url in survivor.member.peer_urls)}",
        "--force-new-cluster",
    ]
    closers: list[Callable[[], object]] = []
    try:
        Disk(
            parse(flags, {}, open),
            LocalFiles(),
            partial(open_backend, used.name),
            lambda directory: LogOptions(run_in_worker=execute),
            closers,
        )
    finally:
        while closers:
            closers.pop()()
