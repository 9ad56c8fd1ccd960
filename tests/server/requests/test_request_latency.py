"""Logging of slow requests."""

from typing import Any

from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.server.harness import Client, HeldWAL, MemberHarness
from tests.tiers import extended
from twistedetcd.apply.request import TXN
from twistedetcd.apply.txn import unpack_txn
from twistedetcd.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from twistedetcd.server.consensus.readindex import ReadKind
from twistedetcd.server.requests.request_latency import TIMEOUT_LOG_INTERVAL_SECONDS


class SlowRequestLogTests(SynchronousTestCase):
    """A member whose disk is slow."""

    def setUp(self) -> None:
        self.wal = HeldWAL()
        self.running = MemberHarness(self.wal).start()

    def logged_lines(self, seconds: float, *read: Any) -> list[str]:
        """Return the slow request lines that are logged when two puts take ``seconds``."""
        with captured_logs() as events:
            self.wal.holding = True
            for key in (b"a", b"b\n"):
                self.running.put(key)
            self.running.end_turn()
            self.running.pump(seconds)
            self.wal.holding = False
            self.wal.release_all()
            self.running.end_turn()
        return [text for text in map(formatEvent, events) if text.startswith("request stats")]

    def test_slow_batch_is_logged_in_one_line_with_keys_but_no_values(self) -> None:
        [line] = self.logged_lines(0.5)
        self.assertIn("request_count=2", line)
        self.assertIn(r'request_content=[{"key": "a"}, {"key": "b\n"}]', line)
        self.assertNotIn("value", line)

    def test_slow_transaction_is_logged_as_one_request_with_its_keys(self) -> None:
        compare = Compare(key=b"c", target="MOD", mod_revision=1)
        put = RequestOp(request_put=PutRequest(key=b"t", value=b"value"))
        transaction = unpack_txn(TxnRequest(compare=[compare], success=[put]))
        self.wal.holding = True
        self.running.member.intake.propose(TXN, TxnRequest().SerializeToString(), transaction, Client())
        [line] = self.logged_lines(0.5)
        self.assertIn("request_count=3", line)
        self.assertIn('{"key": "c"}, {"key": "t"}', line)

    def test_requests_within_the_warning_duration_are_not_logged(self) -> None:
        """See ``--warning-unary-request-duration``."""
        self.assertEqual([], self.logged_lines(0.15))
        self.running.member.slow_request_log.threshold_seconds = 1.0
        self.assertEqual([], self.logged_lines(0.6))
        self.assertEqual(1, len(self.logged_lines(1.2)))

    def test_timed_out_writes_and_reads_are_logged_as_slow(self) -> None:
        reads = self.running.node.reads
        self.patch(self.running.node.raft, "immediate_read_index", lambda: None)
        self.patch(reads, "_request_read_index", lambda context: None)
        self.running.member.reads.add(
            ReadKind.RANGE, lambda call, request: None, Client(), RangeRequest(key=b"r")
        )
        self.wal.holding = True
        with captured_logs() as events:
            self.running.put(b"p")
            self.running.end_turn()
            self.running.pump(8.0)
        lines = [text for text in map(formatEvent, events) if text.startswith("request stats")]
        self.assertEqual(2, len(lines), lines)
        self.assertIn('{"key": "p"}', lines[0])
        self.assertIn('{"key": "r"}', lines[1])

    @extended
    def test_timeouts_during_an_outage_are_logged_at_first_and_then_rarely(self) -> None:
        self.patch(self.running.node.raft, "immediate_read_index", lambda: None)
        self.patch(self.running.node.reads, "_request_read_index", lambda context: None)
        self.wal.holding = True
        intervals = 2
        with captured_logs() as events:
            for _ in range(intervals * int(TIMEOUT_LOG_INTERVAL_SECONDS)):
                self.running.member.reads.add(
                    ReadKind.RANGE, lambda call, request: None, Client(), RangeRequest(key=b"r")
                )
                self.running.put(b"p")
                self.running.clock.pump([0.1] * 10)
        lines = [text for text in map(formatEvent, events) if text.startswith("request stats")]
        for key in ("p", "r"):
            self.assertEqual(intervals, sum(f'{{"key": "{key}"}}' in line for line in lines), lines)

    def test_timeout_of_an_internal_request_does_not_hide_that_of_a_client(self) -> None:
        log, now = self.running.member.slow_request_log, 100.0
        with captured_logs() as events:
            for request in (None, RangeRequest(key=b"r")):
                log.report_timeouts(now, "reads", [(now, request, None)])
        self.assertEqual(1, len(events))
