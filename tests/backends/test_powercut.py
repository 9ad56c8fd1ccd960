"""Every batch that a backend has acknowledged survives a power failure."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from random import Random

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests import examples
from tests.backends.powercut import COMMAND, SECTOR, Disk
from tests.backends.writing import BUCKET, OPENED, batches, compaction_batches, factory_named
from tests.mvcc.stores import Stack, run
from tests.tiers import LONG, extended, if_long
from twistedetcd.backends.berkeleydb import PAGE_BYTES, db
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IBackend

CUTS = int(os.environ.get("POWER_CUTS", "12"))
ROOT = Path(__file__).parents[2]


@extended
class PowerCutCase(SynchronousTestCase):
    """Replays a writer's system calls, and simulates power failures at random points."""

    workload = staticmethod(batches)
    cuts = CUTS

    def states(self) -> list[dict[bytes, bytes]]:
        """Return the expected content after 0, 1, 2, ... batches."""
        found: list[dict[bytes, bytes]] = [{}]
        for batch in self.workload():
            changed = {**found[-1], **batch.get(BUCKET, {})}
            found.append({key: value for key, value in changed.items() if value is not None})
        return found

    def check(self, factory: str, sector: int = SECTOR, may_report_corruption: bool = False) -> None:
        """
        Simulate power failures under a backend.

        Args:
            factory: As for `factory_named`.
            sector: The number of bytes that the disk writes atomically.
            may_report_corruption: Whether the backend may report the store as corrupt.
        """
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        log = directory.with_suffix(".log")
        writer_command = [sys.executable, "-m", "tests.backends.writing", factory, str(directory)]
        writer_command.append(self.workload.__name__)
        environment = {**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{examples.PARTS}"}
        if shutil.which("strace") is None or subprocess.run(["strace", "-o", os.devnull, "true"]).returncode:
            raise SkipTest("needs strace, and the right to use it")
        subprocess.run(
            [*COMMAND, "-o", str(log), *writer_command],
            check=True,
            stdout=subprocess.PIPE,
            env=environment,
            cwd=ROOT,
        )
        lines = log.read_text(errors="replace").splitlines()
        start = next(
            number
            for number, line in enumerate(lines)
            if "write(1<" in line and OPENED.encode().hex("~").replace("~", "\\x") in line
        )
        random, states, disk = Random(7), self.states(), Disk(str(directory), sector)
        cuts = set(random.sample(range(start + 1, len(lines)), self.cuts))
        torn = 0
        for number, line in enumerate(lines):
            disk.apply_trace_line(line)
            if number in cuts:
                torn += any(file.pending for file in disk.files.values())
                try:
                    self.assert_recovers(factory, disk, states, number, random)
                except BackendError:
                    if not may_report_corruption:
                        raise
        self.assertEqual(len(states), len(disk.stdout_lines))
        self.assertGreater(torn, 0, "no cut was in the middle of a write")

    def assert_recovers(
        self, factory: str, disk: Disk, states: list[dict[bytes, bytes]], number: int, random: Random
    ) -> None:
        """Assert that acknowledged batches are present, and that the next batch is atomic."""
        crashed_directory = Path(self.mktemp()).absolute()
        crashed_directory.mkdir()
        disk.write_crashed_copy(crashed_directory, random)
        acknowledged = len(disk.stdout_lines) - 1
        backend = factory_named(factory).open(str(crashed_directory))
        view = backend.read()
        content = dict(view.range(BUCKET, b"", None))
        view.close()
        self.check_recovered_backend(backend, acknowledged)
        backend.close()
        allowed = states[acknowledged : acknowledged + 2]
        self.assertIn(content, allowed, f"cut at line {number}, after batch {acknowledged}")

    def check_recovered_backend(self, backend: IBackend, acknowledged: int) -> None:
        """Check what else the workload promises."""


class PowerCutTests(PowerCutCase):
    def test_lmdb_keeps_acknowledged_batches_after_power_loss(self) -> None:
        self.check("twistedetcd.backends.lmdb:LMDBFactory")

    def test_berkeleydb_survives_power_loss_or_reports_a_torn_page(self) -> None:
        if db is None:
            raise SkipTest("needs berkeleydb")
        factory = "twistedetcd.backends.berkeleydb:BerkeleyDBFactory"
        self.cuts = CUTS if LONG else CUTS // 3
        self.check(factory, PAGE_BYTES)
        if LONG:
            self.check(factory, may_report_corruption=True)

    def test_sqlite_example_keeps_acknowledged_batches_after_power_loss(self) -> None:
        self.check("twistedetcd_parts.engine:SQLiteFactory")


class CompactionPowerCutTests(PowerCutCase):
    """A power failure during a compaction revives no key, and the compaction resumes."""

    workload = staticmethod(compaction_batches)
    cuts = CUTS // 2

    def setUp(self) -> None:
        self.compacted = Stack()
        for batch in compaction_batches():
            self.compacted.backend.write(batch)
        self.compacted.crash()
        self.resumed_count = 0

    def check_recovered_backend(self, backend: IBackend, acknowledged: int) -> None:
        stack = Stack(backend)
        if acknowledged:
            self.assertEqual(self.compacted.items(), stack.items())
            self.assertEqual(self.compacted.hash(), stack.hash())
            if (revision := stack.store.unfinished_compaction) is not None:
                self.resumed_count += 1
                run(stack.store.resume_compaction(revision))
            self.assertEqual(self.compacted.stored(), stack.stored())
        stack.pending.close()

    def test_lmdb_store_resumes_its_compaction(self) -> None:
        self.check("twistedetcd.backends.lmdb:LMDBFactory")
        self.assertGreater(self.resumed_count, 0)

    @if_long
    def test_berkeleydb_store_resumes_its_compaction(self) -> None:
        if db is None:
            raise SkipTest("needs berkeleydb")
        self.check("twistedetcd.backends.berkeleydb:BerkeleyDBFactory", PAGE_BYTES)
        self.assertGreater(self.resumed_count, 0)
