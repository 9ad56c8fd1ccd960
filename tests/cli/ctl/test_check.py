"""The ``check perf`` and ``check datascale`` commands."""

from unittest import mock

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl import check, endpoints


class CheckTests(CtlCase):
    """``check perf`` and ``check datascale`` with a reduced load."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(check, "PERF_DURATION_SECONDS", 2)
        self.patch(check, "_PERF_WORKLOADS", {"s": check._Workload(50, 5)})
        self.patch(check, "_DATASCALE_WORKLOADS", {"s": check._Workload(30, 3)})

    def test_check_perf_passes_and_deletes_its_keys(self) -> None:
        result = self.run_line("check perf --auto-compact")
        self.assertEqual(0, result.status, result)
        self.assertEqual(
            ["PASS: Throughput is", "PASS"], [result.output.splitlines()[2][:19], result.output[-5:-1]]
        )
        self.assertEqual("", self.run_ok("get '' --prefix --keys-only"))

    def test_interrupted_check_perf_deletes_its_keys(self) -> None:
        self.call_later(1.0, self.process.interrupt)
        self.assertEqual("interrupted; the test keys were deleted", self.run_failing("check perf", 1))
        self.assertEqual("", self.run_ok("get '' --prefix --keys-only"))

    def test_check_datascale_reports_growth_of_resident_memory(self) -> None:
        pages = [b"a 1\nprocess_resident_memory_bytes 1e+06\n", b"process_resident_memory_bytes 3097152\n"]
        opened = mock.mock_open()
        opened.return_value.read.side_effect = pages
        self.patch(endpoints, "build_opener", lambda: mock.Mock(open=opened))
        self.assertIn("PASS: Approximate system memory used : 2.00 MB.\n", self.run_ok("check datascale"))
        self.assertEqual("http://127.0.0.1:2379/metrics", opened.call_args[0][0])

    def test_check_perf_rejects_unknown_load_and_nonempty_prefix(self) -> None:
        self.assertEqual("unknown load option huge", self.run_failing("check perf --load=huge", 4))
        self.run_ok("put /etcdctl-check-perf/1 1")
        self.assertIn("has keys. Delete with 'etcdctl del", self.run_failing("check perf", 3))
