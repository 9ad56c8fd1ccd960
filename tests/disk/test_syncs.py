"""Every sync is needed: without it, some crash loses an acknowledged write or prevents a start."""

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from unittest import mock

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import WAL_DIRS, CrashScenario, PowerCut
from tests.tiers import if_long
from twistedetcd.errors import MemberError
from twistedetcd.testing.simulated_files import SimulatedFile, SimulatedFiles
from twistedetcd.testing.wal import entry
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions

SOURCE_DIRECTORIES = ("/twistedetcd/", "/tests/disk/")
STEPS = 90  # more disk changes than a start, a segment rotation and a snapshot make
SEEDS = 40
OPTIONS = LogOptions(run_in_worker=execute, segment_bytes=4096)
# Syncs that these scenarios do not need.  Each has a test in tests.wal, tests.files or test_recovery.
TESTED_ELSEWHERE = {
    "JournalBackend.__init__": "what the backend reads when it is opened must be durable",
    "SegmentPreallocator._fill_durably": "no save waits until the zeros of a whole segment are on the disk",
    "rewrite_segment": "a member may acknowledge what it read before it saves anything",
    "recover": "a data directory was copied, and the copy is in memory only",
    "SnapshotFiles._rewrite_and_fsync_file": "the same applies to the copied snapshot files",
    "_truncate_torn_tail": "what a repair cuts off is still there in a copy",
    "discard_history": "a member that joins writes no history of its own before it creates its WAL",
}


def sync_site() -> str:
    """Return the function and line of the current sync. For the WAL's shared sync, add its caller."""
    frame, site = sys._getframe(2), ""
    while frame is not None:
        code = frame.f_code
        if (
            any(directory in code.co_filename for directory in SOURCE_DIRECTORIES)
            and "<lambda>" not in code.co_qualname
        ):
            if site:
                return f"{site} < {code.co_qualname}"
            site = f"{code.co_qualname}+{frame.f_lineno - code.co_firstlineno}"
            if not site.startswith("SegmentedWAL._write_and_sync"):
                break
        frame = frame.f_back  # type: ignore[assignment]
    return site


@contextmanager
def counting_syncs(without: str = "") -> Iterator[Counter[str]]:
    """Count the syncs at each call site, and skip those at the site ``without``."""
    counts: Counter[str] = Counter()
    sync, sync_directory = SimulatedFile.sync, SimulatedFiles.sync_directory

    def counted_sync(file: SimulatedFile) -> None:
        site = sync_site()
        counts[site] += 1
        if site != without:
            sync(file)

    def counted_sync_directory(files: SimulatedFiles, path: str) -> None:
        site = sync_site()
        counts[site] += 1
        if site != without:
            sync_directory(files, path)

    with (
        mock.patch.object(SimulatedFile, "sync", counted_sync),
        mock.patch.object(SimulatedFiles, "sync_directory", counted_sync_directory),
    ):
        yield counts


def killed_then_crashed(step: int, wal_dir: str | None) -> None:
    """Kill the process at a step, restart it and write, then crash the machine."""
    scenario = CrashScenario(step, wal_dir)
    scenario.run_until_power_cut(PowerCut(scenario.files, step, only_syncs=False))
    scenario.interrupt(crashes=False)
    scenario.run_briefly()
    scenario.interrupt(crashes=True, keep_probability=0.0)
    scenario.restart_and_check()


def torn_twice(seed: int) -> None:
    """A save is torn, the log is repaired, and the first save after it is torn as well."""
    files = SimulatedFiles(Random(seed))
    wal = SegmentedWAL.create(files, "wal", b"\x08\x01", options=OPTIONS)
    for term, size in ((1, 2000), (2, 1500)):
        PowerCut(files, 1, only_syncs=True)  # the next segment is synced first
        wal.save(None, [entry(1, size, term)]).addErrback(lambda failure: failure.trap(OSError))
        files = files.crashed(0.7)
        wal = SegmentedWAL.open(files, "wal", options=OPTIONS)
        wal.read_all()


def scenarios() -> Iterator[Callable[[], None]]:
    """Yield scenarios that raise if an acknowledged write is lost or the member refuses to start."""
    for number in range(max(STEPS, SEEDS)):
        if number < SEEDS:
            yield CrashScenario(number, WAL_DIRS[number % 2]).run
        if number < STEPS:
            for wal_dir in WAL_DIRS:
                yield partial(killed_then_crashed, number, wal_dir)
            yield partial(torn_twice, number)


def fails(scenario: Callable[[], None]) -> bool:
    try:
        scenario()
    except AssertionError, MemberError:
        return True
    return False


class SyncTests(SynchronousTestCase):
    """If a sync can be skipped, either it is unnecessary or the simulated disk is too forgiving."""

    @if_long
    def test_skipping_any_single_sync_makes_some_crash_scenario_fail(self) -> None:
        with counting_syncs() as sites:
            for scenario in scenarios():
                scenario()
        self.assertGreater(len(sites), 15)
        excused = {site for site in sites if any(site.startswith(name) for name in TESTED_ELSEWHERE)}
        self.assertEqual(set(TESTED_ELSEWHERE), {site.partition("+")[0] for site in excused})
        survived = []
        for site in sorted(set(sites) - excused):
            with counting_syncs(without=site):
                if not any(map(fails, scenarios())):
                    survived.append(site)
        self.assertEqual([], survived)
