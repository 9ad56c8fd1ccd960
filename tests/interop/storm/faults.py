"""The jobs that disturb a member, one at a time.  Each function is one step of its job."""

import time
from collections.abc import Callable
from signal import SIGKILL, SIGTERM

from tests.interop.servers import POLL_SECONDS
from tests.interop.storm.client import Client
from tests.interop.storm.maintenance import is_leader

SNAPSHOT_REVISIONS = 25
"""A member that has missed so many writes needs a snapshot, with the cluster's flags."""
INSTALLATION = b"applying snapshot"


def _wait_at_most(seconds: float, condition: Callable[[], bool]) -> None:
    """Wait for a moment that makes a fault more telling.  It may not come, because the writers may rest."""
    limit = time.monotonic() + seconds
    while not condition() and time.monotonic() < limit:
        time.sleep(POLL_SECONDS)


def _miss_writes(client: Client, revisions: int, seconds_max: float) -> None:
    goal = client.ledger.revision + revisions
    _wait_at_most(seconds_max, lambda: client.ledger.revision > goal)


def _cut_off(client: Client, revisions: int) -> None:
    cluster = client.cluster
    cluster.isolated = client.name
    cluster.proxy.isolate(client.name, *(name for name in cluster.servers if name != client.name))
    _miss_writes(client, revisions, seconds_max=3)
    cluster.proxy.heal()
    cluster.isolated = None


def isolate(client: Client) -> None:
    """Cut a member off until it lags.  That is seldom the leader, because an election stops all writes."""
    with client.cluster.fault_lock:
        if not is_leader(client) or client.random.random() < 0.2:
            _cut_off(client, client.random.choice((3, 12, SNAPSHOT_REVISIONS)))


def pause(client: Client) -> None:
    """Suspend a follower, so that all its timers and many messages are due at once afterwards."""
    cluster = client.cluster
    with cluster.fault_lock:
        if not is_leader(client):
            cluster.pause(client.name)
            _miss_writes(client, revisions=150, seconds_max=8)
            cluster.resume(client.name)


def _wait_for_installation(client: Client) -> None:
    log = client.cluster[client.name].log
    earlier = log.read_bytes().count(INSTALLATION)
    _cut_off(client, SNAPSHOT_REVISIONS)
    _wait_at_most(5, lambda: log.read_bytes().count(INSTALLATION) > earlier)
    time.sleep(client.random.uniform(0, 0.12))  # An installation takes a few fsyncs.


def restart(client: Client) -> None:
    """Stop or kill a member, often during an installation; sometimes kill it again while it starts."""
    cluster, name, random = client.cluster, client.name, client.random
    with cluster.fault_lock:
        if len(cluster.servers) > 1 and random.random() < 0.7:
            _wait_for_installation(client)
        cluster.end_process(name, random.choice((SIGTERM, SIGKILL)))
        if random.random() < 0.2:
            cluster[name].run()
            time.sleep(random.uniform(1, 4))
            cluster.end_process(name, SIGKILL)
        cluster.start(name)
