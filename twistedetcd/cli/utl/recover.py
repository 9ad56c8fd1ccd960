"""Recovery from quorum loss: the member with the most up-to-date log becomes a single-member cluster."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from twistedetcd.cli.utl.logs import read_wal
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.cli.utl.stores import require_twistedetcd_store
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.server.bootstrap import read_consistent_index
from twistedetcd.startup.auto.damage import discard_damage
from twistedetcd.startup.store.reading import open_backend_for_reading
from twistedetcd.wire import decode_metadata


class SurvivingMember(NamedTuple):
    """A surviving member.  Instances sort by how up to date their logs are, as in a raft election."""

    last_term: int
    last_index: int
    applied_index: int
    directory: str
    member: Member
    other_members: tuple[Member, ...]
    cluster_id: int


def read_surviving_member(data_dir: str) -> SurvivingMember:
    """
    Read a stopped member's log position and cluster membership.

    Raises:
        MemberError: The member is running, or its WAL or database is corrupt or missing.
    """
    directory, location = require_twistedetcd_store(data_dir)
    with open_backend_for_reading(directory, location) as backend, closing(backend.read()) as view:
        applied, term, _ = read_consistent_index(view.get)
        cluster = Cluster.read(view)
    recovered = read_wal(DataDirectory(data_dir).wal, 0)
    member_id, cluster_id = decode_metadata(recovered.metadata)
    member = cluster.member(member_id)
    if member is None:
        raise MemberError(
            f"{data_dir} belongs to member {member_id:x}, which is not in its own member list; "
            "run the recovery without this directory"
        )
    if recovered.entries:
        term, last = recovered.entries[-1].term, recovered.entries[-1].index
    else:
        last = applied
    others = tuple(one for one in cluster.members if one.id != member_id)
    return SurvivingMember(term, last, applied, data_dir, member, others, cluster_id)


def recover_from_quorum_loss(data_dirs: Sequence[str], confirmed: bool) -> list[str]:
    """
    Find the most up-to-date member and make it a single-member cluster.

    Args:
        data_dirs: The data directories of the surviving members, which must be stopped.
        confirmed: Perform the recovery; if false, this is a dry run.

    Returns:
        The lines of a report with each member's state and the next steps.

    Raises:
        MemberError: A data directory cannot be read, or the directories belong to different clusters.
    """
    survivors = sorted(map(read_surviving_member, data_dirs), reverse=True)
    if len({one.cluster_id for one in survivors}) > 1:
        owners = ", ".join(f"{one.directory} to {one.cluster_id:x}" for one in survivors)
        raise MemberError(
            f"the data directories belong to different clusters: {owners}; "
            "pass directories of one cluster only"
        )
    lines = [
        f"{one.directory}: member {one.member.id:x} ({one.member.name}), log to entry {one.last_index} of "
        f"term {one.last_term}, {one.applied_index} applied"
        for one in survivors
    ]
    best = survivors[0]
    removed_members = (
        ", ".join(f"{one.id:x} ({one.name})" for one in best.other_members) or "removing any member"
    )
    if not confirmed:
        return [
            *lines,
            f"With --yes {best.directory} becomes a single-member cluster, without {removed_members}.",
            "Removed members must never restart; writes that only they have are lost.  Nothing was changed.",
        ]
    _force_new_cluster(best)
    return [
        *lines,
        f"{best.directory} is now a single-member cluster, without {removed_members}.",
        "Start it as before, without --initial-cluster unless --initial-cluster-state is auto, and add new "
        "members with empty data directories.",
    ]


def _force_new_cluster(survivor: SurvivingMember) -> None:
    """Apply ``--force-new-cluster`` to the data directory without starting a server."""
    _, location = require_twistedetcd_store(survivor.directory)
    flags = [
        f"--name={survivor.member.name}",
        f"--data-dir={survivor.directory}",
        f"--initial-advertise-peer-urls={','.join(survivor.member.peer_urls)}",
        f"--initial-cluster={','.join(f'{survivor.member.name}={url}' for url in survivor.member.peer_urls)}",
        "--force-new-cluster",
    ]
    with open_member_data_dir(location.name, flags) as disk:
        discard_damage(disk.directory)
