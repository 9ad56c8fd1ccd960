"""The large-store benchmark: its options, its checks, and runs at a tiny size."""

import argparse
import io
import json
import os
import re
import sys
from pathlib import Path
from unittest import mock, skipUnless

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.client import messages
from benchmarks.harness.programs import OURS
from benchmarks.large_store import __main__ as command
from benchmarks.large_store.monitors import disk_bytes
from benchmarks.large_store.run import Outcome, find_problems
from benchmarks.large_store.steps import STEPS, Step
from tests.descriptors import HAS_PROC
from tests.tiers import extended, if_long

NEEDS_PROC = "needs /proc, from which the benchmarks read their measurements"


@if_long
class OptionTests(SynchronousTestCase):
    def test_quantities_take_decimal_and_binary_units(self):
        texts = {"8GB": 8 * 10**9, "1.5 gib": 3 << 29, "5M": 5 * 10**6, "5,000": 5000, "5_000": 5000, "9B": 9}
        self.assertEqual(texts, {text: command.quantity(text) for text in texts})
        self.assertEqual(range(8192, 10_001), command.value_sizes("8KiB-10KB"))

    def test_invalid_or_ambiguous_sizes_are_refused(self):
        for text in ("", "0", "-1", "GB", "1,5KB", "8XB", "2KB-1KB", "8-10KB", "1MB"):
            self.assertRaises(argparse.ArgumentTypeError, command.value_sizes, text)

    def test_selected_steps_run_in_order_after_those_that_they_need(self):
        self.assertEqual(
            ["fill", "snapshot", "restore", "new-member", "third-member", "replacement"],
            [step.name for step in command.select_steps("replacement,restore,")],
        )
        self.assertRaises(argparse.ArgumentTypeError, command.select_steps, "fill,nothing")


@if_long
class CheckTests(SynchronousTestCase):
    def problems(self, server, step, **figures):
        return list(find_problems(Outcome(server, step, {"disk_mb": 1, "writes": 9, **figures}), 10**9))

    def test_elections_and_excess_disk_use_are_problems(self):
        self.assertEqual([], self.problems(OURS, "compaction", new_terms=0, failed_writes=0))
        self.assertEqual(["an election happened"], self.problems("etcd", "compaction", new_terms=1))
        self.assertIn("budget", self.problems(OURS, "compaction", disk_mb=1001)[0])

    def test_writes_may_fail_only_while_etcd_defragments(self):
        self.assertEqual([], self.problems("etcd", "defragmentation", failed_writes=2))
        for server, step in ((OURS, "defragmentation"), ("etcd", "replacement")):
            self.assertEqual(["2 of 9 writes failed"], self.problems(server, step, failed_writes=2))

    @skipUnless(HAS_PROC, NEEDS_PROC)
    def test_disk_use_counts_an_open_file_once_even_if_it_is_deleted(self):
        (directory := Path(self.mktemp()).resolve()).mkdir()
        with (directory / "file").open("wb", buffering=0) as file:
            file.write(os.urandom(1 << 20))
            size = 512 * os.fstat(file.fileno()).st_blocks
            self.assertEqual(size, disk_bytes(directory, [os.getpid()]))
            (directory / "file").unlink()
            self.assertEqual(size, disk_bytes(directory, [os.getpid()]))


@if_long
class RunTests(SynchronousTestCase):
    def run_command(self, *arguments):
        """Run twistedetcd with its own tools; return the exit status, and check that no data remains."""
        (directory := Path(self.mktemp())).mkdir()
        self.patch(sys, "stdout", io.StringIO())
        self.patch(sys, "stderr", io.StringIO())
        with mock.patch.dict(os.environ, ETCD=""):
            status = command.main([f"--servers={OURS}", f"--directory={directory}", *arguments])
        self.assertEqual([], list(directory.iterdir()))
        return status

    def run_after_fill(self, function):
        self.patch(command, "STEPS", [STEPS[0], Step("compaction", function, copies=1)])
        return self.run_command("--keys=20")

    def test_only_the_space_for_the_chosen_steps_is_demanded(self):
        for steps, gigabytes in (("compaction", "1250002.0"), ("snapshot", "2500002.0")):
            self.assertEqual(1, self.run_command("--size=1000TB", f"--steps={steps}"))
            self.assertIn(f"need {gigabytes} GB", sys.stderr.getvalue())

    @skipUnless(os.access("/sys/fs/cgroup/memory", os.W_OK), "needs root, and version 1 of cgroups")
    def test_member_runs_in_a_cgroup_with_the_memory_limit_which_is_removed_afterwards(self):
        def read_limit(cluster):
            [path] = re.findall(r":memory:/(.*)", Path(f"/proc/{cluster.leader().pid}/cgroup").read_text())
            self.cgroup = Path("/sys/fs/cgroup/memory", path)
            self.assertEqual(1 << 30, int((self.cgroup / "memory.limit_in_bytes").read_text()))
            return {}

        self.patch(command, "STEPS", [STEPS[0], Step("compaction", read_limit, copies=1)])
        self.assertEqual(0, self.run_command("--keys=20", "--memory=1GiB"), sys.stderr.getvalue())
        self.assertFalse(self.cgroup.exists())

    def test_too_little_free_disk_space_is_refused_at_once(self):
        self.assertEqual(1, self.run_command("--size=1000TB"))
        self.assertIn("GB free", sys.stderr.getvalue())

    @extended
    @skipUnless(HAS_PROC, NEEDS_PROC)
    def test_a_changed_value_fails_the_step(self):
        def change(cluster):
            cluster.leader().client.call(messages.PUT, messages.put(messages.key(7)))
            cluster.count_writes(1)
            return {}

        self.assertEqual(1, self.run_after_fill(change))
        self.assertIn("failed in compaction: the value of bench/000000000007 differs", sys.stderr.getvalue())

    @extended
    @skipUnless(HAS_PROC, NEEDS_PROC)
    def test_an_interrupt_under_writes_deletes_the_data_and_reports_the_completed_steps(self):
        def interrupt(cluster):
            with cluster.under_writes(100):
                raise KeyboardInterrupt

        self.assertEqual(1, self.run_after_fill(interrupt))
        self.assertIn("| fill |", sys.stdout.getvalue())

    def test_every_step_passes_on_a_store_of_the_requested_size(self):
        path = Path(self.mktemp())
        self.assertEqual(0, self.run_command("--size=5MB", f"--json={path}"), sys.stderr.getvalue())
        figures = {
            outcome["step"]: outcome["figures"] for outcome in json.loads(path.read_text())["outcomes"]
        }
        self.assertEqual(command.STEP_NAMES, list(figures))
        self.assertTrue(4.5 < figures["fill"]["store_mb"] < 5.5)
        self.assertGreater(figures["replacement"]["writes"], 0)
