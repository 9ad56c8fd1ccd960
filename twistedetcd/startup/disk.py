"""
Opens everything that a member keeps on its disk, and checks that it belongs together.

A start finds some of: a log, snapshots, a backend.  The newest snapshot that the log vouches for says where
the log is read from; the backend must have applied at least that, and at most what the log holds.  Whatever
else there is, is passed over (a snapshot without its record), set aside (a damaged one), or refused.

Yours to change: how a refusal is worded.
With care: the order in which things are opened: the log's lock keeps others away from all the rest.
Never: a guess about what is missing.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from itertools import chain
from math import inf

from google.protobuf.message import DecodeError
from twisted.internet.defer import execute
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.auth.store import AuthStore
from twistedetcd.backends.replaceable import ReplaceableBackend
from twistedetcd.cluster.alarms import Alarms
from twistedetcd.cluster.members import Cluster, Member, member_id
from twistedetcd.cluster.version import Version, check_not_older
from twistedetcd.config import ETCD_VERSION, Config
from twistedetcd.config.flagtable import PEER_URL
from twistedetcd.errors import MemberError, WALSnapshotError
from twistedetcd.files.probe import median_sync_seconds
from twistedetcd.interfaces import IWAL, IBackend, IBoundedWAL, IFiles, Recovered, RunInThread, Work
from twistedetcd.lease.lessor import Lessor
from twistedetcd.mvcc.pending import Pending
from twistedetcd.mvcc.store import Store
from twistedetcd.raft.errors import ConfChangeError, InvariantError
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import HardState, Snapshot
from twistedetcd.server.bootstrap import (
    AppliedMark,
    check_identity,
    check_log_covers,
    check_place,
    is_member,
    new_raft,
    read_mark,
    restarted_raft,
)
from twistedetcd.server.force_new_cluster import force_new_cluster
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.snap.stores import Images
from twistedetcd.startup.initial_cluster import JoinInfo, initial_cluster_of
from twistedetcd.startup.wal_selection import log_of
from twistedetcd.util.work import SLICE_KEYS, finish
from twistedetcd.wal.log import BUSY_SECONDS, BUSY_SYNC_SECONDS
from twistedetcd.wal.opening import LogOptions, make_directory
from twistedetcd.wire import Metadata, decode_metadata, encode_metadata

CHECKPOINT_SECONDS = 300.0  # how often the remaining TTL of a long lease is recorded, if at all
STAGING_DIRECTORY = "member.unfinished"
"""Where restore and import build a member inside the data directory, until they rename it to ``member``."""
STAGING_MARKER = "unfinished.tmp"
"""Marks a separate WAL directory that they are writing.  Opening a WAL removes all ``*.tmp`` files."""
_UINT64 = 2**64 - 1
_log = Logger()


class Disk:
    """
    What a member has on its disk, opened: log, snapshots, backend, and the stores that live in the backend.

    Args:
        config: The member's.
        files: The file system that log and snapshots are on.
        open_backend: Opens the engine in an existing directory.
        log_options: Returns how to keep the log, given an existing directory on its disk.
        closers: Gets the functions that close it all, to be called in reverse order, also when this raises.
        joined: The member's place in the cluster that it joins; needed if `must_join`.

    Attributes:
        founder: This member as its configuration describes it, if it is new.
        identity: The ids of this member and of its cluster.
        snapshots: The snapshots.
        snapshot: The snapshot that the log was read from; an empty one for all of the log.
        images: Whole stores that come from other members.
        backend: The engine.
        pending: The overlay over it.
        store: The keys.
        lessor: The leases, and which keys they have.
        cluster: The members.
        auth: The users and roles.
        alarms: The alarms.
        mark: The last entry that the backend has applied.

    Raises:
        MemberError: It cannot be opened, or its parts do not belong together, or it cannot found the cluster
            that it should; the text is one sentence.
        MemberRemovedError: It was removed from its cluster.
        OSError: The disk refused.
    """

    def __init__(
        self,
        config: Config,
        files: IFiles,
        open_backend: Callable[[str], IBackend],
        log_options: Callable[[str], LogOptions],
        closers: list[Callable[[], object]],
        joined: JoinInfo | None = None,
    ) -> None:
        self._config = config
        self._files = files
        self._closers = closers
        self._log = log = log_of(config, files)
        self._wal_dir = log.directory
        self._snap_dir = os.path.join(config.data_dir, "member", "snap")
        # A new member that must not start is refused before anything is created.
        self._check_not_staged()
        entrance = None if log.exists() else _entrance(config, joined)
        if entrance is None:
            log.factory.check_free(files, self._wal_dir)
        else:
            log.check_kind()
        if files.exists(os.path.join(self._snap_dir, "db")):
            raise MemberError(
                f"{self._snap_dir} holds the store of an etcd: make a member of it by "
                f"`twistedetcdutl import {config.data_dir} --data-dir=NEW`"
            )
        log_parent = os.path.dirname(os.path.abspath(self._wal_dir))
        for path in (self._snap_dir, log_parent):
            make_directory(files, path)
        self._options = log_options(self._wal_dir if files.exists(self._wal_dir) else log_parent)
        self.founder = entrance.ourselves if entrance is not None else _described(config)
        self.snapshots = SnapshotFiles(files, self._snap_dir, sync=not config.unsafe_no_fsync)
        self.snapshot = Snapshot()
        # The log is opened first and closed last: its lock keeps others away from the backend, too.
        self._recovered: Recovered | None = None
        self._wal: IWAL | None = None
        closers.append(self._close_log)
        if entrance is None:
            self._recovered = self._open_log(lambda: self._open_backend(open_backend))
        else:
            self.identity = Metadata(entrance.ourselves.id, entrance.cluster_id)
            self._open_backend(open_backend)
        self._read_backend()
        if self._recovered is not None:
            self._check_whole(self._recovered)
            if config.force_new_cluster:
                self._force_new_cluster(self._recovered)
        else:
            self._create_log()

    @property
    def backend_directory(self) -> str:
        """Where the engine is."""
        return self._snap_dir

    @property
    def wal(self) -> IWAL:
        """The log, ready to save."""
        assert self._wal is not None, "not opened"
        return self._wal

    def _check_not_staged(self) -> None:
        """Refuse to bootstrap an empty member in place of one that is only partly restored."""
        paths = [os.path.join(self._config.data_dir, STAGING_DIRECTORY)]
        if not self._log.exists():
            paths.append(os.path.join(self._wal_dir, STAGING_MARKER))
        for path in filter(self._files.exists, paths):
            raise MemberError(f"a restore or import has not finished: run it again, or remove {path}")

    def _close_log(self) -> None:
        if self._wal is not None:
            self._wal.close()

    def _open_log(self, applied: Callable[[], int]) -> Recovered:
        """
        Read the log from the newest snapshot on that it vouches for, or all of it.

        Args:
            applied: Returns the last entry that the backend has applied; called once the log is locked.
        """
        applied_index: int | None = None
        vouched: set[tuple[int, int]] | None = None
        for snapshot in chain(self.snapshots.load(), (Snapshot(),)):
            if vouched is not None and snapshot.index and (snapshot.index, snapshot.term) not in vouched:
                continue
            try:
                self._wal = wal = self._log.open(snapshot.index, snapshot.term, self._options)
                applied_index = applied() if applied_index is None else applied_index
                bounded = IBoundedWAL(wal, None)
                recovered = wal.read_all() if bounded is None else bounded.read_all(applied_index)
            except WALSnapshotError as error:
                if not snapshot.index:
                    raise MemberError(f"no snapshot in {self._snap_dir} is of use, and: {error}") from error
                # As after a stop between a snapshot and its record; nothing is lost, since the log goes on.
                _log.info("Passed over the snapshot at {index}: {error}", index=snapshot.index, error=error)
                # Nearly always the newest snapshot is the right one.  If not, list the log's own, once.
                if vouched is None:
                    vouched = self._log.factory.snapshots(self._files, self._wal_dir)
                continue
            self.snapshot = snapshot
            break
        try:
            self.identity = decode_metadata(recovered.metadata)
        except ValueError as error:
            raise MemberError(f"the log in {self._wal_dir} does not say whose it is") from error
        return recovered

    def _create_log(self) -> None:
        if self.mark.index:
            raise MemberError(f"{self._snap_dir} holds a store, but {self._wal_dir} holds no log")
        self._wal = self._log.create(encode_metadata(self.identity), self._options)

    def _check_whole(self, recovered: Recovered) -> None:
        """Check that log and backend are of one member, which may go on."""
        check_log_covers(self.mark, self.snapshot.index, recovered.entries)
        number = self.identity.node_id
        try:
            log = [*recovered.changes, *recovered.entries]
            known = is_member(number, self.snapshot, log, self.mark.index)
        except ConfChangeError as error:
            raise self._contradiction(error) from error
        if known or self.cluster.is_removed(number):
            check_identity(self.cluster, number)
        advertised = self._config.initial_advertise_peer_urls
        # The default URL says nothing about the place; and a forced new cluster has no other members.
        if advertised != (PEER_URL,) and not self._config.force_new_cluster:
            check_place(self.cluster, number, advertised)

    def _force_new_cluster(self, recovered: Recovered) -> None:
        """Remove all other members by entries in the log, before raft is made from it."""
        ourselves = _described(self._config)._replace(id=self.identity.node_id)
        try:
            state, entries = force_new_cluster(
                ourselves, self.cluster, self.mark.index, recovered.hard_state, recovered.entries
            )
        except (ConfChangeError, ValueError) as error:
            raise self._contradiction(error) from error
        if not entries:
            return
        # It must be on the disk when this returns, so for once nothing of the log happens in a thread.
        self.wal.close()
        here = replace(self._options, run_sync=None, run_in_worker=execute)
        snapshot = self.snapshot
        wal = self._log.open(snapshot.index, snapshot.term, here)
        failures: list[Failure] = []
        try:
            wal.read_all()
            wal.save(state, entries).addErrback(failures.append)
        finally:
            wal.close()
        for failure in failures:
            failure.raiseException()
        _log.warn(
            "Forced a new cluster of member {id} alone: from entry {index} on the log is new",
            id=f"{ourselves.id:x}",
            index=entries[0].index,
        )
        # Reading it makes it durable.
        self._recovered = self._open_log(lambda: self.mark.index)

    def _contradiction(self, error: Exception) -> MemberError:
        return MemberError(f"the log in {self._wal_dir} contradicts itself: {error}")

    def _open_backend(self, open_backend: Callable[[str], IBackend]) -> int:
        """Open the backend; returns the last entry that it has applied."""
        self.backend = backend = ReplaceableBackend(open_backend(self._snap_dir))
        self._closers.append(backend.close)
        view = backend.read()
        self._applied_index, _, _ = read_mark(view.get)
        view.close()
        return self._applied_index

    def _read_backend(self) -> None:
        backend = self.backend
        self.images = Images(self._files, self._snap_dir, sync=not self._config.unsafe_no_fsync)
        self.images.recover(backend, self.snapshot.index, self._applied_index)
        self.pending = pending = Pending(backend)
        self._closers.append(pending.close)
        self.store = Store(pending, self._config.compaction_batch_limit)
        self.lessor = self._lessor(pending)
        self.cluster = Cluster(pending, self._config.max_learners)
        self.auth = AuthStore(pending)
        self.alarms = Alarms(pending)
        self.mark = AppliedMark(pending)
        try:
            self.lessor.restore()
            self._attach(finish(self.store.restore()))
            self.cluster.restore()
            self.auth.restore()
            self.alarms.restore()
            if self.cluster.version:
                check_not_older(Version.parse(ETCD_VERSION), Version.parse(self.cluster.version))
        except (ValueError, DecodeError) as error:
            raise MemberError(f"the backend in {self._snap_dir} is damaged: {error}") from error

    def reload(self) -> Work[Callable[[], tuple[int, int]]]:
        """
        Read the store that a snapshot has put into the backend; see
        `twistedetcd.server.storage.snapshot_transfer.Replica`.

        Raises:
            BackendError: The store does not read back; the backend is damaged.
        """
        pending = Pending(self.backend)
        try:
            store = Store(pending, self._config.compaction_batch_limit)
            lessor = self._lessor(pending)
            lessor.restore()
            lease_of = yield from store.restore()
            for count, (key, lease_id) in enumerate(lease_of.items(), 1):
                lessor.attach(key, lease_id)
                if count % SLICE_KEYS == 0:
                    yield
        except BaseException:
            pending.close()
            raise

        def put_in_place() -> tuple[int, int]:
            self.pending.become(pending)
            self.store.become(store)
            self.lessor.become(lessor)
            self.cluster.restore()
            self.auth.restore()
            self.alarms.restore()
            self.mark.read()
            return self.mark.index, self.mark.term

        return put_in_place

    def _lessor(self, pending: Pending) -> Lessor:
        checkpoint_seconds = CHECKPOINT_SECONDS if self._config.lease_checkpoint else None
        return Lessor(pending, self._config.lease_ttl_min_seconds, checkpoint_seconds)

    def _attach(self, lease_of: Mapping[bytes, int]) -> None:
        """Attach keys to their leases."""
        missing = [lease_id for key, lease_id in lease_of.items() if not self.lessor.attach(key, lease_id)]
        if missing:
            _log.error(
                "{count} keys have a lease that does not exist, such as {lease:x}; they stay without one",
                count=len(missing),
                lease=missing[0] & _UINT64,
            )

    def raft(self, draw: Callable[[int], int]) -> tuple[RawNode, MemoryStorage]:
        """Make the raft of a new member, or of the log's member; ``draw`` is a `random.randrange`."""
        ticks, pre_vote = self._config.election_ticks, self._config.pre_vote
        recovered, number = self._recovered, self.identity.node_id
        if self._config.initial_cluster_state == "new" and (
            recovered is None or not recovered.hard_state.term
        ):
            # A founder's first save has a term; if that save is lost, nothing has happened yet.
            founding = initial_cluster_of(self._config)
            if self.identity != (founding.ourselves.id, founding.cluster_id):
                raise MemberError(
                    f"the log in {self._wal_dir} is empty, and that of member {number:x}, which these flags "
                    "do not found: start it with the flags of before, or remove it"
                )
            return new_raft(founding.ourselves, ticks, pre_vote, draw, founding.members)
        state, entries = (HardState(), []) if recovered is None else (recovered.hard_state, recovered.entries)
        begin = self.snapshot
        if recovered is not None and recovered.left_out is not None:
            begin = Snapshot(*recovered.left_out, self.mark.conf_state)
        self._recovered = None  # raft keeps what it needs
        try:
            return restarted_raft(number, begin, state, entries, self.mark, ticks, pre_vote, draw)
        except InvariantError as error:
            raise self._contradiction(error) from error


def in_use(refusal: MemberError) -> bool:
    """Whether `Disk` refused since log or engine are locked, by another process or a member of this one."""
    return isinstance(refusal.__cause__, BlockingIOError)


def is_new(config: Config, files: IFiles) -> bool:
    """Whether a member has no log yet."""
    return not log_of(config, files).exists()


def must_join(config: Config, files: IFiles) -> bool:
    """Whether a member is new and joins an existing cluster, so that `Disk` needs ``joined``."""
    return config.initial_cluster_state == "existing" and is_new(config, files)


def _entrance(config: Config, joined: JoinInfo | None) -> JoinInfo:
    if config.initial_cluster_state == "new":
        return initial_cluster_of(config)
    if joined is None:
        raise MemberError("--initial-cluster-state=existing, but the members of that cluster are not known")
    return joined


def _described(config: Config) -> Member:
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
    Return how to keep the log; measures its disk, unless ``--fsync-in`` says where to sync.  Blocks.

    Args:
        config: The member's.
        files: The file system that the log is on.
        clock: For measuring.
        run_in_worker: Runs what blocks.
        run_sync: Runs syncs of the log: a thread that does nothing else, since clients wait for them.
        disk_busy: Whether threads of ours write much just now, so that a sync may take long on any disk.
        directory: An existing directory on the log's disk.
    """
    return LogOptions(
        run_in_worker=run_in_worker,
        run_sync=None if config.fsync_in == "reactor" or config.unsafe_no_fsync else run_sync,
        disk_busy=disk_busy,
        busy_until=_busy_until(config, files, clock, directory),
        unsafe_no_sync=config.unsafe_no_fsync,
        seconds=clock.seconds,
    )


def _busy_until(config: Config, files: IFiles, clock: IReactorTime, directory: str) -> float:
    """Until when all syncs run in a thread; from then on the log decides by how long they took."""
    if config.fsync_in != "auto" or config.unsafe_no_fsync:
        return inf if config.fsync_in == "thread" else -inf
    try:
        seconds = median_sync_seconds(files, directory, clock.seconds)
    except OSError:
        return -inf  # the log will meet the same error, and name the file
    is_slow = seconds > BUSY_SYNC_SECONDS
    _log.info(
        "A sync of the log takes {milliseconds} ms: it is waited for in {place}",
        milliseconds=round(seconds * 1000, 3),
        place="a thread, while it takes so long" if is_slow else "the reactor, unless the disk is busy",
    )
    return clock.seconds() + BUSY_SECONDS if is_slow else -inf
