"""Counts how often each pair of a member's storage jobs is in progress at the same time."""

from collections import Counter
from collections.abc import Callable
from enum import StrEnum, auto
from functools import partial
from itertools import combinations
from typing import Any

from twisted.internet.defer import Deferred

from twistedetcd.interfaces import IImage, Work
from twistedetcd.raft.types import Snapshot
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept


class Job(StrEnum):
    """What a member does with its store. A download is any database snapshot that it sends."""

    COMMIT = auto()
    COMPACTION = auto()
    DEFRAGMENTATION = auto()
    MEASUREMENT = auto()
    HASH = auto()
    DOWNLOAD = auto()
    INSTALLATION = auto()
    STOP = auto()


JobPair = frozenset[str]
JOB_PAIRS = [JobPair(pair) for pair in combinations(Job, 2)]


class OverlapCounter:
    """
    Observes one member process that is about to start. Two jobs overlap if one begins during the other.

    Args:
        process: The process.
        overlaps: Receives the counts.
        on_job_began: Called as each job begins.
    """

    def __init__(
        self, process: MemberProcess, overlaps: Counter[JobPair], on_job_began: Callable[[Job], None]
    ) -> None:
        assert process.assembly is not None, "the member must be initialized"
        member = process.assembly.member
        self._process = process
        self._overlaps = overlaps
        self._on_job_began = on_job_began
        self._running_counts = Counter[Job]()
        intercept(member.write_buffer, "seal", self._seal)
        intercept(member.store, "resume_compaction", partial(self._observe_work, Job.COMPACTION))
        intercept(member.store, "measure_records", partial(self._observe_work, Job.MEASUREMENT))
        intercept(member.store, "hash", partial(self._observe_work, Job.HASH))
        intercept(member.defragmentation, "_copy_and_switch", self._defragment)
        intercept(member.snapshot_transfer, "create_db_snapshot", self._create_db_snapshot)
        intercept(member.snapshot_transfer, "install", partial(self._observe_call, Job.INSTALLATION))
        intercept(member, "stop", partial(self._observe_call, Job.STOP))

    def _begin(self, job: Job) -> None:
        if self._process.has_exited:
            return
        assert self._process.store_monitor is not None, "the member must run"
        self._running_counts[Job.COMMIT] = self._process.store_monitor.is_committing
        for other, count in self._running_counts.items():
            if count and other is not job:
                self._overlaps[JobPair((job, other))] += 1
        self._running_counts[job] += 1
        self._on_job_began(job)

    def _end(self, result: Any, job: Job) -> Any:
        self._running_counts[job] -= 1
        return result

    def _seal(self, seal: Callable[[], object]) -> object:
        self._begin(Job.COMMIT)
        return seal()

    def _observe_call(self, job: Job, start: Callable[..., Deferred[Any]], *arguments: Any) -> Deferred[Any]:
        self._begin(job)
        return start(*arguments).addBoth(self._end, job)

    def _defragment(self, copy_and_switch: Callable[..., Any], *arguments: Any) -> Deferred[bool]:
        return self._observe_call(Job.DEFRAGMENTATION, Deferred.fromCoroutine, copy_and_switch(*arguments))

    def _observe_work(self, job: Job, start: Callable[..., Work[Any]], *arguments: Any) -> Work[Any]:
        work = start(*arguments)

        def run() -> Work[Any]:
            self._begin(job)
            try:
                yield
                return (yield from work)
            finally:
                work.close()
                self._end(None, job)

        observed = run()
        next(observed)  # into the ``try`` block, so that closing it before its first slice closes the work
        return observed

    def _create_db_snapshot(
        self, create: Callable[..., Deferred[tuple[Snapshot, IImage]]], *arguments: Any, **options: Any
    ) -> Deferred[tuple[Snapshot, IImage]]:
        def end_at_close(created: tuple[Snapshot, IImage]) -> tuple[Snapshot, IImage]:
            _, image = created

            def close(original: Callable[[], None]) -> None:
                del image.close  # Only the first of several calls ends the job.
                original()
                self._end(None, Job.DOWNLOAD)

            intercept(image, "close", close)
            return created

        self._begin(Job.DOWNLOAD)
        return create(*arguments, **options).addCallbacks(end_at_close, partial(self._end, job=Job.DOWNLOAD))


def format_overlaps(overlaps: Counter[JobPair]) -> str:
    """Return the counts as a triangular table."""
    jobs = list(Job)
    width = max(map(len, jobs))
    lines = [" ".join(name.rjust(width) for name in ["overlaps", *jobs[:-1]])]
    for position, job in enumerate(jobs[1:], 1):
        counts = [str(overlaps[JobPair((job, other))]) for other in jobs[:position]]
        lines.append(" ".join(cell.rjust(width) for cell in [job, *counts]))
    return "\n".join(lines)
