"""The table of disturbances, with the calls that each may fail.  ``docs/guarantees.md`` promises the same."""

import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from signal import SIGTERM
from typing import NamedTuple

from tests.interop.drills.cluster import SecureCluster
from tests.interop.drills.loads import BURST, JSON, LOADS, LOCK, READS, RENEWALS, SMALL, WATCH
from tests.interop.drills.rule import FOLLOWER, LEADER, ROLES, MayFail
from tests.interop.proxy import Proxy
from tests.interop.servers import CALL_SECONDS_MAX, READY_SECONDS_MAX
from twistedetcd.pb import rpc_pb2 as pb

MAINTENANCE = "/etcdserverpb.Maintenance/"
LOSS_SECONDS = 0.5
"""For how long a connection loses data before it is reset: enough to lose a whole window of writes."""

LONG_TIMEOUTS = ("--election-timeout=8000",)
"""A busy machine causes no election.  The request timeout becomes 21 s, which is above the clients' deadline,
so a call fails if it has to wait until a lost one has timed out."""
DEFAULT_TIMEOUTS = ()
"""For the faults that are meant to reach the election timeout of 1 s, or the request timeout of 7 s."""


class Target(NamedTuple):
    """What a disturbance acts on."""

    cluster: SecureCluster
    proxy: Proxy
    members: dict[str, str]
    """The names of the members that have clients, by role."""
    old_revision: int
    """A revision with history before it, which no client needs."""


class Disturbance(NamedTuple):
    """Its fault lasts from the call of ``inject`` until that has returned and all members serve again."""

    inject: Callable[[Target], None]
    flags: Sequence[str]
    may_fail: Sequence[MayFail]
    begin: Callable[[Target], None] | None = None
    """Starts the fault earlier, while the bursts are still held back, so that no write escapes it."""


def add_user(target: Target) -> None:
    target.cluster.add_user(target.members[LEADER], "unrelated")


def compact(target: Target) -> None:
    request = pb.CompactionRequest(revision=target.old_revision, physical=True)
    target.cluster[target.members[LEADER]].call("/etcdserverpb.KV/Compact", request)


def defragment(target: Target) -> None:
    for name in target.members.values():
        target.cluster[name].call(MAINTENANCE + "Defragment", pb.DefragmentRequest())


def download_snapshots(target: Target) -> None:
    for name in target.members.values():
        download = target.cluster[name].channel.unary_stream(MAINTENANCE + "Snapshot")
        assert list(download(b"", timeout=CALL_SECONDS_MAX)), f"{name} sent an empty snapshot"


def renew_certificates(target: Target) -> None:
    cluster = target.cluster
    for name in cluster.live:
        cluster.authority.issue(name, cluster.certificate_hosts(name))
        cert_file, _ = cluster.authority.issue(f"{name}-server", cluster.certificate_hosts(name))
        with closing(cluster.open_https(name)) as connection:
            connection.connect()
            presented = connection.sock.getpeercert(binary_form=True)
        assert presented == ssl.PEM_cert_to_DER_cert(Path(cert_file).read_text()), f"{name} did not reload"


def add_and_remove_learner(target: Target) -> None:
    target.cluster.add("learner", learner=True)
    target.cluster.wait_until_serving()  # The learner may ask any member for the member list.
    target.cluster.start("learner")
    target.cluster.remove("learner")
    target.cluster.kill("learner")


def move_leader(target: Target) -> None:
    request = pb.MoveLeaderRequest(targetID=target.cluster.status(target.members[FOLLOWER]).header.member_id)
    target.cluster[target.members[LEADER]].call(MAINTENANCE + "MoveLeader", request)


def restart(role: str, target: Target) -> None:
    name = target.members[role]
    # With a stream open, etcd takes a request timeout to stop, which is longer than `Members.stop` waits.
    target.cluster[name].process.send_signal(SIGTERM)
    target.cluster[name].process.wait(READY_SECONDS_MAX)
    target.cluster.stop(name)
    target.cluster.start(name)


def drop_forwarded_writes(target: Target) -> None:
    target.proxy.drop_traffic(target.members[FOLLOWER], target.members[LEADER])


def reset_peer_connections(target: Target) -> None:
    time.sleep(LOSS_SECONDS)
    target.proxy.heal()


def kill_leader(target: Target) -> None:
    target.cluster.kill(target.members[LEADER])
    target.cluster.wait_until_serving()
    target.cluster.start(target.members[LEADER])


def fill_disk(target: Target) -> None:
    target.cluster.fill_disk(target.members[LEADER])
    target.cluster.kill(target.members[LEADER])  # An embedding application still runs.
    target.cluster.start(target.members[LEADER])


def pause_quorum(seconds: float, target: Target) -> None:
    followers = [name for name in target.cluster.live if name != target.members[LEADER]]
    for name in followers:
        target.cluster.pause(name)
    time.sleep(seconds)
    for name in followers:
        target.cluster.resume(name)


WRITES = SMALL, BURST, LOCK, JSON
OLD_AUTH_REVISION = "revision of auth store is old"

NO_CALL = ()
PROPOSED_BEHIND_THE_CHANGE = (
    # The leader's burst is missing here, because it arrived there before the change did.
    MayFail([SMALL, LOCK, JSON], [LEADER], OLD_AUTH_REVISION, may_be_stored=False),
    MayFail(WRITES, [FOLLOWER], OLD_AUTH_REVISION, may_be_stored=False),
)
FORWARDED_WRITES = MayFail(WRITES, [FOLLOWER])


def streams_and_new_calls(role: str) -> MayFail:
    """A stopping member finishes the writes that it has accepted, which include the whole burst."""
    return MayFail([WATCH, RENEWALS, LOCK, SMALL, READS, JSON], [role], may_be_stored=False)


DISTURBANCES = {
    "new-user": Disturbance(add_user, LONG_TIMEOUTS, PROPOSED_BEHIND_THE_CHANGE),
    "compaction": Disturbance(compact, LONG_TIMEOUTS, NO_CALL),
    "defragmentation": Disturbance(defragment, LONG_TIMEOUTS, NO_CALL),
    "snapshot": Disturbance(download_snapshots, LONG_TIMEOUTS, NO_CALL),
    "certificates": Disturbance(renew_certificates, LONG_TIMEOUTS, NO_CALL),
    "learner": Disturbance(add_and_remove_learner, LONG_TIMEOUTS, NO_CALL),
    "move-leader": Disturbance(move_leader, LONG_TIMEOUTS, NO_CALL),
    "restart-follower": Disturbance(
        partial(restart, FOLLOWER), LONG_TIMEOUTS, [streams_and_new_calls(FOLLOWER)]
    ),
    "restart-leader": Disturbance(partial(restart, LEADER), LONG_TIMEOUTS, [streams_and_new_calls(LEADER)]),
    "peer-reset": Disturbance(
        reset_peer_connections, LONG_TIMEOUTS, [FORWARDED_WRITES], drop_forwarded_writes
    ),
    "kill-leader": Disturbance(kill_leader, DEFAULT_TIMEOUTS, [MayFail(LOADS, [LEADER]), FORWARDED_WRITES]),
    "full-disk": Disturbance(fill_disk, DEFAULT_TIMEOUTS, [MayFail(LOADS, [LEADER]), FORWARDED_WRITES]),
    "pause-2s": Disturbance(partial(pause_quorum, 2), DEFAULT_TIMEOUTS, [MayFail(WRITES, ROLES)]),
    "pause-8s": Disturbance(
        partial(pause_quorum, 8), DEFAULT_TIMEOUTS, [MayFail([*WRITES, READS, RENEWALS], ROLES)]
    ),
}
