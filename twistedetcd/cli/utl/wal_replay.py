"""Applies the entries of a stopped member's WAL to its store, and records a raft snapshot after them."""

from collections.abc import Callable

from twistedetcd.backup.replay import PluginLoader, ReplayStateMachine
from twistedetcd.cluster.legacytree import encode_membership
from twistedetcd.interfaces import ISegmentedWAL
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.member_data.voters import conf_state_from_membership
from twistedetcd.member_data.wal_selection import raise_deferred_failure
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.types import ConfChange, Entry, Snapshot


def apply_wal_entries(
    disk: MemberDisk, plugins: PluginLoader, must_stop_at: Callable[[Entry], bool] = lambda entry: False
) -> None:
    """Durably apply the unapplied ``disk.recovered.entries``, membership changes included."""
    machine = ReplayStateMachine(disk.backend, disk.state, plugins)
    for entry in disk.recovered.entries:
        if entry.index <= disk.consistent_index.index:
            continue
        if must_stop_at(entry):
            break
        if entry.type and isinstance(change := decode_conf_change(entry), ConfChange):
            disk.cluster.apply(change)
            machine.conf_state = conf_state_from_membership(disk.cluster)
        machine.apply(entry)
    machine.flush()
    disk.consistent_index.read()


def save_raft_snapshot(disk: MemberDisk) -> None:
    """Record a raft snapshot at the applied index, with the membership in etcd's format."""
    cluster, state = disk.cluster, disk.recovered.hard_state
    mark = disk.consistent_index
    position = mark.index, mark.term, mark.conf_state
    is_at_log_end = mark.index > disk.snapshot.index and mark.index == disk.recovered.entries[-1].index
    if is_at_log_end and (segmented := ISegmentedWAL(disk.wal, None)) is not None:
        # etcd skips entries up to its snapshot, and so would revive later ones that those have overwritten.
        raise_deferred_failure(segmented.cut_for_snapshot())
    disk.snapshots.save(
        Snapshot(*position, encode_membership(cluster.members, cluster.removed, cluster.version))
    )
    raise_deferred_failure(
        disk.wal.save_snapshot(*position, state._replace(commit=max(state.commit, mark.index)))
    )
