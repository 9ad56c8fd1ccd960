"""The driver of etcd's benchmark program, and the chart of its results."""

from pathlib import Path
from subprocess import CompletedProcess
from unittest import mock
from xml.etree import ElementTree

from twisted.trial.unittest import SynchronousTestCase

from benchmarks import chart
from benchmarks.harness import programs
from benchmarks.harness.certificate import Certificate
from benchmarks.harness.processes import BenchError
from benchmarks.workloads import go_client
from benchmarks.workloads.go_client import WORKLOADS, parse_summary, validate
from tests.tiers import if_long

ERRORS = "\nError distribution:\n  [7]\tetcdserver: request timed out\n"
SUMMARY = (
    "  Requests/sec:\t1.5e+03\n  0.0001 [1]\t|\n  0.004 [199]\t|∎∎\n"
    "  50% in 5e-04 secs.\n  99% in 0.002 secs.\n  99.9% in 0.004 secs.\n"
)


@if_long
class GoClientTests(SynchronousTestCase):
    def test_go_benchmark_output_parser_skips_failures_and_sums_reads_and_writes(self):
        self.assertEqual((200, 1500, 0.5, 2), parse_summary(SUMMARY + ERRORS))
        self.assertEqual((400, 3000, 0.5, 3), parse_summary(SUMMARY + SUMMARY.replace("0.002", "0.003")))
        self.assertIn("timed out", str(self.assertRaises(BenchError, parse_summary, ERRORS)))

    def test_percentile_that_only_reads_or_only_writes_report_is_an_error(self):
        error = self.assertRaises(BenchError, parse_summary, SUMMARY + SUMMARY.partition("  99%")[0])
        self.assertIn("--requests", str(error))
        self.assertNotIn("\n", str(error))

    def test_every_put_must_succeed_and_add_one_revision(self):
        found = [len(validate(WORKLOADS[0], 5, *counts)) for counts in ((5, 5), (4, 5), (5, 4))]
        self.assertEqual([0, 1, 1], found)

    def run_on_cluster(self, name, terms):
        """Run a workload, starting from a follower, and return the command. The leader reports ``terms``."""
        follower, leader = (mock.Mock(**{"url.return_value": url}) for url in ("follower", "leader"))
        follower.configure_mock(peers=[leader], **{"leader_term.return_value": None})
        leader.configure_mock(peers=[follower], **{"cpu_seconds.return_value": 0, "settle.return_value": 1})
        leader.config.certificate, leader.leader_term.side_effect = None, terms
        leader.revision.side_effect = [1, 201]
        [workload] = (workload for workload in WORKLOADS if workload.name == name)
        with mock.patch("subprocess.run", return_value=CompletedProcess([], 0, SUMMARY)) as run:
            go_client._measure("benchmark", workload, 200, follower)
        return run.call_args.args[0]

    def test_only_the_single_client_cluster_workload_is_restricted_to_the_leader(self):
        command = self.run_on_cluster("cluster-put-1", [2, 2, 2])
        self.assertIn("--endpoints=leader", command)
        self.assertNotIn("--target-leader", command)
        self.assertIn("--endpoints=leader,follower", self.run_on_cluster("cluster-put-1000", [2, 2, 2]))

    def test_election_during_a_run_invalidates_it(self):
        for after in (None, 4):
            error = self.assertRaises(BenchError, self.run_on_cluster, "cluster-put-1", [2, 2, after])
            self.assertIn("leader changed", str(error))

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
