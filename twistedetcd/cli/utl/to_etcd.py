"""
Converts a stopped member's data directory in place into one that Go etcd starts on.

etcd parses every entry after its newest raft snapshot, even an applied one, and may send it to its peers.
A new snapshot at the applied index therefore hides the entries that only this server understands.
etcd also applies some transactions differently, so committed entries are applied here first. Later entries
must stay in the WAL, because the leader may count on them; the conversion is refused if one would harm etcd.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import closing

from google.protobuf.message import DecodeError

from twistedetcd.apply.chain import ApplierWrapper
from twistedetcd.apply.etcd_hazards import etcd_hazard_of_entry
from twistedetcd.apply.request import APPLIERS_SET, canonicalize_entry, decode, is_encoded_by_go_etcd
from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.convert import (
    StoreSizeCheck,
    accept_any_store_size,
    locate_active_store,
    write_bbolt_file,
)
from twistedetcd.cli.utl.interruptions import finish_command
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.cli.utl.wal_conversion import rewrite_wal
from twistedetcd.cli.utl.wal_replay import apply_wal_entries, save_raft_snapshot
from twistedetcd.cluster.appliers import AgreedAppliers
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.conventions.peer_urls import is_valid_etcd_peer_url
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.member_data.bbolt_file import open_bbolt_file
from twistedetcd.member_data.conversion.etcd_data import checksum, verify_copy_checksum
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.member_data.store.cleanup import remove_leftover_twistedetcd_stores
from twistedetcd.member_data.store.replacement import activate_staged_etcd_database
from twistedetcd.member_data.voters import conf_state_from_membership
from twistedetcd.member_data.wal_selection import DEFAULT_WAL, require_wal
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry
from twistedetcd.snap.stores import extra_records_for_etcd


def convert_to_etcd(
    data_dir: str,
    wal_dir: str,
    old: str,
    progress: ProgressCallback,
    check_size: StoreSizeCheck = accept_any_store_size,
    print_notice: Callable[[str], None] = lambda text: None,
) -> str:
    """
    Replace a member's backend with a bbolt file, keeping its IDs, hard state and log.

    A WAL plugin's files are replaced with segments, once nothing else can refuse the conversion.

    Args:
        data_dir: The data directory of a stopped member.
        wal_dir: Its separate WAL directory; empty for the default.
        old: The expected current backend; empty to accept any.
        progress: Called with the completed fraction, from 0 to 1.
        check_size: Checks the size of the bbolt file.
        print_notice: Called with a warning for the user.

    Returns:
        The cluster version, such as ``3.6``; empty if there is none yet.

    Raises:
        MemberError: The member is running, or its data is damaged or unusable for etcd.
        OSError: Disk I/O failed.
    """
    directory, location = locate_active_store(data_dir, old, "there is nothing to convert")
    wal_dir = DataDirectory(data_dir, wal_dir).wal
    has_segments = require_wal(directory.files, wal_dir).factory.name == DEFAULT_WAL
    temporary = directory.staged_database_path
    with open_member_data_dir(location.name, [f"--data-dir={data_dir}", f"--wal-dir={wal_dir}"]) as disk:
        unapplied = _apply_committed_entries(disk)
        _require_etcd_compatible_entries(unapplied)
        _require_parsable_peer_urls(disk.cluster)
        if disk.consistent_index.index:
            save_raft_snapshot(disk)
        with closing(disk.backend.read()) as view:
            required = extra_records_for_etcd(view)
        disk.backend.write(required)  # so that the copy can be compared record by record
        try:
            with closing(disk.backend.read()) as view:
                write_bbolt_file(view, temporary, progress, with_digest=False)
                with open_bbolt_file(temporary) as image:
                    verify_copy_checksum(checksum(image.buckets, image.pairs), view)
            check_size(os.path.getsize(temporary))
            if not has_segments:
                disk.wal.close()
                rewrite_wal(disk.directory, DEFAULT_WAL)
            finish_command()
            activate_staged_etcd_database(directory)
        finally:
            directory.files.remove(temporary)
    remove_leftover_twistedetcd_stores(directory)
    if count := sum(bool(entry.data) for entry in unapplied):
        print_notice(
            f"Warning: {count} changes are only in the WAL, and may have been acknowledged. etcd keeps them "
            "if it rejoins its cluster, but its --force-new-cluster can discard them."
        )
    return disk.cluster.major_minor_version


def _apply_committed_entries(disk: MemberDisk) -> list[Entry]:
    """Apply the entries that are known to be committed, and return the remaining ones."""
    cluster, commit = disk.cluster, disk.recovered.hard_state.commit

    def is_outcome_unknown(entry: Entry) -> bool:
        # The WAL's commit index lags after a crash, but the log of the only voter cannot be overwritten.
        if entry.index > commit and conf_state_from_membership(cluster).voters != (disk.identity.node_id,):
            return True
        if not entry.type:
            return False
        change = decode_conf_change(entry)
        # Whether a further learner is accepted depends on --max-learners, which only etcd will be given.
        return not isinstance(change, ConfChange) or (
            change.type == ConfChangeType.ADD_LEARNER_NODE and bool(cluster.learners)
        )

    apply_wal_entries(disk, _reject_applier_plugins, is_outcome_unknown)
    if cluster.is_removed(disk.identity.node_id):
        raise MemberRemovedError
    return [entry for entry in disk.recovered.entries if entry.index > disk.consistent_index.index]


def _reject_applier_plugins(appliers: str) -> Sequence[ApplierWrapper]:
    if plugins := AgreedAppliers.from_text(appliers).plugins:
        raise MemberError(f"etcd cannot run the cluster's applier plugins: {plugins}")
    return ()


def _require_parsable_peer_urls(cluster: Cluster) -> None:
    for member in cluster.members:
        for url in member.peer_urls:
            if not is_valid_etcd_peer_url(url):
                raise MemberError(
                    f"etcd cannot parse the peer URL {url!r} of member {member.id:x}: start the member, run "
                    "`etcdctl member update` or `member remove`, and convert again"
                )


def _require_etcd_compatible_entries(entries: Sequence[Entry]) -> None:
    for entry in entries:
        if entry.data and not _etcd_can_apply_entry(entry):
            raise MemberError(
                f"etcd cannot safely apply entry {entry.index} of the WAL, whose outcome this member does "
                "not know yet: start the member, wait until it is healthy, stop it cleanly, and convert again"
            )


def _etcd_can_apply_entry(entry: Entry) -> bool:
    data = entry.data
    try:
        if entry.type:
            change = decode_conf_change(entry)
            if not isinstance(change, ConfChange):
                return False
            return not change.context or all(
                map(is_valid_etcd_peer_url, Member.from_json(change.context).peer_urls)
            )
        if etcd_hazard_of_entry(data) is not None:
            return False
        return is_encoded_by_go_etcd(data) or (
            decode(data).kind != APPLIERS_SET and canonicalize_entry(data) == data
        )
    except DecodeError, ValueError:
        return False
