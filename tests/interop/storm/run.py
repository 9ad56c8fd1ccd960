"""One storm, from the start of its cluster to its report."""

from collections.abc import Mapping
from contextlib import ExitStack, closing
from random import Random
from typing import NamedTuple

from tests.interop.storm import aftermath, workload
from tests.interop.storm.checks import check_log
from tests.interop.storm.client import Client
from tests.interop.storm.cluster import StormCluster
from tests.interop.storm.ledger import Ledger
from tests.interop.storm.schedule import JOBS, Job, Storm

COUNTED_LOG_MESSAGES = {"defragmentations": "finished defragmenting", "installations": "applied snapshot"}


class Report(NamedTuple):
    """What went wrong in a storm, and lines that say how much happened."""

    problems: list[str]
    summary: list[str]


def run_storm(cluster: StormCluster, seconds: float, seed: int, jobs: Mapping[str, Job] = JOBS) -> Report:
    """Start a cluster, run the jobs for some time, and verify the outcome."""
    ledger = Ledger()
    storm = Storm(cluster, ledger, jobs, seed)
    random = Random(seed)
    cluster.start()
    with ExitStack() as stack:
        clients = [
            stack.enter_context(closing(Client(cluster, name, ledger, random))) for name in cluster.servers
        ]
        aftermath.retry("filling the store", lambda: workload.add_initial_ballast(clients[0]))
        storm.run(seconds)
        if not storm.problems:  # Otherwise the data directories should stay as the problem has left them.
            with storm.recording_problem():
                aftermath.examine(cluster, ledger, clients)
    with storm.recording_problem():
        ledger.verify_states()
    logs = {name: cluster.read_log(name) for name in cluster.servers}
    for name, log in logs.items():
        with storm.recording_problem():
            check_log(name, log)
    summary = [
        f"{name}: {successes} steps, and {storm.failures[name]} failed"
        for name, successes in storm.successes.items()
    ]
    for event, message in COUNTED_LOG_MESSAGES.items():
        summary.append(f"{event}: {sum(log.count(message) for log in logs.values())}")
    summary.append(f"{ledger.revision} revisions; {len(ledger.states)} reads and snapshots verified")
    return Report([*storm.problems, *cluster.read_breaches()], summary)
