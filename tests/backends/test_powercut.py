"""Every batch that a backend has acknowledged survives a power failure, and the failure of a system call."""

import os
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from random import Random
from types import MappingProxyType

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests import examples
from tests.backends import writing
from tests.backends.powercut import (
    CALLS,
    COMMAND,
    INJECTED,
    NAME_CHANGES,
    READS,
    SECTOR,
    SYNCS,
    WRITES,
    Disk,
    parse_call,
)
from tests.backends.writing import (
    BUCKET,
    FAILED_STATUS,
    OPENED,
    batches,
    compaction_batches,
    factory_named,
    few_batches,
)
from tests.mvcc.stores import Stack, run
from tests.tiers import LONG, extended, if_long
from twistedetcd.backends.berkeleydb import PAGE_BYTES, db
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IBackend

CUTS = int(os.environ.get("POWER_CUTS", "12"))
ROOT = Path(__file__).parents[2]
LMDB = "twistedetcd.backends.lmdb:LMDBFactory"
BERKELEYDB = "twistedetcd.backends.berkeleydb:BerkeleyDBFactory"
ERRORS = {**dict.fromkeys(SYNCS, "EIO"), **dict.fromkeys(WRITES, "ENOSPC")}
"""The errors that are injected.  Other calls get ``ESTALE``, because a library may repeat them after EIO."""


@extended
class PowerCutCase(SynchronousTestCase):
    """Replays a writer's system calls, and simulates power failures at random points."""

    workload = staticmethod(batches)
    cuts = CUTS

    def states(self, initial: dict[bytes, bytes]) -> list[dict[bytes, bytes]]:
        """Return the expected content after 0, 1, 2, ... batches."""
        found = [initial]
        for batch in self.workload():
            changed = {**found[-1], **batch.get(BUCKET, {})}
            found.append({key: value for key, value in changed.items() if value is not None})
        return found

    def make_directory(self) -> Path:
        directory = Path(self.mktemp()).absolute()
        directory.mkdir()
        return directory

    def trace(
        self, factory: str, directory: Path, *options: str
    ) -> tuple[subprocess.CompletedProcess[str], list[str]]:
        """Run the writer with these further options of `strace`, and return it and its system calls."""
        if factory == BERKELEYDB and db is None:
            raise SkipTest("needs berkeleydb")
        if shutil.which("strace") is None or subprocess.run(["strace", "-o", os.devnull, "true"]).returncode:
            raise SkipTest("needs strace, and the right to use it")
        log = directory.with_suffix(".log")
        # Without new bytecode files, each run makes the same calls.
        command = [sys.executable, "-B", writing.__file__, factory, str(directory), self.workload.__name__]
        writer = subprocess.run(
            [*COMMAND, *options, "-o", str(log), *command],
            capture_output=True,
            text=True,
            env={**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{examples.PARTS}"},
            cwd=ROOT,
        )
        lines = log.read_text(errors="replace").splitlines()
        log.unlink()
        return writer, lines

    def check(self, factory: str, sector: int = SECTOR, may_report_corruption: bool = False) -> None:
        """
        Simulate power failures under a backend.

        Args:
            factory: As for `factory_named`.
            sector: The number of bytes that the disk writes atomically.
            may_report_corruption: Whether the backend may report the store as corrupt.
        """
        directory = self.make_directory()
        disk = Disk(str(directory), sector)
        writer, lines = self.trace(factory, directory)
        self.assertEqual(0, writer.returncode, writer.stderr)
        start = next(
            number
            for number, line in enumerate(lines)
            if "write(1<" in line and OPENED.encode().hex("~").replace("~", "\\x") in line
        )
        random, states = Random(7), self.states({})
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
        crashed_directory = self.make_directory()
        disk.write_crashed_copy(crashed_directory, random)
        self.assert_has_batches(factory, crashed_directory, disk, states, f"cut at line {number}")

    def assert_has_batches(
        self, factory: str, directory: Path, disk: Disk, states: list[dict[bytes, bytes]], event: str
    ) -> None:
        """Open the store in a directory, compare it with what the writer has acknowledged, and remove it."""
        acknowledged = max(0, len(disk.stdout_lines) - 1)
        backend = factory_named(factory).open(str(directory))
        view = backend.read()
        content = dict(view.range(BUCKET, b"", None))
        view.close()
        self.check_recovered_backend(backend, acknowledged)
        backend.close()
        allowed = states[acknowledged : acknowledged + 2]
        self.assertTrue(content in allowed, f"wrong content: {event}, after batch {acknowledged}")
        shutil.rmtree(directory)

    def check_recovered_backend(self, backend: IBackend, acknowledged: int) -> None:
        """Check what else the workload promises."""


class PowerCutTests(PowerCutCase):
    def test_lmdb_keeps_acknowledged_batches_after_power_loss(self) -> None:
        self.check(LMDB)

    def test_berkeleydb_survives_power_loss_or_reports_a_torn_page(self) -> None:
        self.cuts = CUTS if LONG else CUTS // 3
        self.check(BERKELEYDB, PAGE_BYTES)
        if LONG:
            self.check(BERKELEYDB, may_report_corruption=True)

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
        stack.write_buffer.close()

    def test_lmdb_store_resumes_its_compaction(self) -> None:
        self.check(LMDB)
        self.assertGreater(self.resumed_count, 0)

    @if_long
    def test_berkeleydb_store_resumes_its_compaction(self) -> None:
        self.check(BERKELEYDB, PAGE_BYTES)
        self.assertGreater(self.resumed_count, 0)


class FailedCallTests(PowerCutCase):
    """
    One system call fails, which may be one that only the library makes.

    The writer then succeeds or reports an error, but never damage.  Every acknowledged batch survives, both
    a restart and a power failure that follows the writer's end.
    """

    workload = staticmethod(few_batches)
    sectors = MappingProxyType({LMDB: SECTOR, BERKELEYDB: PAGE_BYTES})

    def prepare(self, factory: str, needs_recovery: bool) -> None:
        """Begin with no store, or with one that has lost its power after the last batch."""
        factory_named(factory)  # A later import would write bytecode, which changes the writer's calls.
        self.factory, self.initial = factory, self.make_directory()
        self.expected_states = self.states({})
        self.is_new = not needs_recovery
        if needs_recovery:
            directory = self.make_directory()
            disk = Disk(str(directory), self.sectors[factory])
            for line in self.trace(factory, directory)[1]:
                if len(disk.stdout_lines) < len(self.expected_states):
                    disk.apply_trace_line(line)
            disk.write_crashed_copy(self.initial, Random(1))
            self.expected_states = self.states(self.expected_states[-1])

    def copy_initial_store(self) -> Path:
        return shutil.copytree(self.initial, self.make_directory(), dirs_exist_ok=True)

    def find_calls(self, names: Collection[str]) -> list[dict[str, int]]:
        """Return the writer's calls on the store, each as its number among the calls of its name."""
        directory = self.copy_initial_store()
        calls, counts = [], Counter()
        for line in self.trace(self.factory, directory, "-e", f"trace=write,{','.join(names)}")[1]:
            name, is_on_store = parse_call(line, directory)
            counts[name] += 1
            if is_on_store and name in names:
                calls.append({name: counts[name]})
                if (self.factory, name) == (BERKELEYDB, "pwrite64"):  # It tries again with this call.
                    calls[-1]["write"] = counts["write"] + 1
        return calls

    def check_failures(self, calls: Sequence[dict[str, int]]) -> None:
        self.assertTrue(calls)
        problems = []
        for call in calls:
            try:
                self.check_failure(call)
            except (AssertionError, BackendError) as error:
                problems.append(f"{call}: {error}")
        if problems:
            self.fail("\n".join(problems))

    def check_failure(self, call: dict[str, int]) -> None:
        options = ["-e", f"trace={CALLS},{','.join(call)}"]
        for name, number in call.items():
            options += ["-e", f"inject={name}:error={ERRORS.get(name, 'ESTALE')}:when={number}"]
        directory = self.copy_initial_store()
        disk = Disk(str(directory), self.sectors[self.factory])
        writer, lines = self.trace(self.factory, directory, *options)
        self.assertIn(writer.returncode, (0, FAILED_STATUS), writer.stderr)
        self.assertNotIn("corrupt", writer.stderr)
        *_, failed = (index for index, line in enumerate(lines) if line.endswith(INJECTED))
        name, is_on_store = parse_call(lines[failed], directory)
        self.assertTrue(is_on_store, "the calls differ between two runs")
        for line in lines:
            disk.apply_trace_line(line)
        was_created = bool(disk.stdout_lines) or not self.is_new
        # Berkeley DB rolls back a failed creation of its trees before it returns, which nothing can prevent.
        if name in SYNCS and was_created:
            later_calls = {parse_call(line, directory) for line in lines[failed:]}
            self.assertFalse(later_calls & {(write, True) for write in WRITES}, "a write followed")
        self.assert_has_batches(self.factory, directory, disk, self.expected_states, "restart")
        if was_created:  # The member makes the creation of a store atomic.
            for seed in range(3):
                self.assert_recovers(self.factory, disk, self.expected_states, len(lines), Random(seed))

    def check_every_call(self, factory: str, needs_recovery: bool) -> None:
        self.prepare(factory, needs_recovery)
        self.check_failures(self.find_calls((*SYNCS, *WRITES, *NAME_CHANGES, *READS)))

    def test_lmdb_store_opens_after_a_failed_write_in_its_first_commit(self) -> None:
        self.prepare(LMDB, needs_recovery=False)
        _header, data, meta_page = self.find_calls(["pwrite64"])[:3]
        self.check_failures([data, meta_page])

    def test_berkeleydb_survives_a_failed_sync_in_its_recovery_a_commit_and_its_last_checkpoint(self) -> None:
        self.prepare(BERKELEYDB, needs_recovery=True)
        syncs = self.find_calls(["fdatasync"])
        self.check_failures([*syncs[:2], syncs[len(syncs) // 2], *syncs[-4:-2]])

    def test_berkeleydb_survives_a_failed_write(self) -> None:
        self.prepare(BERKELEYDB, needs_recovery=True)
        writes = self.find_calls(["pwrite64"])
        self.check_failures([writes[0], writes[len(writes) // 2]])

    def test_berkeleydb_store_is_not_damaged_if_its_recovery_cannot_list_the_log_files(self) -> None:
        self.prepare(BERKELEYDB, needs_recovery=True)
        self.check_failures(self.find_calls(["getdents64"])[2:6:2])  # The first listing is the backend's own.

    def test_berkeleydb_syncs_the_name_of_a_new_log_file_before_it_acknowledges_a_batch(self) -> None:
        directory = self.make_directory()
        disk = Disk(str(directory), PAGE_BYTES)
        for line in self.trace(BERKELEYDB, directory)[1]:
            acknowledged_before = len(disk.stdout_lines)
            disk.apply_trace_line(line)
            if len(disk.stdout_lines) > acknowledged_before:
                self.assertEqual([], [path for path, file in disk.files.items() if not file.has_durable_name])
        self.assertIn("log.0000000002", map(os.path.basename, disk.files))

    @if_long
    def test_new_lmdb_store_survives_the_failure_of_any_call(self) -> None:
        self.check_every_call(LMDB, needs_recovery=False)

    @if_long
    def test_crashed_lmdb_store_survives_the_failure_of_any_call(self) -> None:
        self.check_every_call(LMDB, needs_recovery=True)

    @if_long
    def test_new_berkeleydb_store_survives_the_failure_of_any_call(self) -> None:
        self.check_every_call(BERKELEYDB, needs_recovery=False)

    @if_long
    def test_crashed_berkeleydb_store_survives_the_failure_of_any_call(self) -> None:
        self.check_every_call(BERKELEYDB, needs_recovery=True)
