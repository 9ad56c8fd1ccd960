"""``make figures`` with fake steps: resuming, refusing to mix results, and writing the pages."""

import fcntl
import io
import os
import sys
from collections import defaultdict
from math import inf
from pathlib import Path
from unittest import mock, skipUnless

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.figures import __main__ as command
from benchmarks.figures import conditions, pages, steps, tables
from benchmarks.harness.processes import BenchError
from benchmarks.harness.programs import OURS, Program
from benchmarks.harness.session import Group
from benchmarks.results import Result, Results, Row
from tests.descriptors import HAS_PROC
from tests.tiers import if_long

ETCD = Program("etcd 1", list, tool=lambda suffix: [f"/absent/etcd{suffix}"])
CONDITIONS = {
    "cpu": "A processor",
    "cores": 2,
    "memory_bytes": 8e9,
    "filesystem": "ext4",
    "python": "3.11",
    "kube-apiserver": "1.34",
    "code": "first",
    "etcd": ETCD.name,
    OURS: "1.2.3",
}
MACHINE = {"fdatasync_microseconds": 200}
EMPTY_BLOCK = "<!-- figures: {} -->\n<!-- end of figures -->\n"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@if_long
class RunTests(SynchronousTestCase):
    """The plan has the steps ``a`` and ``b``, in which twistedetcd takes 1 ms and etcd 2 ms."""

    def setUp(self):
        self.checkout = Path(self.mktemp())
        write(self.checkout / pages.MANUAL, "Before.\n" + EMPTY_BLOCK.format("a") + "After.\n")
        write(self.checkout / pages.README, EMPTY_BLOCK.format("b"))
        write(self.checkout / pages.RESULTS, "")
        self.original = self.manual()
        self.conditions = dict(CONDITIONS)
        self.missing = []
        self.measured = []
        self.during_b = lambda: None
        self.patch(sys, "stdout", io.StringIO())
        self.patch(sys, "stderr", io.StringIO())
        self.patch(command, "CHECKOUT", self.checkout)
        self.patch(command, "find_etcds", lambda environment: ["etcd"])
        self.patch(command, "etcd_program", lambda path: ETCD)
        self.patch(conditions, "describe", lambda checkout, etcd: dict(self.conditions))
        self.patch(conditions, "missing_prerequisites", lambda etcd, keys: self.missing)
        self.patch(steps, "host_info", lambda directory: MACHINE)
        self.patch(steps, "plan", lambda rounds, is_smoke_test: [self.step(name, rounds) for name in "ab"])
        self.patch(tables, "BLOCKS", {"a": lambda one: one.pair("a"), "b": lambda one: one.ratio("b")})
        self.patch(tables, "throughput_chart", lambda figures: "A chart.")

    def step(self, name, rounds):
        row = Row(name, name, "ms")

        def measure(program):
            if name == "b":
                self.during_b()
            return [1 if program.name == OURS else 2]

        def run(session):
            self.measured.append(name)
            session.compare([row], session.programs, measure)

        return steps.Step(Group(name, [row], run), {"rounds": rounds})

    def manual(self):
        return (self.checkout / pages.MANUAL).read_text()

    def interrupt_b(self):
        self.during_b = mock.Mock(side_effect=[None, KeyboardInterrupt])
        self.assertEqual(command.INTERRUPTED, command.main([]))
        self.during_b = lambda: None

    def test_run_fills_the_blocks_and_the_chart_and_keeps_the_prose(self):
        self.assertEqual(0, command.main([]))
        expected = "Before.\n<!-- figures: a -->\n\n1.00 / 2.00\n\n<!-- end of figures -->\nAfter.\n"
        self.assertEqual(expected, self.manual())
        self.assertIn("\n2.00\n", (self.checkout / pages.README).read_text())
        self.assertEqual("A chart.", (self.checkout / pages.CHART).read_text())

    def test_interrupted_run_changes_no_page_and_resumes_with_the_unfinished_step(self):
        self.interrupt_b()
        self.assertEqual(self.original, self.manual())
        self.assertEqual(0, command.main([]))
        self.assertEqual(["a", "b", "b"], self.measured)

    def test_failed_step_changes_no_page_and_is_the_only_one_repeated(self):
        self.during_b = mock.Mock(side_effect=BenchError("lost puts"))
        self.assertEqual(1, command.main([]))
        self.assertIn("lost puts", sys.stdout.getvalue())
        self.assertEqual(self.original, self.manual())
        self.during_b = lambda: None
        self.assertEqual(0, command.main([]))
        self.assertEqual(["a", "b", "b"], self.measured)

    def test_step_that_skips_a_reported_variant_fails(self):
        self.patch(steps, "plan", lambda *options: [self.step("a", 1)._replace(variants=["lmdb"])])
        self.assertEqual(1, command.main([]))
        self.assertIn("lmdb was skipped", sys.stdout.getvalue())

    def test_edited_prose_needs_no_new_measurement(self):
        command.main([])
        edited = self.manual().replace("Before.", "Earlier.")
        write(self.checkout / pages.MANUAL, edited)
        self.assertEqual(0, command.main([]))
        self.assertEqual((["a", "b"], edited), (self.measured, self.manual()))

    def test_other_number_of_rounds_measures_again(self):
        command.main(["--rounds=1"])
        self.assertEqual(0, command.main([]))
        self.assertEqual(["a", "b", "a", "b"], self.measured)

    def test_run_does_not_resume_under_other_conditions(self):
        self.interrupt_b()
        for name in ("code", "etcd", "cpu"):
            self.conditions = CONDITIONS | {name: "other"}
            self.assertEqual(1, command.main([]))
            self.assertIn(f"other conditions ({name})", sys.stderr.getvalue())
        self.assertEqual(["a", "b"], self.measured)

    def test_step_during_which_the_code_changes_is_not_saved(self):
        self.during_b = lambda: self.conditions.update(code="second")
        self.assertEqual(1, command.main([]))
        self.conditions, self.during_b = CONDITIONS, lambda: None
        self.assertEqual(0, command.main([]))
        self.assertEqual(["a", "b", "b"], self.measured)

    def test_smoke_test_leaves_the_pages_and_the_real_results_alone(self):
        self.assertEqual(0, command.main(["--smoke-test"]))
        self.assertEqual(self.original, self.manual())
        self.assertFalse((self.checkout / "build/figures").exists())

    def test_missing_prerequisite_stops_the_run_before_the_first_step(self):
        self.missing = ["strace is missing."]
        self.assertEqual((1, []), (command.main([]), self.measured))
        self.assertEqual("strace is missing.\n", sys.stderr.getvalue())

    def test_missing_repeated_or_unknown_marker_stops_the_run_before_the_first_step(self):
        for names in ("", "bb", "bc"):
            write(self.checkout / pages.README, "".join(map(EMPTY_BLOCK.format, names)))
            self.assertEqual((1, []), (command.main([]), self.measured))

    def test_second_run_at_once_is_refused(self):
        write(lock := self.checkout / "build/figures/lock", "")
        with lock.open() as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self.assertEqual((1, []), (command.main([]), self.measured))


@if_long
class ConditionTests(SynchronousTestCase):
    def test_only_code_that_can_change_a_result_changes_the_digest(self):
        checkout = Path(self.mktemp())
        for name, matters in {
            "twistedetcd/raft/log.py": True,
            "benchmarks/figures/steps.py": True,
            "benchmarks/figures/tables.py": False,
            "docs/performance.md": False,
            "tests/test_tap.py": False,
        }.items():
            before = conditions.code_digest(checkout)
            write(checkout / name, "changed")
            self.assertEqual(matters, conditions.code_digest(checkout) != before, name)

    @skipUnless(HAS_PROC, "the benchmarks need Linux")
    def test_all_missing_prerequisites_are_named_at_once(self):
        with mock.patch.dict(os.environ, PATH="", BENCHMARK=""):
            text = "\n".join(conditions.missing_prerequisites(ETCD, 10**15))
        for part in (*conditions.PROGRAMS, "etcdctl", "etcdutl", "BENCHMARK", "needs root", "TMPDIR"):
            self.assertIn(part, text)


def fake_figures(rounds, ours=1.0, theirs=2.0):
    """Return the figures of the real plan, as if each server always had the same value."""
    measured = []
    for step in steps.plan(rounds, is_smoke_test=False):
        count = step.settings["rounds"]
        samples = {
            OURS: [defaultdict(lambda: ours)] * count,
            ETCD.name: [defaultdict(lambda: theirs)] * count,
        }
        rows = [
            Result(*row, step.group.name, count, samples)
            for row in step.group.rows
            if not any(part in row.name for part in step.left_out)
        ]
        measured.append(Results(MACHINE, {}, [ETCD.name], rows))
    return tables.Figures(measured, CONDITIONS)


@if_long
class TableTests(SynchronousTestCase):
    def test_plan_measures_every_row_that_a_table_or_the_chart_has(self):
        figures = fake_figures(3)
        for name, generate in tables.BLOCKS.items():
            self.assertNotIn("n/a", generate(figures), name)
        self.assertIn("Contended lock", tables.throughput_chart(figures))

    def test_three_members_get_five_rounds_even_in_a_quick_run_and_the_page_says_so(self):
        text = tables.BLOCKS["conditions"](fake_figures(1))
        self.assertIn("rest on a single round. Those of three members with TLS rest on 5 rounds", text)
        self.assertIn("twistedetcd 1.2.3 with etcd 1", text)

    def test_readme_names_the_better_server_unless_the_two_are_level(self):
        for ours, ahead in ((1.0, OURS), (2.05, "Neither"), (3.0, "etcd")):
            text = tables.BLOCKS["headlines"](fake_figures(1, ours))
            self.assertIn(f"is killed, ms | {ours:.2f} | 2.00 | {ahead} |", text)
        self.assertIn("without TLS | 3.00 | 2.00 | twistedetcd |", text)

    def test_recovery_beyond_the_limit_is_not_given_as_a_number(self):
        self.assertEqual("did not finish / 0", fake_figures(1, inf, 0).pair("crowd-flood8:figure"))
