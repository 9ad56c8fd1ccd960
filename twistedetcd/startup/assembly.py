"""
Puts a member together from its parts, to run on a given `Host`.

Only this module and ``disk.py`` name the concrete classes that every member is made of.
`twistedetcd.service` puts one member on a reactor, threads and sockets; `twistedetcd.testing` puts several on
one clock.

Yours to change: which part gets which.
With care: what happens before `EtcdServer.start`: from there on the log is written to.
Never: a clock, thread, file or random number of its own; they come with the `Host`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import cast

from twisted.internet.defer import Deferred, execute
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.api.audit import Audit, JSONLines, Log, in_debug_log
from twistedetcd.api.identity import Identity, Tokens
from twistedetcd.api.limits import UserLimits
from twistedetcd.api.methods import methods
from twistedetcd.api.passwords import Passwords
from twistedetcd.api.tokens import SignedTokens, SimpleTokens
from twistedetcd.api.watch import WatchOptions
from twistedetcd.apply.alarmed import CappedApplier, CorruptApplier
from twistedetcd.apply.auth import AuthApplier
from twistedetcd.apply.chain import Chain, Link
from twistedetcd.apply.permissions import Permissions
from twistedetcd.apply.quota import QuotaApplier
from twistedetcd.apply.request import Encoder
from twistedetcd.apply.store import StoreApplier
from twistedetcd.cluster.alarms import CORRUPT, NOSPACE
from twistedetcd.cluster.legacytree import encode_membership
from twistedetcd.cluster.members import Cluster
from twistedetcd.config import ETCD_VERSION, Config
from twistedetcd.config.retention import parse_retention
from twistedetcd.errors import MemberError, NotPrimaryError, StoppedError
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.interfaces import (
    IWAL,
    IBackend,
    IBoundedBatches,
    IBoundedWAL,
    ICallLink,
    IFiles,
    IOverlay,
    IPeerTransport,
    IReadTransaction,
    RunInThread,
)
from twistedetcd.mvcc.watch import Watches
from twistedetcd.peers.choice import NoPeers
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.turn import Turn
from twistedetcd.protocols.yielding import GiveWay, keep_on
from twistedetcd.raft.types import Message, Snapshot
from twistedetcd.server.autocompaction import AutoCompaction, Retention
from twistedetcd.server.bootstrap import read_mark
from twistedetcd.server.capabilities import SavedReplies
from twistedetcd.server.clocks import Clocks
from twistedetcd.server.clustering import Options
from twistedetcd.server.committer import Committer
from twistedetcd.server.defragmentation import Defragmentation, Replacement
from twistedetcd.server.exchange import Exchange
from twistedetcd.server.leases import Leases
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.quota import Quota
from twistedetcd.server.raftnode import RaftNode
from twistedetcd.server.slices import Slices
from twistedetcd.server.snapshots import Snapshots
from twistedetcd.startup.disk import Disk
from twistedetcd.startup.founding import Entrance
from twistedetcd.startup.links import Links
from twistedetcd.wal.opening import LogOptions

FIRST_IDS = 1 << 47  # the first id after a start is below this: half of the range is left to count up in
GRPC_OVERHEAD_BYTES = 512 * 1024  # what a request message may be larger than an entry
DEFAULT_QUOTA_BYTES = 2 * 1024**3


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """What a member runs on."""

    clock: IReactorTime
    """For timers, deadlines and leases: a monotonic one."""
    wall: Callable[[], float]
    """The machine's wall clock, in seconds of Unix time, to be compared with those of the other members."""
    files: IFiles
    """Where log and snapshots are."""
    open_backend: Callable[[str], IBackend]
    """Opens the engine in an existing directory."""
    log_options: Callable[[str, Callable[[], bool]], LogOptions]
    """
    Returns how to keep the log, given an existing directory on its disk, and a function that returns whether
    the engine writes so much that the disk is busy.
    """
    run_in_writer: RunInThread
    """The one thread that writes to the engine."""
    run_in_worker: RunInThread
    """Runs whatever else blocks."""
    draw: Callable[[int], int]
    """
    A `random.randrange` that nobody can guess, for election timeouts, ids that no earlier run of the member
    used, tokens and salts.
    """
    jitter: Callable[[], float]
    """A `random.random`, for what should not happen at the same time everywhere."""
    transport: IPeerTransport
    """Carries messages to the other members."""
    failed: Callable[[Failure], None]
    """Called when the member had to stop by itself."""
    joined: Entrance | None = None
    """The member's place in the cluster that it joins; see `twistedetcd.startup.disk.must_join`."""
    replacement: Callable[[str], Replacement] | None = None
    """Makes a new engine beside the one in a directory, for a defragmentation."""
    lone_polls: int = 0
    """As ``polls`` of `Turn`."""
    run_in_hasher: RunInThread = execute
    """Runs what takes a core for long: the hashes of passwords."""
    audit: Log | None = None
    """Where the audit log goes, if there is one."""
    call_links: Sequence[Callable[[EtcdServer, Identity], ICallLink]] = ()
    """Make further links of the chain around each call; they come before those of ours."""
    give_way: GiveWay = keep_on
    """As ``give_way`` of `Turn`."""


class Assembly:
    """
    One member, complete and not started yet.

    Args:
        config: The member's.
        host: What it runs on.
        closers: Gets the functions that close it, to be called in reverse order, also when this raises.

    Attributes:
        member: The member.
        turn: The end of its reactor turns.
        methods: Its gRPC methods, by path.
        has_links: Whether there is something around each call.

    Raises:
        MemberError: It cannot be put together from what is on the disk.
        OSError: The disk refused.
    """

    _log = Logger()

    def __init__(self, config: Config, host: Host, closers: list[Callable[[], object]]) -> None:
        self._config = config
        self._host = host
        clock = host.clock
        self._appliers = Links(config.applier)
        self._disk = disk = Disk(
            config,
            host.files,
            host.open_backend,
            lambda directory: host.log_options(directory, lambda: committer.busy),
            closers,
            host.joined,
        )
        raft, storage = disk.raft(host.draw)
        self.turn = Turn(clock, host.lone_polls, host.give_way)
        # Random, not the time of day: with a clock set back, an old entry could be taken for a new request.
        first = (disk.identity.node_id & 0xFFFF) << 48 | host.draw(FIRST_IDS)
        self.member = member = EtcdServer(
            clock=clock,
            identity=disk.founder._replace(
                id=disk.identity.node_id, name=config.name, client_urls=tuple(config.advertise_client_urls)
            ),
            cluster_id=disk.identity.cluster_id,
            store=disk.store,
            leases=Leases(
                clock=clock,
                lessor=disk.lessor,
                extend_seconds=config.election_timeout_ms / 1000,
                retry_seconds=request_timeout_seconds(config),
            ),
            watches=Watches(disk.store, self._receiver_failed),
            pending=disk.pending,
            cluster=disk.cluster,
            auth=disk.auth,
            alarms=disk.alarms,
            quota=self._quota(),
            alarm_disarms=config.quota_auto_disarm,
            wake=self.turn.wake,
            encoder=Encoder(first),
            request_bytes_max=config.max_request_bytes,
            request_timeout_seconds=request_timeout_seconds(config),
            election_timeout_seconds=config.election_timeout_ms / 1000,
            compaction_pause_seconds=config.compaction_sleep_interval_seconds,
            clustering=Options(
                host.transport,
                ETCD_VERSION,
                config.strict_reconfig_check,
                self.turn.hurry,
                config.initial_election_tick_advance,
                self._appliers.wanted,
                config.downgrade_check_time_seconds,
                self._saved_capabilities(),
            ),
            failed=host.failed,
        )
        member.applying.times.slow_seconds = config.warning_apply_duration_seconds
        member.late.late_seconds = config.warning_unary_request_duration_seconds
        self.turn.before_writing(member.flush)
        mark, wal = disk.mark, disk.wal
        self._committer = committer = Committer(
            clock=clock,
            pending=disk.pending,
            backend=disk.backend,
            run_in_writer=host.run_in_writer,
            stamp=lambda: mark.write(
                member.applied_index, member.applied_term, member.clustering.configuration
            ),
            failed=member.failed,
            interval_seconds=config.backend_batch_interval_seconds,
            operations_max=self._batch_limit(),
        )
        self._node = node = RaftNode(
            clock=clock,
            raft=raft,
            storage=storage,
            wal=wal,
            tick_seconds=config.tick_seconds,
            apply=member.applying.apply,
            failed=member.failed,
            next_context=first,
            catch_up_entries=config.snapshot_catchup_entries,
            peers=self,
        )
        self._exchange = Exchange(
            backend=disk.backend,
            committer=committer,
            images=disk.images,
            snapshotter=disk.snapshots,
            slices=Slices(clock),
            run_in_writer=host.run_in_writer,
            run_in_worker=host.run_in_worker,
            mark=lambda view: read_mark(view.get),
            membership=_stored_membership,
            replica=disk,
            replaced=self._replaced,
            applied=lambda: member.applied_index,
            seconds=clock.seconds,
        )
        member.defragmentation = self._make_defragmentation()
        member.answered = self.turn.answered
        node.on_applied.append(self.turn.write_out)
        self._clocks = Clocks(clock, host.wall, member.clustering.peers, member.clustering.others)
        closers.append(self._clocks.stop)
        self._snapshots = Snapshots(
            clock=clock,
            snapshotter=disk.snapshots,
            wal=wal,
            run_in_worker=host.run_in_worker,
            applied=lambda: node.applied_index,
            log_bytes=_entry_bytes(wal),
            state=lambda: Snapshot(
                node.applied_index,
                node.applied_term,
                member.clustering.configuration,
                _membership(disk.cluster),
            ),
            commit=lambda: committer.flush(mark=True),
            record=node.record_snapshot,
            purge_images=self._exchange.purge,
            failed=member.failed,
            every=config.snapshot_count if disk.backend.durable else None,
            recorded=disk.snapshot.index,
            wals_max=config.max_wals,
            snapshots_max=config.max_snapshots,
        )
        self._compaction: AutoCompaction | None = None
        retention = Retention(*parse_retention(config.auto_compaction_mode, config.auto_compaction_retention))
        if any(retention):
            self._compaction = AutoCompaction(
                clock, retention, lambda: disk.store.revision, member.propose_as_leader
            )
            closers.append(self._compaction.stop)
        if config.corrupt_check_time_seconds > 0:
            member.corruption.every(config.corrupt_check_time_seconds, member.corruption.check)
        if "CompactHashCheck=true" in config.feature_gates:
            member.corruption.every(config.compact_hash_check_time_seconds, member.corruption.check_compacted)
        tokens = self._tokens()
        closers.append(tokens.stop)
        identity = Identity(member.auth, tokens, config.client_cert_auth)
        links = self._call_links(identity)
        self.has_links = bool(links)
        self.methods: Mapping[bytes, Method] = methods(
            member,
            config.max_txn_ops,
            WatchOptions(
                config.max_request_bytes + GRPC_OVERHEAD_BYTES,
                config.watch_progress_notify_interval_seconds,
                host.jitter,
            ),
            changeable=not isinstance(host.transport, NoPeers),
            identity=identity,
            passwords=Passwords(host.run_in_hasher, config.bcrypt_cost, host.draw),
            links=links,
        )

    def _saved_capabilities(self) -> SavedReplies:
        host, path = self._host, os.path.join(self._config.data_dir, "member", "capabilities")
        # The writer is a single thread, which keeps successive saves in order.
        return SavedReplies(
            read_file(host.files, path),
            lambda content: host.run_in_writer(lambda: replace_file(host.files, path, content)),
        )

    def _quota(self) -> Quota:
        """
        The quota of the store.

        An earlier release knew none.  So a store that it has let grow beyond the default one goes on.
        """
        config, pending = self._config, self._disk.pending
        stated = config.quota_backend_bytes or DEFAULT_QUOTA_BYTES
        bytes_max: int | None = stated if stated > 0 else None
        size = pending.size_in_use_bytes()
        if not config.quota_backend_bytes and size >= stated:
            self._log.warn(
                "The store has {size} bytes, more than the default quota of {quota}, which is not applied: "
                "set --quota-backend-bytes",
                size=size,
                quota=stated,
            )
            bytes_max = None
        capacity = getattr(self._disk.backend.engine, "reduced_map_bytes", None)
        if capacity is not None and (bytes_max or capacity) > capacity * 3 // 4:
            # A full memory map stops the member, and even deleting and compacting need free pages.
            stated = bytes_max = capacity * 3 // 4
            self._log.warn("address space is limited; lowering the quota to {quota} bytes", quota=stated)
        return Quota(bytes_max, config.max_request_bytes, pending.size_in_use_bytes, stated)

    def _make_defragmentation(self) -> Defragmentation | None:
        host, disk = self._host, self._disk
        make = host.replacement
        if make is None:
            return None
        return Defragmentation(
            backend=disk.backend,
            pending=disk.pending,
            committer=self._committer,
            compacted=self.member.compactions.idle,
            replacement=lambda: make(disk.engine_directory),
            alone=self._exchange.alone,
            run_in_writer=host.run_in_writer,
            run_in_worker=host.run_in_worker,
            now=host.clock.seconds,
            failed=self.member.failed,
        )

    def _batch_limit(self) -> int:
        """The flag's, or the engine's if that is lower."""
        limit, bounded = self._config.backend_batch_limit, IBoundedBatches(self._disk.backend, None)
        return limit if bounded is None else min(limit, int(bounded.batch_operations_max))

    def _tokens(self) -> Tokens:
        signed = self._config.signed_tokens
        if signed is None:
            return SimpleTokens(self.member, self._config.auth_token_ttl, self._host.draw)
        return SignedTokens(self.member, signed, self._host.wall)

    def _call_links(self, identity: Identity) -> list[ICallLink]:
        """The links around each call, the outermost first: the audit log also sees what the others refuse."""
        host, per_second = self._host, self._config.user_requests_per_second
        links = [make(self.member, identity) for make in host.call_links]
        if host.audit is not None:
            links.append(Audit(JSONLines(host.audit), identity, host.wall, host.clock.seconds))
        if self._config.log_level == "debug":
            links.append(Audit(in_debug_log, identity, host.wall, host.clock.seconds))
        if per_second:
            links.append(UserLimits(per_second, identity, host.clock.seconds))
        return links

    def start(self) -> Deferred[None]:
        """
        Start the member.

        Returns:
            Fires when clients can be served.

        Raises:
            StoppedError: The member was stopped before that.
            Exception: The failure that stopped the member before that.
        """
        disk, member = self._disk, self.member
        self._resume_compaction()
        store = StoreApplier(
            disk.store,
            disk.lessor,
            disk.cluster,
            disk.auth,
            disk.alarms,
            member.header,
            member.compact_later,
        )
        chain = Chain(store, self._links)
        changed = (
            disk.alarms.on_changed,
            disk.auth.on_changed,
            disk.cluster.on_appliers,
            member.quota.on_near,
        )
        for told in changed:
            told.append(chain.rebuild)
        mark = disk.mark
        started = member.start(
            self._node, self._committer, self._snapshots, self._exchange, chain, mark.index, mark.term
        )
        self._clocks.start()
        if self._compaction is not None:
            self._compaction.start()
        if "InitialCorruptCheck=true" in self._config.feature_gates and mark.index:
            started.addCallback(lambda _: Deferred.fromCoroutine(member.corruption.check_own()))
            started.addErrback(self._differs)
        return started

    def _links(self) -> list[Link]:
        """The links before the store, the outermost first; see `twistedetcd.apply.chain`."""
        disk, quota = self._disk, self.member.quota
        links: list[Link] = []
        if disk.alarms.is_active(CORRUPT):
            links.append(CorruptApplier)
        if disk.alarms.is_active(NOSPACE):
            links.append(CappedApplier)
        if disk.auth.enabled:
            links.append(lambda following: AuthApplier(following, Permissions(disk.auth, disk.lessor)))
        if quota.near:
            links.append(lambda following: QuotaApplier(following, quota.spend))
        return [*links, *self._appliers.before_store(disk.cluster.appliers)]

    def _differs(self, failure: Failure) -> None:
        """Stop the member, whose store differs from the others'."""
        if failure.check(MemberError):
            self.member.failed(failure)
            raise StoppedError
        failure.raiseException()

    def _resume_compaction(self) -> None:
        store = self._disk.store
        unfinished = store.unfinished_compaction
        if unfinished is not None:
            self.member.compact_later(unfinished, store.resume_compaction(unfinished))

    def _replaced(self, put_in_place: Callable[[], tuple[int, int]]) -> None:
        self.member.replace_store(put_in_place)
        self._resume_compaction()

    # What raft's driver needs of the other members; see `twistedetcd.server.raftnode.Peers`.

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to the other members."""
        self.member.clustering.peers.send(messages)

    @property
    def shipping(self) -> bool:
        """Whether a snapshot is being sent to another member, or has just arrived there."""
        return self.member.clustering.peers.shipping

    def take_in(self, snapshot: Snapshot) -> Deferred[None]:
        """Write a snapshot of another member to the disk."""
        return self._exchange.keep(snapshot)

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """Replace the stores by that snapshot's."""
        return self.member.install(snapshot)

    def not_proposed(self, proposals: Sequence[bytes]) -> None:
        """Fail proposals of a leader that leads no more."""
        self.member.waits.refuse(proposals, NotPrimaryError())

    def forwarded(self, proposals: Sequence[bytes]) -> None:
        """Note proposals that are on their way to the leader."""
        self.member.waits.forward(proposals)

    def _receiver_failed(self) -> None:
        self._log.failure("A watcher failed when told of changes")


def _entry_bytes(wal: IWAL) -> Callable[[], int]:
    """How much a log has had since its start; 0 from one that does not count."""
    bounded = IBoundedWAL(wal, None)
    return lambda: 0 if bounded is None else int(bounded.entry_bytes)


def _membership(cluster: Cluster) -> bytes:
    """The membership as etcd puts it into a snapshot; members of 3.5 read it."""
    return encode_membership(cluster.members, cluster.removed, cluster.version)


def _stored_membership(view: IReadTransaction) -> bytes:
    """The same for the membership in a view of the engine, which may be an older one."""
    cluster = Cluster(cast(IOverlay, view))  # only read
    cluster.restore()
    return _membership(cluster)


def request_timeout_seconds(config: Config) -> float:
    """How long a request may wait."""
    return 5.0 + 2 * config.election_timeout_ms / 1000
