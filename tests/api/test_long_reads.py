"""The handlers pass each long read's connection and kind to the scheduler."""

from pathlib import Path
from typing import Any

from twisted.internet.address import UNIXAddress

from tests.api.calls import APICase, FakeCall, FakeConnection
from tests.tiers import extended
from twistedetcd.api.calls import NonGRPCClient
from twistedetcd.apply import ranges
from twistedetcd.mvcc import scan
from twistedetcd.pb.rpc_pb2 import RangeRequest, RangeResponse
from twistedetcd.server.scheduler import PAUSED_READS_MAX, RUNNING_READS_MAX
from twistedetcd.util import work

KEYS = 40


class LongReadTests(APICase):
    """A member whose reads take a turn per key."""

    def setUp(self) -> None:
        super().setUp()
        for number in range(KEYS):
            self.put(b"%02d" % number)
        for module in (work, scan, ranges):
            self.patch(module, "SLICE_KEYS", 1)

    def list_keys(self, count: int, connection: FakeConnection | NonGRPCClient) -> FakeCall:
        call: Any = FakeCall()
        call.connection = connection
        request = RangeRequest(key=b"00", range_end=b"%02d" % count, serializable=True)
        self.methods[b"/etcdserverpb.KV/Range"].unary(call, request.SerializeToString())
        return call

    @extended
    def test_large_range_read_does_not_wait_behind_another_connections_queued_reads(self) -> None:
        """The waiting lists hold few transactions, and are complete although they were restarted."""
        connection, order = FakeConnection(), []
        calls = [self.list_keys(KEYS, connection) for _ in range(40)] + [
            self.list_keys(KEYS, FakeConnection())
        ]
        for call in calls:
            call.reply = lambda message, call=call: order.append((call, RangeResponse.FromString(message)))
        self.assertLessEqual(self.member.store.reading, RUNNING_READS_MAX + PAUSED_READS_MAX)
        self.running.pump(0.1)
        self.assertEqual([KEYS] * len(calls), [len(response.kvs) for _, response in order])
        self.assertIs(calls[-1], order[0][0])

    def test_range_read_restarted_after_queueing_is_refused_if_auth_was_enabled_meanwhile(self) -> None:
        """A list that lost its transaction is refused if authentication was enabled while it waited."""
        calls = [
            self.list_keys(KEYS, FakeConnection()) for _ in range(2 * (RUNNING_READS_MAX + PAUSED_READS_MAX))
        ]
        self.patch(self.member.auth, "enabled", True)
        self.running.pump(0.1)
        self.assertIsNone(calls[-1].replied)
        self.assertIn("revision of auth store is old", calls[-1].status[1])

    def test_large_range_reads_finish_for_clients_on_abstract_or_deleted_unix_sockets(self) -> None:
        (path := Path(self.mktemp())).touch()
        calls = [
            self.list_keys(KEYS, NonGRPCClient(None, UNIXAddress(name))) for name in (bytes(path), b"\0name")
        ]
        path.unlink()
        self.running.pump(0.1)
        self.assertEqual([KEYS, KEYS], [len(RangeResponse.FromString(call.replied).kvs) for call in calls])
