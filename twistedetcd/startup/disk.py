"""
Opens a member's WAL, snapshots and backend, and checks that they are consistent.

The WAL is opened first, because its lock protects the other files. It is read from the newest snapshot that
it records; the backend's applied index must lie between that snapshot and the WAL's end. Unrecorded snapshots
are skipped and corrupt ones are set aside. Any other inconsistency is an error.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf

from google.protobuf.message import DecodeError
from twisted.internet.defer import execute
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from twistedetcd.apply.state import ReplicatedState, StateSettings, load_state
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.cluster.member import cluster_id
from twistedetcd.cluster.members import Cluster, Member, member_id
from twistedetcd.cluster.version import NEWEST_SERVER_VERSION, Version, check_version_not_older
from twistedetcd.config import Config
from twistedetcd.config.flagtable import DEFAULT_PEER_URL
from twistedetcd.errors import (
    DataDamagedError,
    DataMissingError,
    MemberError,
    WALCorruptError,
    WALSnapshotError,
)
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.files.history import discard_history
from twistedetcd.files.identity import discard_used_identity, read_identity
from twistedetcd.files.probe import measure_median_fsync_seconds
from twistedetcd.files.set_aside import remove_damaged_copies_for_space
from twistedetcd.files.space import (
    WAL_RESERVE_BYTES,
    free_space_reserve_bytes,
    missing_space_bytes,
    require_free_space,
)
from twistedetcd.interfaces import (
    IWAL,
    Batch,
    IBackend,
    IBoundedWAL,
    IFiles,
    IReadOnlyWALFactory,
    LogOptions,
    Recovered,
    RunInThread,
    Work,
)
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import Entry, HardState, Snapshot
from twistedetcd.record_checksum import RecordChecksum
from twistedetcd.schema import META, RECORD_CHECKSUM
from twistedetcd.server.bootstrap import (
    ConsistentIndex,
    RaftSettings,
    check_advertised_urls,
    check_backend_lists_member,
    check_wal_covers_backend,
    consistent_index_records,
    is_member_at_index,
    new_raft,
    read_consistent_index,
    restore_raft,
)
from twistedetcd.server.consensus.catch_up_log import CatchUpLog
from twistedetcd.server.force_new_cluster import force_new_cluster
from twistedetcd.server.storage.snapshot_transfer import LoadedState
from twistedetcd.server.storage.staged_store import StagedStore
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.snap.images import DBSnapshotFiles
from twistedetcd.snap.stores import DBSnapshotStore
from twistedetcd.startup.host import ReceivedStoreFinder
from twistedetcd.startup.initial_cluster import JoinInfo, compute_bootstrap_join_info
from twistedetcd.startup.nearby_data import check_nearby_data
from twistedetcd.startup.store.detection import read_active_store_marker
from twistedetcd.startup.store.presence import absent_store_error, is_store_absent
from twistedetcd.startup.store.replacement import ReplacementStore
from twistedetcd.startup.voters import (
    build_membership_repair_batch,
    check_conf_state_repairable,
    conf_state_from_membership,
    conf_state_matches_membership,
    describe_conf_state_mismatch,
)
from twistedetcd.startup.wal_reading import read_committed_entries
from twistedetcd.startup.wal_selection import (
    has_default_wal,
    misplaced_wal_error,
    raise_deferred_failure,
    select_configured_wal,
)
from twistedetcd.util.latency import DISK_BUSY_PERIOD_SECONDS, INLINE_FSYNC_SECONDS_MAX
from twistedetcd.util.log_events import log_event
from twistedetcd.util.work import run_to_completion
from twistedetcd.wire import Metadata, decode_metadata, encode_metadata

LEASE_CHECKPOINT_SECONDS = 300.0  # how often the remaining TTL of a long lease is recorded, if at all
_UINT64_MAX = 2**64 - 1
_log = Logger()


class MemberDisk:
    """
    A member's open data directory: WAL, snapshots, backend, and the state loaded from them.

    Args:
        log_options: Returns the WAL options, given an existing directory on the WAL's disk.
        closers: Receives cleanup functions. Call them in reverse order, even if the constructor raises.
        joined: The cluster being joined; required if `must_join_cluster`.
        find_received_store: By default, the store is a subdirectory that ``--backend`` opens.

    Attributes:
        directory: The names of the member's files.
        initial_member: This member as its configuration describes it.
        identity: The member and cluster ids.
        snapshot: The snapshot that the WAL was read from; empty if all of it was read.
        db_snapshots: Database snapshots received from peers.
        state: The replicated state.
        consistent_index: The backend's consistent index.
        has_forced_new_cluster: Whether ``--force-new-cluster`` was applied to existing data.

    Raises:
        MemberError: The data is unreadable or inconsistent, or the cluster cannot be bootstrapped.
        DataDamagedError: The store or the WAL is damaged, or one of them was rolled back.
        DataMissingError: The store is gone, and the WAL cannot rebuild it. No new store was created.
        MemberRemovedError: The member was removed from its cluster.
        OSError: Disk I/O failed.
    """

    def __init__(
        self,
        config: Config,
        files: IFiles,
        open_backend: Callable[[str], IBackend],
        log_options: Callable[[str], LogOptions],
        closers: list[Callable[[], object]],
        joined: JoinInfo | None = None,
        find_received_store: ReceivedStoreFinder | None = None,
    ) -> None:
        self._find_received_store = find_received_store or partial(
            ReplacementStore.find_snapshot, config.backend
        )
        self._config = config
        self._file_system = files
        self._cleanup_callbacks = closers
        self._configured_wal_plugin = log = select_configured_wal(config, files)
        self._wal_dir = log.directory
        self.directory = directory = DataDirectory(config.data_dir, config.wal_dir, files)
        self._snap_dir = directory.store.path
        # A new member that must not start is refused before anything is created.
        directory.reject_unfinished_restore(has_wal=log.exists())
        join_info = None if log.exists() else _resolve_join_info(config, joined)
        if join_info is None:
            log.factory.check_free(files, self._wal_dir)
        else:
            log.check_wal_plugin()
        if config.initial_cluster_state != "auto":
            if join_info is not None:
                check_nearby_data(config, files)
        elif not config.force_new_cluster:
            # A member that replays the leader's log receives no snapshot, but stops on a full disk.
            for path in filter(files.exists, (directory.path, self._wal_dir)):
                missing_bytes = missing_space_bytes(files, path, WAL_RESERVE_BYTES)
                remove_damaged_copies_for_space(files, path, missing_bytes)
        directory.create()
        self._wal_options = log_options(
            self._wal_dir if files.exists(self._wal_dir) else directory.wal_parent_directory
        )
        self.initial_member = join_info.local_member if join_info is not None else _member_from_config(config)
        self.snapshots = SnapshotFiles(files, self._snap_dir, sync=not config.unsafe_no_fsync)
        self.snapshot = Snapshot()
        # The WAL is opened first and closed last: its lock also protects the backend.
        self._recovered_wal_contents: Recovered | None = None
        self._wal: IWAL | None = None
        closers.append(self._close_wal)
        if join_info is None:
            self._recovered_wal_contents = self._open_wal_and_backend(open_backend)
            directory.remove_staging_marker()
        else:
            self.identity = Metadata(join_info.local_member.id, join_info.cluster_id)
            self._open_backend(open_backend)
        self._load_backend_state()
        self.has_forced_new_cluster = config.force_new_cluster and join_info is None
        if self._recovered_wal_contents is not None:
            self._check_wal_matches_backend(self._recovered_wal_contents)
            if config.force_new_cluster:
                self._force_new_cluster(self._recovered_wal_contents)
            # Last, because a forced repair is safe only once the other members' removal is durable.
            self._repair_raft_configuration(self._recovered_wal_contents)
        else:
            self._create_wal()

    @property
    def backend_directory(self) -> str:
        """The directory that contains the backend's files."""
        return self._snap_dir

    @property
    def wal(self) -> IWAL:
        """The WAL, open for writing."""
        assert self._wal is not None, "not opened"
        return self._wal

    @property
    def recovered(self) -> Recovered:
        """The content of an existing WAL; available until `raft` is called."""
        assert self._recovered_wal_contents is not None, "the WAL is new, or raft has taken its entries"
        return self._recovered_wal_contents

    def read_earlier_entries(self, first_index: int, bytes_max: int) -> list[Entry]:
        """
        Return the entries from an index up to those in `recovered`, or none if the WAL lacks one.

        This may replace `wal`, so call it before anything else uses that.
        """
        recovered, log = self._recovered_wal_contents, self._configured_wal_plugin
        last = (recovered and recovered.left_out) or (self.snapshot.index, self.snapshot.term)
        if first_index > last[0]:
            return []
        must_reopen = not IReadOnlyWALFactory.providedBy(log.factory)
        if must_reopen:
            self.wal.close()  # Meanwhile, the backend's lock keeps other members out.
        try:
            entries = read_committed_entries(log, first_index, last, bytes_max)
        except (OSError, MemberError) as error:
            log_event(_log.warn, "cannot read unarchived entries from the WAL", error=str(error))
            entries = []
        if must_reopen:
            self._recovered_wal_contents = self._open_wal(lambda: self.consistent_index.index)
        return entries

    def require_snapshot_space(self, missing_bytes: int, snapshot_bytes: int) -> None:
        """Raise `MemberError` unless the rest of a snapshot fits, if necessary in place of damaged data."""
        files, reserve_bytes = self._file_system, free_space_reserve_bytes(snapshot_bytes)
        lacking_bytes = missing_space_bytes(files, self._snap_dir, missing_bytes + reserve_bytes)
        if lacking_bytes:
            remove_damaged_copies_for_space(files, self.directory.path, lacking_bytes)
            action = "receive and install a database snapshot"
            require_free_space(files, self._snap_dir, missing_bytes, action, reserve_bytes)

    def _close_wal(self) -> None:
        if self._wal is not None:
            self._wal.close()

    def _open_wal_and_backend(self, open_backend: Callable[[str], IBackend]) -> Recovered:
        """Open both, but create a backend in place of a lost one only if it can be rebuilt."""
        store, is_absent = self.directory.store, False

        def open_existing_backend() -> int:
            nonlocal is_absent
            is_absent = is_store_absent(self._config.backend, store)
            if not is_absent:
                return self._open_backend(open_backend)
            # This is decided before the WAL is read, because the caller may try again and again.
            if (snapshots := self.snapshots.list()) and not self._has_received_snapshot(snapshots[0][0]):
                raise absent_store_error(store)
            return 0

        try:
            recovered = self._open_wal(open_existing_backend)
        except WALCorruptError:
            # Read from its start, the WAL of a member that has received a snapshot has a gap.
            wal = self._configured_wal_plugin
            if is_absent and not self.snapshots.list() and any(index for index, _ in wal.snapshots()):
                raise absent_store_error(store) from None
            raise
        if is_absent:
            if not (self.snapshot.index or _has_whole_history(recovered)):
                raise absent_store_error(store)
            if (location := read_active_store_marker(store)) is not None:
                make_directory(self._file_system, store.child(location.subdirectory))
            self._open_backend(open_backend)
        return recovered

    def _has_received_snapshot(self, index: int) -> bool:
        files = DBSnapshotFiles(self._file_system, self._snap_dir, sync=False)
        return index in files.list() or self._find_received_store(self.directory.store, index) is not None

    def _open_wal(self, applied: Callable[[], int]) -> Recovered:
        """Read the WAL from its newest recorded snapshot, calling ``applied`` once the lock is held."""
        applied_index: int | None = None
        recorded_snapshots: set[tuple[int, int]] | None = None
        for snapshot in chain(self.snapshots.load(), (Snapshot(),)):
            if (
                recorded_snapshots is not None
                and snapshot.index
                and (snapshot.index, snapshot.term) not in recorded_snapshots
            ):
                continue
            try:
                self._wal = wal = self._configured_wal_plugin.open(
                    snapshot.index, snapshot.term, self._wal_options
                )
                applied_index = applied() if applied_index is None else applied_index
                bounded = IBoundedWAL(wal, None)
                recovered = wal.read_all() if bounded is None else bounded.read_all(applied_index)
            except WALSnapshotError as error:
                self._close_wal()  # A plugin may still hold its lock.
                if not snapshot.index:
                    raise self._no_usable_snapshot_error(error) from error
                # Expected after a crash between a snapshot and its record; the WAL has all entries.
                _log.info("skipped snapshot at index {index}: {error}", index=snapshot.index, error=error)
                # The newest snapshot nearly always matches, so scan the WAL's records only now.
                if recorded_snapshots is None:
                    recorded_snapshots = self._configured_wal_plugin.snapshots()
                continue
            self.snapshot = snapshot
            break
        try:
            self.identity = decode_metadata(recovered.metadata)
        except ValueError as error:
            raise MemberError(
                f"the WAL in {self._wal_dir} has invalid member metadata; "
                "replace this member or restore a backup"
            ) from error
        return recovered

    def _no_usable_snapshot_error(self, error: WALSnapshotError) -> MemberError:
        message = (
            f"no snapshot in {self._snap_dir} is usable: {error}; replace this member or restore a backup"
        )
        if not (recorded := self._configured_wal_plugin.snapshots()):
            return MemberError(message)
        # Only the WAL's metadata tells a rolled-back volume from another member's.
        self._wal = wal = self._configured_wal_plugin.open(*max(recorded), self._wal_options)
        if not self._is_own_wal(decode_metadata(wal.read_all().metadata)):
            return MemberError(f"{message}; if --wal-dir is wrong, correct it instead")
        if is_store_absent(self._config.backend, self.directory.store):
            return absent_store_error(self.directory.store)
        return DataDamagedError(message)

    def _is_own_wal(self, identity: Metadata) -> bool:
        """Return whether it is certain that a disagreement with the store is not due to ``--wal-dir``."""
        default = DataDirectory(self.directory.path).wal
        record = read_identity(self.directory)
        owner = None if record is None else record.owner
        if os.path.realpath(self._wal_dir) == os.path.realpath(default):
            return owner in (None, identity)
        return owner == identity and not has_default_wal(self.directory)

    def _create_wal(self) -> None:
        if self.consistent_index.index:
            if has_default_wal(self.directory):
                raise misplaced_wal_error(self.directory)
            raise MemberError(
                f"{self._snap_dir} holds a store, but {self._wal_dir} holds no WAL; "
                "check --wal-dir, or replace this member"
            )
        discard_history(self.directory)
        discard_used_identity(self.directory)
        self._wal = self._configured_wal_plugin.create(encode_metadata(self.identity), self._wal_options)

    def _check_wal_matches_backend(self, recovered: Recovered) -> None:
        """Check that the WAL and backend belong to the same member, and that it was not removed."""
        try:
            check_wal_covers_backend(self.consistent_index, self.snapshot.index, recovered.entries)
        except MemberError as error:
            if not (self.backend.durable and self._is_own_wal(self.identity)):
                raise
            kind = DataDamagedError if self.consistent_index.index else DataMissingError
            raise kind(*error.args) from error
        node_id = self.identity.node_id
        try:
            log = [*recovered.changes, *recovered.entries]
            known = is_member_at_index(node_id, self.snapshot, log, self.consistent_index.index)
        except ConfChangeError as error:
            raise self._inconsistent_wal_error(error) from error
        if known or self.cluster.is_removed(node_id):
            check_backend_lists_member(self.cluster, node_id)
        advertised = self._config.initial_advertise_peer_urls
        # The default URL identifies no member, and a forced new cluster has no other members.
        if advertised != (DEFAULT_PEER_URL,) and not self._config.force_new_cluster:
            check_advertised_urls(self.cluster, node_id, advertised)
            listed = self.cluster.member(node_id)
            if listed is not None and not set(listed.peer_urls) & set(advertised):
                _log.warn(
                    "the member list has this member at {listed}, not at {advertised}; unless peers reach it "
                    "there, run `etcdctl member update {id} --peer-urls={advertised}`",
                    listed=",".join(listed.peer_urls),
                    advertised=",".join(advertised),
                    id=f"{node_id:x}",
                )

    def _repair_raft_configuration(self, recovered: Recovered) -> None:
        """Make the stored raft configuration that of the membership, or refuse to if that is unsafe."""
        mark, snapshot = self.consistent_index, self.snapshot
        if not mark.index:
            return
        # Until an entry is applied after a snapshot, raft starts from the snapshot's configuration.
        last = snapshot if snapshot.index == mark.index else mark
        required_conf_state = conf_state_from_membership(self.cluster)
        if not conf_state_matches_membership(last.conf_state, self.cluster):
            if not self._config.force_new_cluster:
                applied = [one for one in (*recovered.changes, *recovered.entries) if one.index <= mark.index]
                try:
                    check_conf_state_repairable(
                        last.conf_state, self.cluster, snapshot, applied, self._config.data_dir
                    )
                except ValueError as error:
                    raise self._inconsistent_wal_error(error) from error
            _log.warn(
                "repairing the raft configuration: {difference}",
                difference=describe_conf_state_mismatch(last.conf_state, self.cluster),
            )
            if last is snapshot:
                self.snapshot = snapshot._replace(conf_state=required_conf_state)
                self.snapshots.save(self.snapshot)
        if (mark.term, mark.conf_state) != (last.term, required_conf_state):
            for key, value in consistent_index_records(last.index, last.term, required_conf_state).items():
                self.pending.put(META, key, value)
            batch = self.pending.seal()
            assert batch is not None, "the open batch has operations"
            self.backend.write(batch)
            self.pending.drop_committed_batch()
            mark.read()

    def _snapshot_membership_repairs(self, image: DBSnapshotReader, snapshot: Snapshot | None) -> Batch:
        """Return the records that make a received database agree with its raft snapshot."""
        try:
            if snapshot is not None:
                return build_membership_repair_batch(snapshot, image.pairs)
            for index, term in self.snapshots.list():
                if index == image.consistent_index:
                    return build_membership_repair_batch(self.snapshots.read(index, term), image.pairs)
        except ValueError as error:
            raise MemberError(
                f"the snapshot at index {image.consistent_index} in {self._snap_dir} is damaged: {error}; "
                "replace this member"
            ) from error
        return {}  # The file was set aside as corrupt; `_repair_raft_configuration` examines the result.

    def _force_new_cluster(self, recovered: Recovered) -> None:
        """Append the removal of all other members to the WAL, before raft is created."""
        local_member = _member_from_config(self._config)._replace(id=self.identity.node_id)
        try:
            state, entries = force_new_cluster(
                local_member,
                self.cluster,
                self.consistent_index.index,
                recovered.hard_state,
                recovered.entries,
            )
        except (ConfChangeError, ValueError) as error:
            raise self._inconsistent_wal_error(error) from error
        if not entries:
            return
        # Reopen the WAL without threads, so that the save completes synchronously.
        self.wal.close()
        inline_options = replace(self._wal_options, run_sync=None, run_in_worker=execute)
        snapshot = self.snapshot
        with closing(self._configured_wal_plugin.open(snapshot.index, snapshot.term, inline_options)) as wal:
            wal.read_all()
            raise_deferred_failure(wal.save(state, entries))
        _log.warn(
            "forced a new cluster with {id} as its only member; new entries start at index {index}",
            id=f"{local_member.id:x}",
            index=entries[0].index,
        )
        # Reading the WAL also makes it durable.
        self._recovered_wal_contents = self._open_wal(lambda: self.consistent_index.index)

    def _inconsistent_wal_error(self, error: Exception) -> MemberError:
        return MemberError(f"the WAL in {self._wal_dir} is inconsistent: {error}")

    def _open_backend(self, open_backend: Callable[[str], IBackend]) -> int:
        """Open the backend and return its consistent index."""
        self.backend = backend = ChecksummedBackend(open_backend(self._snap_dir), self._snap_dir)
        self._cleanup_callbacks.append(backend.close)
        view = backend.read()
        self._applied_index, _, _ = read_consistent_index(view.get)
        view.close()
        return self._applied_index

    def _load_backend_state(self) -> None:
        backend = self.backend
        self.db_snapshots = DBSnapshotStore(
            self._file_system,
            self._snap_dir,
            not self._config.unsafe_no_fsync,
            self._snapshot_membership_repairs,
            lambda: backend.path,
        )
        if self.snapshot.index > self._applied_index:
            self._switch_to_received_store()
        self.db_snapshots.recover(backend, self.snapshot.index, self._applied_index)
        self.pending = pending = WriteBuffer(backend)
        self._cleanup_callbacks.append(pending.close)
        self.consistent_index = ConsistentIndex(pending)
        try:
            self.state = state = self._load_verified_state()
            self.store, self.lessor, self.cluster = state.store, state.lessor, state.cluster
            _report_missing_leases(state.missing_lease_ids)
            if self.cluster.version:
                check_version_not_older(NEWEST_SERVER_VERSION, Version.parse(self.cluster.version))
        except (ValueError, DecodeError) as error:
            # Records that have passed their checksum are as they were written, perhaps by a newer release.
            kind = MemberError if pending.get(META, RECORD_CHECKSUM) else DataDamagedError
            raise kind(
                f"the backend in {self._snap_dir} is damaged: {error}; "
                "replace this member or restore a backup"
            ) from error

    def _switch_to_received_store(self) -> None:
        """Finish installing a snapshot, if the member stopped after the WAL had recorded it."""
        files = self._find_received_store(self.directory.store, self.snapshot.index)
        if files is None:
            return
        store = StagedStore(files)
        with closing(store):
            with closing(store.open().read()) as view:
                index, _, _ = read_consistent_index(view.get)
            if index == self.snapshot.index:
                files.make_active()
                store.put_in_use(self.backend, execute)
                self._applied_index = index

    def _load_verified_state(self) -> ReplicatedState:
        """Load the state and verify the store's checksum, reading each revision only once."""
        revisions = RecordChecksum()
        try:
            state = run_to_completion(
                load_state(self.pending, self._state_settings, revisions.add_revisions_reading_ahead)
            )
        except Exception:
            self.backend.verify()  # Damage can cause any error, and must be reported as damage.
            raise
        self.backend.verify(revisions)
        return state

    def reload(self, backend: IBackend) -> Work[LoadedState]:
        """
        Load the state in the new backend of a received snapshot.

        Raises:
            BackendError: The backend is corrupt.
            MemberError: The snapshot's raft configuration does not match its membership.
        """
        pending = WriteBuffer(backend)
        try:
            _check_received_snapshot(pending)
            loaded = yield from load_state(pending, self._state_settings)
        except BaseException:
            pending.close()
            raise

        def activate() -> tuple[int, int]:
            self.state.replace_with(loaded)
            self.consistent_index.read()
            return self.consistent_index.index, self.consistent_index.term

        return LoadedState(activate, pending.close)

    @property
    def _state_settings(self) -> StateSettings:
        config = self._config
        checkpoint_seconds = LEASE_CHECKPOINT_SECONDS if config.lease_checkpoint else None
        return StateSettings(
            config.lease_ttl_min_seconds,
            checkpoint_seconds,
            config.compaction_batch_limit,
            config.max_learners,
        )

    def raft(
        self,
        randrange: Callable[[int], int],
        formed_with: Sequence[Member] = (),
        log: CatchUpLog | None = None,
    ) -> tuple[RawNode, MemoryStorage]:
        """
        Create or restore the raft state machine.

        Args:
            randrange: Behaves like `random.randrange`.
            formed_with: The initial members, if this is one of them and the cluster formed itself.
            log: Receives the entries; see `RaftSettings`.
        """
        settings = RaftSettings(self._config.election_ticks, self._config.pre_vote, randrange, log)
        recovered, node_id = self._recovered_wal_contents, self.identity.node_id
        # An initial member's first save has a term; without it, bootstrapping again is safe.
        is_log_empty = recovered is None or not recovered.hard_state.term
        if is_log_empty and cluster_id([one.id for one in formed_with]) == self.identity.cluster_id:
            [local_member] = [one for one in formed_with if one.id == node_id]
            return new_raft(local_member, settings, formed_with)
        if is_log_empty and self._config.initial_cluster_state == "new":
            initial_cluster = compute_bootstrap_join_info(self._config)
            if self.identity != (initial_cluster.local_member.id, initial_cluster.cluster_id):
                raise MemberError(
                    f"the WAL in {self._wal_dir} is empty and belongs to member {node_id:x}, which the flags "
                    "do not describe: restart with the original flags, or remove the WAL"
                )
            return new_raft(initial_cluster.local_member, settings, initial_cluster.members)
        state, entries = (HardState(), []) if recovered is None else (recovered.hard_state, recovered.entries)
        start_snapshot = self.snapshot
        if recovered is not None and recovered.left_out is not None:
            start_snapshot = Snapshot(*recovered.left_out, self.consistent_index.conf_state)
        self._recovered_wal_contents = None  # raft keeps what it needs
        try:
            return restore_raft(node_id, start_snapshot, state, entries, self.consistent_index, settings)
        except InvariantError as error:
            raise self._inconsistent_wal_error(error) from error


def _has_whole_history(recovered: Recovered) -> bool:
    """Return whether replaying a WAL that was read from its start rebuilds the store."""
    first_snapshot = min((one.index for one in recovered.snapshots if one.index), default=0)
    # A restored member's keys are in no entry: its first snapshot follows only membership changes.
    return not first_snapshot or any(
        entry.index <= first_snapshot and not entry.type for entry in recovered.entries
    )


def _report_missing_leases(lease_ids: Sequence[int]) -> None:
    if lease_ids:
        _log.error(
            "{count} keys have a lease that does not exist, such as {lease:x}; "
            "they are kept without a lease and will not expire",
            count=len(lease_ids),
            lease=lease_ids[0] & _UINT64_MAX,
        )


def _check_received_snapshot(pending: WriteBuffer) -> None:
    cluster = Cluster(pending)
    cluster.restore()
    index, _, configuration = read_consistent_index(pending.get)
    if not conf_state_matches_membership(configuration, cluster):
        raise MemberError(
            f"the leader's snapshot at index {index} is inconsistent: "
            f"{describe_conf_state_mismatch(configuration, cluster)}; upgrade or replace the leader, "
            "then restart this member"
        )


def is_data_locked_error(error: MemberError) -> bool:
    """Return whether `MemberDisk` failed because the WAL or the backend is locked."""
    return isinstance(error.__cause__, BlockingIOError)


def is_first_start(config: Config, files: IFiles) -> bool:
    """Return whether the member has no WAL yet."""
    return not select_configured_wal(config, files).exists()


def must_join_cluster(config: Config, files: IFiles) -> bool:
    """Return whether the member has no WAL yet and is configured to join an existing cluster."""
    return config.initial_cluster_state == "existing" and is_first_start(config, files)


def _resolve_join_info(config: Config, joined: JoinInfo | None) -> JoinInfo:
    if config.initial_cluster_state == "new":
        return compute_bootstrap_join_info(config)
    if joined is None:
        raise MemberError(
            "cannot join with --initial-cluster-state=existing: no member list was fetched from the "
            "cluster; check the peer URLs in --initial-cluster"
        )
    return joined


def _member_from_config(config: Config) -> Member:
    urls = config.initial_advertise_peer_urls
    return Member(member_id(urls, config.initial_cluster_token), urls, name=config.name)


def log_options(
    config: Config,
    files: IFiles,
    clock: IReactorTime,
    run_in_worker: RunInThread,
    run_sync: RunInThread,
    disk_busy: Callable[[], bool],
    directory: str,
) -> LogOptions:
    """
    Return the WAL options. With ``--fsync-in=auto``, block to measure fsync latency in ``directory``.

    Args:
        run_sync: Runs WAL fsyncs on a dedicated thread, because clients wait for them.
        disk_busy: Returns whether heavy background writes may slow down an fsync.
    """
    return LogOptions(
        run_in_worker=run_in_worker,
        run_sync=None if config.fsync_in == "reactor" or config.unsafe_no_fsync else run_sync,
        disk_busy=disk_busy,
        busy_until=_force_threaded_fsync_until(config, files, clock, directory),
        unsafe_no_sync=config.unsafe_no_fsync,
        seconds=clock.seconds,
    )


def _force_threaded_fsync_until(config: Config, files: IFiles, clock: IReactorTime, directory: str) -> float:
    """Return the time until which all fsyncs use a thread; afterwards measured latency decides."""
    if config.fsync_in != "auto" or config.unsafe_no_fsync:
        return inf if config.fsync_in == "thread" else -inf
    try:
        seconds = measure_median_fsync_seconds(files, directory, clock.seconds)
    except OSError:
        return -inf  # the WAL will hit the same error and report the file
    is_slow = seconds > INLINE_FSYNC_SECONDS_MAX
    _log.info(
        "WAL fsync takes {milliseconds} ms; running it in {place}",
        milliseconds=round(seconds * 1000, 3),
        place="a thread, while the disk is slow" if is_slow else "the reactor, unless the disk is busy",
    )
    return clock.seconds() + DISK_BUSY_PERIOD_SECONDS if is_slow else -inf
