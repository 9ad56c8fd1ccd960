"""Creation of a member's raft state machine, and checks that its WAL and backend match."""

import json
from collections.abc import Callable, Container, Sequence
from typing import NamedTuple

from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.cluster.urls import are_equivalent_urls
from twistedetcd.errors import MemberError, MemberRemovedError, StoreDamagedError
from twistedetcd.interfaces import IWriteBuffer
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfChangeType, ConfState, Entry, HardState, Snapshot
from twistedetcd.schema import APPLIED_TERM_KEY, CONF_STATE, CONSISTENT_INDEX, META
from twistedetcd.server.consensus.catch_up_log import CatchUpLimits, CatchUpLog


class RaftSettings(NamedTuple):
    """What a member's raft state machine is created with."""

    election_ticks: int
    pre_vote: bool
    randrange: Callable[[int], int]
    log: CatchUpLog | None = None
    """The empty log of a running member. Offline tools, which replicate nothing, need none."""
    avoids_leadership: bool = False


def new_raft(
    member: Member, settings: RaftSettings, members: Sequence[Member] = ()
) -> tuple[RawNode, MemoryStorage]:
    """
    Create the raft state machine of an initial member; by default the cluster's only member.

    Every initial member's log begins with the same membership changes, one per member.
    """
    storage = _empty_storage(settings)
    raft = _create_raft(member.id, storage, settings)
    raft.bootstrap([(peer.id, peer.to_json()) for peer in sorted(members or (member,))])
    return raft, storage


def restore_raft(
    member_id: int,
    snapshot: Snapshot,
    state: HardState,
    entries: Sequence[Entry],
    marker: ConsistentIndex,
    settings: RaftSettings,
) -> tuple[RawNode, MemoryStorage]:
    """
    Restore the raft state machine from a WAL read from ``snapshot`` (empty for the whole WAL).

    Raft resumes at the backend's last applied entry and membership, because replay cannot determine whether
    an older membership change was rejected. Applied entries count as committed even if the WAL disagrees: a
    change of the commit index alone is not fsynced.
    """
    storage = _empty_storage(settings)
    if snapshot.index:
        storage.apply_snapshot(snapshot)
    storage.append(entries)
    if marker.index > snapshot.index:
        storage.create_snapshot(marker.index, marker.conf_state)
    storage.set_hard_state(state._replace(commit=max(state.commit, marker.index)))
    return _create_raft(member_id, storage, settings, marker.index), storage


def _empty_storage(settings: RaftSettings) -> MemoryStorage:
    return MemoryStorage() if settings.log is None else settings.log.memory


def _create_raft(member_id: int, storage: MemoryStorage, settings: RaftSettings, applied: int = 0) -> RawNode:
    limits = CatchUpLimits() if settings.log is None else settings.log.limits
    return RawNode(
        Config(
            id=member_id,
            storage=settings.log or storage,
            applied=applied,
            election_ticks=settings.election_ticks,
            # The others campaign within two election timeouts, and get half of one more to collect votes.
            campaign_delay_ticks=settings.election_ticks * 3 // 2 if settings.avoids_leadership else 0,
            pre_vote=settings.pre_vote,
            randrange=settings.randrange,
            max_bytes_per_message=limits.message_bytes,
            max_inflight_bytes=limits.window_bytes,
            skip_commit_responses=True,
            empty_repeated_probes=True,
        )
    )


class ConsistentIndex:
    """The backend's consistent index, with the term and raft configuration at that entry."""

    def __init__(self, write_buffer: IWriteBuffer) -> None:
        self._write_buffer = write_buffer
        self.read()

    def read(self) -> None:
        """Reload the consistent index, term and configuration; raise `BackendError` if they are corrupt."""
        self.index, self.term, self.conf_state = read_consistent_index(self._write_buffer.get)

    def write(self, index: int, term: int, conf_state: ConfState) -> None:
        """Write a changed consistent index to the open batch, just before the batch is sealed."""
        if index == self.index:
            return
        self.index, self.term, self.conf_state = index, term, conf_state
        for key, value in consistent_index_records(index, term, conf_state).items():
            self._write_buffer.put(META, key, value)


def consistent_index_records(index: int, term: int, conf_state: ConfState) -> dict[bytes, bytes]:
    """Return the records of the ``meta`` bucket that describe the last applied entry."""
    fields = {name: value for name, value in conf_state._asdict().items() if value}
    return {
        CONSISTENT_INDEX: index.to_bytes(8, "big"),
        APPLIED_TERM_KEY: term.to_bytes(8, "big"),
        CONF_STATE: json.dumps(fields, separators=(",", ":")).encode(),
    }


def read_consistent_index(get: Callable[[bytes, bytes], bytes | None]) -> tuple[int, int, ConfState]:
    """
    Return a store's consistent index, term and raft configuration, read with ``get(bucket, key)``.

    Raises:
        BackendError: The stored configuration is corrupt.
    """
    index = int.from_bytes(get(META, CONSISTENT_INDEX) or b"", "big")
    term = int.from_bytes(get(META, APPLIED_TERM_KEY) or b"", "big")
    return index, term, _decode_conf_state(get(META, CONF_STATE) or b"{}")


def _decode_conf_state(data: bytes) -> ConfState:
    try:
        fields = json.loads(data)
        members = {name: tuple(map(int, fields.get(name) or ())) for name in ConfState._fields[:4]}
        return ConfState(**members, auto_leave=bool(fields.get("auto_leave")))
    except (ValueError, TypeError, AttributeError) as error:
        raise StoreDamagedError(
            f"the store is damaged: cannot decode its raft configuration: {error!a}"
        ) from error


def check_wal_covers_backend(marker: ConsistentIndex, base: int, entries: Sequence[Entry]) -> None:
    """
    Raise `MemberError` unless the WAL covers the backend's last applied entry.

    ``base`` is the index of the snapshot that precedes ``entries``, or 0.
    """
    last = entries[-1].index if entries else base
    if marker.index > last:
        raise MemberError(
            f"the backend has applied entry {marker.index}, but the WAL ends at {last}: "
            "the WAL is incomplete or another member's; check --wal-dir, or replace this member"
        )
    if marker.index < base:
        raise MemberError(
            f"the WAL begins after the snapshot at {base}, but the backend has applied only {marker.index}: "
            "the backend is lost, of another member, or not the one that --backend names; "
            "check --data-dir and --backend, or replace this member"
        )


def is_member_at_index(member_id: int, base: Snapshot, entries: Sequence[Entry], index: int) -> bool:
    """
    Return whether member ID ``member_id`` is in the cluster at raft ``index``, according to the WAL.

    A joining member has a WAL before it receives the entry that adds it.
    """
    is_present = member_id in base.conf_state.voters + base.conf_state.learners
    for entry in entries:
        if entry.type and entry.index <= index:
            for single in decode_conf_change(entry).as_v2().changes:
                if single.node_id == member_id:
                    is_present = single.type != ConfChangeType.REMOVE_NODE
    return is_present


def removed_member_ids(entries: Sequence[Entry], index: int) -> set[int]:
    """Return the IDs of the members that the entries up to raft ``index`` remove."""
    return {
        single.node_id
        for entry in entries
        if entry.type and entry.index <= index
        for single in decode_conf_change(entry).as_v2().changes
        if single.type == ConfChangeType.REMOVE_NODE
    }


def check_backend_lists_member(cluster: Cluster, member_id: int) -> None:
    """
    Check that the backend's membership includes the member that owns the WAL.

    Raises:
        MemberRemovedError: The member was removed.
        MemberError: The backend does not list the member.
    """
    if cluster.is_removed(member_id):
        raise MemberRemovedError
    if cluster.members and cluster.member(member_id) is None:
        raise MemberError(
            f"the WAL belongs to member {member_id:x}, which the backend does not know; "
            "check that --wal-dir and --data-dir belong to the same member"
        )


def check_advertised_urls(
    cluster: Cluster, member_id: int, advertised: Sequence[str], removed_ids: Container[int] = ()
) -> None:
    """
    Raise `MemberError` if the advertised peer URLs belong to a member other than the data's owner.

    Otherwise the owner could run, and vote, twice. Nothing is checked if ``advertised`` is empty.
    The URLs of ``removed_ids`` are free: after an offline recovery, only the WAL has their removal.
    """
    local_member = cluster.member(member_id)
    if local_member is None or set(local_member.peer_urls) & set(advertised):
        return
    for member in cluster.members:
        if member.id not in removed_ids and are_equivalent_urls(member.peer_urls, advertised):
            raise MemberError(
                f"the data belongs to member {member_id:x}, at {','.join(local_member.peer_urls)}, and "
                f"--initial-advertise-peer-urls says that this is member {member.id:x}: is it the data of "
                "another member?"
            )
