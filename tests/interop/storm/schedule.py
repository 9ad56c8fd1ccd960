"""
Which jobs run, and when.

Each job repeats its step on a random member, in a thread of its own.  Jobs can hide each other's races: a
download, for example, commits the writes that a defragmentation would have met.  So time is divided into
phases, and in each a random set of jobs rests.  The seed fixes the choices, but not the timing.
"""

import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from random import Random
from threading import Event, Thread
from typing import NamedTuple

import grpc

from tests.interop.storm import faults, maintenance, workload
from tests.interop.storm.checks import check_progress
from tests.interop.storm.client import Client
from tests.interop.storm.cluster import StormCluster
from tests.interop.storm.ledger import Ledger

PHASE_SECONDS = 6
"""Long enough for several defragmentations."""
MONITOR_SECONDS = 0.2
RETRY_SECONDS = 0.2
"""After a failed call, so that the jobs leave the CPU to a member that is starting."""
DISTURBED_MEMBER_SHARE = 0.02
"""A call to a disturbed member waits for seconds, and the other members would be idle meanwhile."""


class Job(NamedTuple):
    """
    A step that is repeated.

    Attributes:
        pause_seconds_max: The longest pause between two steps.
        resting_share: The share of the phases in which the job does not run.
        members_min: The size of the smallest cluster in which it runs.
    """

    step: Callable[[Client], object]
    pause_seconds_max: float
    resting_share: float
    threads: int = 1
    members_min: int = 1


JOBS = {
    job.step.__name__: job
    for job in (
        Job(workload.put, pause_seconds_max=0.04, resting_share=0.1, threads=2),
        Job(workload.transact, pause_seconds_max=0.2, resting_share=0.5),
        Job(workload.adjust_ballast, pause_seconds_max=0.4, resting_share=0),
        Job(workload.use_lease, pause_seconds_max=0.5, resting_share=0.5),
        Job(workload.write_in_bulk, pause_seconds_max=5, resting_share=0.5),
        Job(workload.read, pause_seconds_max=0.8, resting_share=0),
        Job(workload.watch, pause_seconds_max=0.1, resting_share=0, threads=2),
        Job(maintenance.compact, pause_seconds_max=0.15, resting_share=0.15),
        Job(maintenance.compact_physically, pause_seconds_max=0.6, resting_share=0.5),
        Job(maintenance.defragment, pause_seconds_max=0.15, resting_share=0.15, threads=2),
        Job(maintenance.compare_hashes, pause_seconds_max=0.8, resting_share=0.5),
        Job(maintenance.download, pause_seconds_max=1, resting_share=0.5),
        Job(maintenance.download_slowly, pause_seconds_max=1, resting_share=0.5),
        Job(maintenance.abandon_download, pause_seconds_max=0.8, resting_share=0.5),
        Job(maintenance.back_up, pause_seconds_max=2, resting_share=0.5),
        Job(maintenance.move_leader, pause_seconds_max=1.5, resting_share=0.5, members_min=3),
        Job(faults.isolate, pause_seconds_max=3, resting_share=0, members_min=3),
        Job(faults.pause, pause_seconds_max=20, resting_share=0, members_min=3),
        Job(faults.restart, pause_seconds_max=20, resting_share=0),
    )
}


class Storm:
    """
    Runs jobs on a started cluster.

    Attributes:
        problems: What has gone wrong, in order.  The first problem ends the jobs.
        successes: The completed steps of each job.
        failures: The steps of each job that a failed call has ended.
    """

    def __init__(self, cluster: StormCluster, ledger: Ledger, jobs: Mapping[str, Job], seed: int) -> None:
        self._cluster = cluster
        self._ledger = ledger
        self._jobs = {name: job for name, job in jobs.items() if job.members_min <= len(cluster.servers)}
        self._seed = seed
        self._is_over = Event()
        self.problems: list[str] = []
        self.successes = Counter(dict.fromkeys(self._jobs, 0))
        self.failures: Counter[str] = Counter()

    @contextmanager
    def recording_problem(self) -> Iterator[None]:
        """Make a problem of any error in this context, including a mistake of the storm's own."""
        try:
            yield
        except Exception as error:
            self.problems.append(str(error) if isinstance(error, AssertionError) else traceback.format_exc())
            self._is_over.set()

    def run(self, seconds: float) -> None:
        """Run the jobs for some time, and wait for their last steps."""
        began = time.monotonic()
        threads = [
            Thread(target=self._repeat, args=(name, number, began))
            for name, job in self._jobs.items()
            for number in range(job.threads)
        ]
        for thread in threads:
            thread.start()
        try:
            with self.recording_problem():
                while time.monotonic() < began + seconds and not self._is_over.wait(MONITOR_SECONDS):
                    self._cluster.check_processes()
        finally:
            self._is_over.set()
            for thread in threads:
                thread.join()
        if not self.problems:
            with self.recording_problem():
                check_progress(self.successes)

    def _repeat(self, name: str, number: int, began: float) -> None:
        job = self._jobs[name]
        random = Random(f"{self._seed} {name} {number}")
        with self.recording_problem(), ExitStack() as stack:
            clients = [
                stack.enter_context(closing(Client(self._cluster, member, self._ledger, random)))
                for member in self._cluster.servers
            ]
            while not self._is_over.wait(random.uniform(0, job.pause_seconds_max)):
                phase = (time.monotonic() - began) // PHASE_SECONDS
                is_resting = Random(f"{self._seed} {name} {phase}").random() < job.resting_share
                client = random.choice(clients)
                is_spared = (
                    self._cluster.is_disturbed(client.name) and random.random() > DISTURBED_MEMBER_SHARE
                )
                if not (is_resting or is_spared):
                    self._take_step(name, client)

    def _take_step(self, name: str, client: Client) -> None:
        try:
            self._jobs[name].step(client)
        except grpc.RpcError:
            self.failures[name] += 1
            self._is_over.wait(RETRY_SECONDS)
        else:
            self.successes[name] += 1
