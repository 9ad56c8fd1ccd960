"""The jobs of operators.  Each function is one step of its job."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import grpc

from tests.interop.clusters import HASH_KV, MEMBER_LIST, STATUS
from tests.interop.storm.client import CALL_SECONDS_MAX, Client
from tests.interop.storm.snapshots import observe_snapshot
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.backup_pb2 import BackupNowRequest

COMPACT = "/etcdserverpb.KV/Compact"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


def _compact(client: Client, revision: int, is_physical: bool) -> None:
    try:
        client.call(COMPACT, pb.CompactionRequest(revision=revision, physical=is_physical))
    except grpc.RpcError as error:
        if "has been compacted" not in error.details():  # Another job was first.
            raise


def compact(client: Client) -> None:
    """Compact the history, without waiting for its deletion."""
    kept_revisions = client.random.choice((0, 0, 0, 10))
    _compact(client, max(1, client.revision() - kept_revisions), is_physical=False)


def compact_physically(client: Client) -> None:
    """Compact the history, and wait for its deletion."""
    _compact(client, client.revision(), is_physical=True)


def defragment(client: Client) -> None:
    """Defragment the member."""
    client.call("/etcdserverpb.Maintenance/Defragment", pb.DefragmentRequest())


def record_hash(client: Client, revision: int) -> None:
    """Enter a member's hash at a revision into the ledger."""
    response = client.call(HASH_KV, pb.HashKVRequest(revision=revision))
    client.ledger.record_hash(client.name, revision, response.compact_revision, response.hash)


def compare_hashes(client: Client) -> None:
    """Hash one member's store, and the keys of all members at once, before the next compaction."""
    cluster = client.cluster
    client.call("/etcdserverpb.Maintenance/Hash", pb.HashRequest())
    revision = client.revision()

    def ask(name: str) -> None:
        with closing(Client(cluster, name, client.ledger, client.random)) as other:
            record_hash(other, revision)

    names = [name for name in cluster.servers if not cluster.is_disturbed(name)]
    with ThreadPoolExecutor() as pool:
        calls = [pool.submit(ask, name) for name in names]
    errors = [error for call in calls if (error := call.exception())]
    # One member's failed call must not hide another's wrong hash.
    errors.sort(key=lambda error: isinstance(error, grpc.RpcError))
    if errors:
        raise errors[0]


def _begin_download(client: Client) -> Any:
    open_stream = client.channel.unary_stream(
        SNAPSHOT, pb.SnapshotRequest.SerializeToString, pb.SnapshotResponse.FromString
    )
    return open_stream(pb.SnapshotRequest(), timeout=CALL_SECONDS_MAX)


def download(client: Client, pause_seconds_max: float = 0.0) -> bytes:
    """Download a snapshot, enter its keys into the ledger, and return it."""
    revision_min = client.revision()
    parts = []
    with client.checking_for_hang(SNAPSHOT):
        for response in _begin_download(client):
            parts.append(response.blob)
            time.sleep(client.random.uniform(0, pause_seconds_max))
    snapshot = b"".join(parts)
    observe_snapshot(client.ledger, f"a snapshot of {client.name}", snapshot, revision_min)
    return snapshot


def download_slowly(client: Client) -> None:
    """Download a snapshot so slowly that the member switches stores meanwhile."""
    download(client, pause_seconds_max=0.05)


def abandon_download(client: Client) -> None:
    """Cancel a download at any of its stages."""
    responses = _begin_download(client)
    time.sleep(client.random.choice((0.005, 0.05, 0.3, 1.5)))
    responses.cancel()


def back_up(client: Client) -> None:
    """Have the member upload a snapshot."""
    client.call("/twistedetcdpb.Backup/Now", BackupNowRequest())


def is_leader(client: Client) -> bool:
    """Return whether the member takes itself for the leader."""
    status = client.call(STATUS, pb.StatusRequest())
    return status.leader == status.header.member_id


def move_leader(client: Client) -> None:
    """Transfer leadership to another member, if this one has it."""
    if is_leader(client):
        members = client.call(MEMBER_LIST, pb.MemberListRequest()).members
        target = client.random.choice([member.ID for member in members if member.name != client.name])
        client.call("/etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=target))
