"""What must hold once the jobs have ended: on the members, after their restart, and in their backups."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from signal import SIGKILL, SIGTERM

import grpc

from tests.interop.clusters import RANGE
from tests.interop.servers import our_server, run, script
from tests.interop.storm import maintenance, workload
from tests.interop.storm.checks import HANG_SECONDS, ViolationError, check_alarms, check_revision
from tests.interop.storm.client import ALL_KEYS, Client
from tests.interop.storm.cluster import StormCluster
from tests.interop.storm.ledger import Ledger
from tests.interop.storm.snapshots import observe_snapshot
from twistedetcd.backup.restore_decision import REVISION_BUMP
from twistedetcd.pb import rpc_pb2 as pb

RETRY_SECONDS = 0.2


def retry[Result](description: str, step: Callable[[], Result], seconds_max: float = HANG_SECONDS) -> Result:
    """Return the result of a step, which may fail only while the cluster recovers from its last fault."""
    limit = time.monotonic() + seconds_max
    while True:
        try:
            return step()
        except grpc.RpcError as error:
            if time.monotonic() >= limit:
                raise ViolationError(f"{description} keeps failing: {error.details()}") from None
        time.sleep(RETRY_SECONDS)


def _examine_member(client: Client, source: str) -> None:
    ledger = client.ledger
    response = client.call(RANGE, pb.RangeRequest(**ALL_KEYS))
    check_revision(source, response.header.revision, ledger.revision)
    ledger.observe(source, response.header.revision, response.kvs)
    listed = client.call("/etcdserverpb.Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases
    ledger.verify_leases(source, {lease.ID for lease in listed}, {kv.lease for kv in response.kvs})
    check_alarms(client.call("/etcdserverpb.Maintenance/Alarm", pb.AlarmRequest()).alarms)


def _examine_members(clients: Sequence[Client], when: str) -> None:
    for client in clients:
        source = f"{client.name} {when}"
        retry(f"reading {source}", partial(_examine_member, client, source))

    def record_hashes() -> None:
        revision = clients[0].revision()
        for client in clients:
            maintenance.record_hash(client, revision)

    retry(f"hashing {when}", record_hashes)


def _free_space(client: Client) -> None:
    client.commit(dict.fromkeys(workload.INITIAL_BALLAST_KEYS[:10]))


def _verify_backup(cluster: StormCluster, ledger: Ledger) -> None:
    restored = cluster.home / "backup.db"
    run(script("twistedetcdutl"), "backup", "verify", str(cluster.target))
    run(script("twistedetcdutl"), "backup", "restore", str(cluster.target), f"--output={restored}")
    observe_snapshot(ledger, "the backup", restored.read_bytes(), ledger.revision)


def _verify_restore(cluster: StormCluster, ledger: Ledger, snapshot: bytes) -> None:
    file = cluster.home / "snapshot.db"
    file.write_bytes(snapshot)
    server = our_server(str(cluster.home / "restored"), use_exec=True)
    url = server.flag("initial-advertise-peer-urls")
    identity = "--name=m1", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=m1={url}"
    bump = f"--bump-revision={REVISION_BUMP}", "--mark-compacted"
    run(
        script("twistedetcdutl"),
        "snapshot",
        "restore",
        str(file),
        f"--data-dir={server.data}",
        *identity,
        *bump,
    )
    try:
        response = server.start().call(RANGE, pb.RangeRequest(**ALL_KEYS))
    finally:
        server.stop(SIGKILL)
    ledger.observe("a restored snapshot", response.header.revision - REVISION_BUMP, response.kvs)


def examine(cluster: StormCluster, ledger: Ledger, clients: Sequence[Client]) -> None:
    """Examine a cluster through a client of each member, and stop it.  Raises `AssertionError`."""
    _examine_members(clients, "after the storm")
    # No job may be stuck.  The backup comes last, so that it has every write.
    for step in (
        _free_space,
        maintenance.compact_physically,
        maintenance.defragment,
        workload.put,
        maintenance.back_up,
    ):
        for client in clients:
            retry(f"{step.__name__} on {client.name} after the storm", partial(step, client))
    snapshots = [retry(f"a download from {one.name}", partial(maintenance.download, one)) for one in clients]
    for client in clients:
        cluster.end_process(client.name, client.random.choice((SIGTERM, SIGKILL)))
    cluster.start()
    _examine_members(clients, "after a restart")
    for name in cluster.servers:
        cluster.end_process(name, SIGTERM)
    _verify_backup(cluster, ledger)
    _verify_restore(cluster, ledger, snapshots[0])
