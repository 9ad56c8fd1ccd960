"""``check`` and ``make-mirror``: what makes many changes."""

from __future__ import annotations

from unittest import mock

from tests.cli.ctl import RUNS_ON, CtlCase
from twistedetcd.cli.ctl import check, endpoints


class MirrorTests(CtlCase):
    """Keys go to another cluster; here, to other names in the same one."""

    def test_followed(self) -> None:
        """First all keys that are there, then each change, under the other prefix."""
        for number in range(5):
            self.done(f"put a/{number} {number}")
        self.done("put b 1")
        self.later(1.0, self.running.put, b"a/new")
        self.later(2.0, self.delete, b"a/1")
        self.inside.seconds_max = 31.0
        told = self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --max-txn-ops=2")
        self.assertEqual((RUNS_ON, "7\n", ""), told)
        self.assertEqual("0\n2\n3\n4\nv\n", self.done("get copy/ --prefix --print-value-only"))

    def test_no_operation_limit(self) -> None:
        """``--max-txn-ops=0`` means no limit, as in etcdctl."""
        self.done("put a/1 1")
        self.later(1.0, self.running.put, b"a/new")
        told = self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --max-txn-ops=0")
        self.assertEqual(RUNS_ON, told.status)
        self.assertEqual("1\nv\n", self.done("get copy/ --prefix --print-value-only"))

    def test_from_revision(self) -> None:
        """From a revision on only what changes is copied."""
        self.done("put a/1 1")
        self.done("put a/2 2")
        self.run_line("make-mirror there:1 --prefix=a/ --dest-prefix=copy/ --rev=3")
        self.assertEqual("copy/2\n2\n", self.done("get copy/ --prefix"))

    def test_refused(self) -> None:
        """There is one destination, and one prefix."""
        self.assertEqual("make-mirror takes one destination argument", self.refused("make-mirror", 128))
        reason = self.refused("make-mirror a --no-dest-prefix --dest-prefix=b", 128)
        self.assertIn("cannot be set at the same time", reason)


class CheckTests(CtlCase):
    """A small load, by the same rules."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(check, "PERF_SECONDS", 2)
        self.patch(check, "_PERF", {"s": check._Load(50, 5)})
        self.patch(check, "_SCALE", {"s": check._Load(30, 3)})

    def test_perf(self) -> None:
        """A member that keeps up passes, and no key is left."""
        told = self.run_line("check perf --auto-compact")
        self.assertEqual(0, told.status, told)
        self.assertEqual(
            ["PASS: Throughput is", "PASS"], [told.output.splitlines()[2][:19], told.output[-5:-1]]
        )
        self.assertEqual("", self.done("get '' --prefix --keys-only"))

    def test_interrupted(self) -> None:
        """A signal ends it early, and no key is left either."""
        self.later(1.0, self.inside.interrupt)
        self.assertEqual("interrupted; the test keys were deleted", self.refused("check perf", 1))
        self.assertEqual("", self.done("get '' --prefix --keys-only"))

    def test_datascale(self) -> None:
        """The difference of what the member's metrics say is told."""
        pages = [b"a 1\nprocess_resident_memory_bytes 1e+06\n", b"process_resident_memory_bytes 3097152\n"]
        opened = mock.mock_open()
        opened.return_value.read.side_effect = pages
        self.patch(endpoints, "urlopen", opened)
        self.assertIn("PASS: Approximate system memory used : 2.00 MB.\n", self.done("check datascale"))
        self.assertEqual("http://127.0.0.1:2379/metrics", opened.call_args[0][0])

    def test_refused(self) -> None:
        """Loads have names, and the keys must be free."""
        self.assertEqual("unknown load option huge", self.refused("check perf --load=huge", 4))
        self.done("put /etcdctl-check-perf/1 1")
        self.assertIn("has keys. Delete with 'etcdctl del", self.refused("check perf", 3))
