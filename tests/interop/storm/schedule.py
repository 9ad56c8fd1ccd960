"""
Which jobs run, and when.

Each job repeats its step on a random member, in a thread of its own.  Jobs can hide each other's races: a
download, for example, commits the writes that a defragmentation would have met.  So time is divided into
phases, and in each a random set of jobs rests.  By chance, all the jobs that can hide a race would hardly
ever rest together, so they do in the sparse phases, which leave the disk to writes, compactions and
defragmentations.  The seed fixes the choices, but not the timing.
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


class Rest(NamedTuple):
    """The share of the dense phases, and of the sparse ones, in which a job does not run."""

    dense: float
    sparse: float


NEVER = Rest(dense=0, sparse=0)
SELDOM = Rest(dense=0.15, sparse=0)
OFTEN = Rest(dense=0.4, sparse=1)
WHEN_SPARSE = Rest(dense=0, sparse=1)


def is_resting(seed: int, name: str, rest: Rest, phase: int) -> bool:
    """Return whether a job rests in a phase.  Every second phase is sparse."""
    share = rest.sparse if phase % 2 else rest.dense
    return Random(f"{seed} {name} {phase}").random() < share


class Job(NamedTuple):
    """
    A step that is repeated.

    Attributes:
        pause_seconds_max: The longest pause between two steps.
        rests: In which phases the job does not run.
        members_min: The size of the smallest cluster in which it runs.
    """

    step: Callable[[Client], object]
    pause_seconds_max: float
    rests: Rest
    threads: int = 1
    members_min: int = 1


JOBS = {
    job.step.__name__: job
    for job in (
        Job(workload.put, pause_seconds_max=0.04, rests=SELDOM, threads=2),
        Job(workload.transact, pause_seconds_max=0.2, rests=OFTEN),
        Job(workload.adjust_ballast, pause_seconds_max=0.4, rests=NEVER),
        Job(workload.use_lease, pause_seconds_max=0.5, rests=OFTEN),
        Job(workload.write_in_bulk, pause_seconds_max=5, rests=OFTEN),
        Job(workload.read, pause_seconds_max=0.8, rests=NEVER),
        Job(workload.watch, pause_seconds_max=0.1, rests=NEVER, threads=2),
        Job(maintenance.compact, pause_seconds_max=0.15, rests=SELDOM),
        Job(maintenance.compact_physically, pause_seconds_max=0.6, rests=OFTEN),
        Job(maintenance.defragment, pause_seconds_max=0.15, rests=SELDOM, threads=2),
        Job(maintenance.compare_hashes, pause_seconds_max=0.8, rests=OFTEN),
        Job(maintenance.download, pause_seconds_max=1, rests=OFTEN),
        Job(maintenance.download_slowly, pause_seconds_max=1, rests=OFTEN),
        Job(maintenance.abandon_download, pause_seconds_max=0.8, rests=OFTEN),
        Job(maintenance.back_up, pause_seconds_max=2, rests=OFTEN),
        Job(maintenance.move_leader, pause_seconds_max=1.5, rests=OFTEN, members_min=3),
        Job(faults.isolate, pause_seconds_max=3, rests=NEVER, members_min=3),
        Job(faults.pause, pause_seconds_max=10, rests=WHEN_SPARSE, members_min=3),
        Job(faults.restart, pause_seconds_max=10, rests=WHEN_SPARSE),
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
                phase = int((time.monotonic() - began) // PHASE_SECONDS)
                if is_resting(self._seed, name, job.rests, phase):
                    continue
                client = random.choice(clients)
                is_spared = (
                    self._cluster.is_disturbed(client.name) and random.random() > DISTURBED_MEMBER_SHARE
                )
                if not is_spared:
                    self._take_step(name, client)

    def _take_step(self, name: str, client: Client) -> None:
        try:
            self._jobs[name].step(client)
        except grpc.RpcError:
            self.failures[name] += 1
            self._is_over.wait(RETRY_SECONDS)
        else:
            self.successes[name] += 1
