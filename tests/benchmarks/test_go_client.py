"""The driver of etcd's benchmark program, its report and chart, and the exit status of invalid runs."""

import io
import os
import sys
from pathlib import Path
from unittest import mock
from xml.etree import ElementTree

from twisted.trial.unittest import SynchronousTestCase

from benchmarks import __main__ as command
from benchmarks import chart, programs, report, rows
from benchmarks.certificate import Certificate
from benchmarks.go_client import OURS, Sample, WorkloadResult, find_benchmark, parse_summary, validate
from benchmarks.measure import Bench, Run
from benchmarks.processes import BenchError
from benchmarks.watching import WatchResult
from benchmarks.workloads import WORKLOADS

ERRORS = "\nError distribution:\n  [7]\tetcdserver: request timed out\n"
SUMMARY = (
    "  Requests/sec:\t1.5e+03\n  0.0001 [1]\t|\n  0.004 [199]\t|∎∎\n"
    "  50% in 5e-04 secs.\n  99% in 0.002 secs.\n  99.9% in 0.004 secs.\n"
)


class GoClientTests(SynchronousTestCase):
    def test_go_benchmark_output_parser_skips_failures_and_sums_reads_and_writes(self):
        self.assertEqual((200, 1500, 0.5, 2), parse_summary(SUMMARY + ERRORS))
        self.assertEqual((400, 3000, 0.5, 3), parse_summary(SUMMARY + SUMMARY.replace("0.002", "0.003")))
        self.assertIn("timed out", str(self.assertRaises(BenchError, parse_summary, ERRORS)))

    def test_every_put_must_succeed_and_add_one_revision(self):
        found = [len(validate(WORKLOADS[0], 5, *counts)) for counts in ((5, 5), (4, 5), (5, 4))]
        self.assertEqual([0, 1, 1], found)

    def test_benchmark_environment_variable_selects_go_workloads_unless_the_rows_flag_is_given(self):
        for tool, names, counts in (
            ("b", "", (18, 0)),
            ("b", "STM,p1", (1, 1)),
            ("", "", (0, len(rows.ROWS))),
        ):
            options = command.parser().parse_args(["--rows", names])
            with mock.patch.dict(os.environ, BENCHMARK=tool):
                command.resolve_options(options)
            chosen = rows.select_among(WORKLOADS, options.rows), rows.select(options.rows)
            self.assertEqual(counts, tuple(map(len, chosen)))
        self.assertRaises(BenchError, find_benchmark, {})

    def test_reported_ratio_is_the_median_of_per_round_ratios(self):
        rates = {OURS: (10, 20, 90), "etcd": (5, 40, 30)}
        samples = {name: [Sample(rate, 1, 2, 3) for rate in each] for name, each in rates.items()}
        table = report.workload_table([WorkloadResult(WORKLOADS[0], samples)])
        self.assertRegex(table, r"Put, 1 client +\| 2.00 +\| 20 / 30")

    def test_etcd_with_tls_gets_a_separate_http_port_if_supported(self):
        flag, member_config = (
            "--listen-client-http-urls",
            programs.MemberConfig("a", Path(), 1, 2, "", Certificate("c", "k")),
        )
        for usage in (flag, "--name"):
            with mock.patch.object(programs, "_output", return_value=usage):
                self.assertEqual(
                    usage == flag, flag in " ".join(programs.etcd_program("etcd").argv(member_config))
                )

    def test_chart_draws_half_and_double_throughput_as_mirrored_bars(self):
        svg = ElementTree.fromstring(chart.chart({"a < b": {"etcd": 0.5}, "c": {"etcd": 2.0}}))
        bars = [
            (float(element.get("x")), float(element.get("width")))
            for element in svg
            if element.get("fill") == chart.COLORS[0]
        ]
        _, loss, gain = bars
        self.assertEqual((sum(loss), loss[1]), gain)


class InvalidRunTests(SynchronousTestCase):
    def test_benchmark_exits_with_status_1_if_a_watch_result_is_invalid(self):
        self.patch(sys, "stdout", io.StringIO())
        for name, value in (("find_h2load", ""), ("first_line", ""), ("find_etcds", []), ("host_info", {})):
            self.patch(command, name, mock.Mock(return_value=value))
        for problems in ([], ["ours: generator"]):
            result = WatchResult(rows.FANOUT, [1.0], [2.0], problems=problems)
            with mock.patch.object(command.Session, "watching", return_value=[result]):
                self.assertEqual(len(problems), command.main(["--rows=P10"]))

    def test_backend_comparison_reports_no_rate_for_an_invalid_run(self):
        server = mock.Mock()
        bench = Bench(None, "", Path(), server, server, 1, 1.0, 0.0, 10, print)
        self.patch(Bench, "run", lambda *_: Run(10, 1.0, 1.0, 0.1, 0.1, ("0 of 10 requests succeeded",)))
        self.assertRaises(BenchError, bench.rate, rows.ROWS[0], server)
