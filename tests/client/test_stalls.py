"""What a stall costs a client, and the order of its writes."""

from collections import Counter

from twisted.internet.defer import CancelledError

from tests.client.channelcase import AUTHENTICATE, ChannelCase, never_respond
from tests.client.servers import CLIENT
from tests.tiers import extended
from twistedetcd.client.balancer import LEASE_KEEPALIVE_PATH, WATCH_PATH
from twistedetcd.client.lease import LEASE_REVOKE_RPC_PATH, Lease
from twistedetcd.client.pool import UNUSED_CHECK_INTERVAL_SECONDS
from twistedetcd.errors import ClientClosedError, UnansweredError, UnsentTimeoutError
from twistedetcd.pb.rpc_pb2 import (
    AuthenticateResponse,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    PutRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.http2.keepalive import KeepalivePolicy
from twistedetcd.testing.channel import PUT_PATH

RANGE_PATH = "/etcdserverpb.KV/Range"
LOCK_PATH = "/v3lockpb.Lock/Lock"
TTL_SECONDS = 20
STREAM_RESPONSES = {
    WATCH_PATH: WatchResponse(created=True),
    LEASE_KEEPALIVE_PATH: LeaseKeepAliveResponse(ID=1, TTL=TTL_SECONDS),
}

LOSSES_MAX = (
    # The fault, the number of endpoints, the load, and the fewer of the losses of 0.13.0 and 0.14.0.
    ("dead", 1, "idle", Counter(watches=1)),
    ("dead", 1, "impatient", Counter(reads=8, writes=1, watches=1)),
    ("dead", 1, "writes", Counter(writes=11, watches=1)),
    ("dead", 3, "idle", Counter(watches=3)),
    ("dead", 3, "impatient", Counter(reads=8, writes=1, watches=3)),
    ("dead", 3, "writes", Counter(writes=11, watches=3)),
    ("one_dead", 3, "idle", Counter(watches=1)),
    ("one_dead", 3, "impatient", Counter(reads=1, watches=1)),
    ("one_dead", 3, "writes", Counter(writes=4, watches=1)),
    ("stall", 1, "idle", Counter()),
    ("stall", 1, "impatient", Counter(reads=8)),
    ("stall", 1, "writes", Counter(writes=4)),
    ("stall", 3, "idle", Counter()),
    ("stall", 3, "impatient", Counter(reads=8)),
    ("stall", 3, "writes", Counter(writes=4)),
    ("pause", 1, "idle", Counter()),
    ("pause", 1, "impatient", Counter(reads=12)),
    ("pause", 1, "writes", Counter(writes=4)),
    ("pause", 3, "idle", Counter()),
    ("pause", 3, "impatient", Counter(reads=12)),
    ("pause", 3, "writes", Counter(writes=4)),
    ("no_new_connections", 1, "idle", Counter()),
    ("no_new_connections", 1, "impatient", Counter(reads=12)),
    ("no_new_connections", 1, "writes", Counter(writes=4)),
    ("no_new_connections", 3, "idle", Counter()),
    ("no_new_connections", 3, "impatient", Counter(reads=12)),
    ("no_new_connections", 3, "writes", Counter(writes=4)),
)


class _Responder:
    def __init__(self, call, response):
        self._call = call
        self._response = response

    def message_received(self, message):
        self._call.send(self._response.SerializeToString())

    def cancelled(self):
        """Do nothing."""


class StallCase(ChannelCase):
    def setUp(self):
        super().setUp()
        self.network = self.servers.network
        for port in self.servers.ports.values():
            port.keepalive = KeepalivePolicy(ping_min_seconds=5)
        self.applied = []
        self.handlers[PUT_PATH] = self.apply_put

    def method(self, member, path):
        if path in STREAM_RESPONSES:
            return Method(stream=lambda call: _Responder(call, STREAM_RESPONSES[path]))
        return super().method(member, path)

    def apply_put(self, call, request):
        self.applied.append(int(request.value))
        call.reply(b"")

    def put(self, number, seconds=None):
        return self.channel.call(PUT_PATH, PutRequest(key=b"a", value=b"%d" % number), seconds)

    def stall_open_connections(self, seconds):
        for end in self.network.ends:
            end.pauseProducing()
            if seconds is not None:
                self.clock.callLater(seconds, end.resumeProducing)

    def connection_count(self):
        return sum(end.member == CLIENT for end in self.network.ends)


class WriteOrderTests(StallCase):
    def stall(self, seconds, members=(1,), **options):
        """Stall the open connections, so that the first is suspended 6 s after this returns."""
        self.channel = self.open(*members, **options)
        self.response_of(self.call(RANGE_PATH))
        self.stall_open_connections(seconds)
        reads = [self.call(RANGE_PATH) for _ in members]
        self.clock.advance(1)
        for read in reads:
            read.cancel()
            self.failureResultOf(read, CancelledError)

    def test_write_waits_for_a_stalled_write_while_a_read_takes_the_spare(self):
        self.stall(9)
        first = self.put(1)
        self.clock.advance(6.5)
        second = self.put(2)
        self.response_of(self.call(RANGE_PATH), 0.5)
        self.assertEqual(2, self.connection_count())
        self.response_of(first, 2)
        self.response_of(second)
        self.assertEqual([1, 2], self.applied)

    def test_write_follows_a_write_on_the_spare_after_the_stall(self):
        self.stall(8)
        self.clock.advance(6.5)
        self.stall_open_connections(2)
        first = self.put(1)
        self.clock.advance(1)
        self.response_of(self.put(2), 2)
        self.response_of(first)
        self.assertEqual([1, 2], self.applied)

    def test_writes_that_share_a_login_keep_their_order(self):
        token = AuthenticateResponse(token="token").SerializeToString()
        self.handlers[AUTHENTICATE] = lambda call, _: call.reply(token)
        self.stall(9, user="user", password="password")
        old_ends = list(self.network.ends)
        self.channel.authenticator.discard_token("token")
        first = self.put(1)
        self.clock.advance(6.5)
        second = self.put(2)
        for end in self.network.ends:
            if end not in old_ends:
                end.pauseProducing()  # The second put would not arrive if it kept the spare.
        self.response_of(first, 2)
        self.successResultOf(second)
        self.assertEqual([1, 2], self.applied)

    def test_write_does_not_wait_for_a_read_or_a_lock(self):
        self.handlers[LOCK_PATH] = never_respond
        self.stall(None)
        for stalled in (self.call(RANGE_PATH), self.channel.call(LOCK_PATH, LockRequest())):
            stalled.addErrback(lambda failure: failure.trap(ClientClosedError))
        self.clock.advance(6.5)
        self.response_of(self.put(1), 0.1)

    def test_write_waits_only_until_a_dead_connection_is_closed(self):
        self.stall(None)
        first = self.put(1, seconds=60)
        self.clock.advance(6.5)
        self.response_of(self.put(2), 9.9)
        self.failureResultOf(first, UnansweredError)

    def test_write_that_times_out_while_it_waits_is_unsent_and_names_the_cause(self):
        self.stall(9)
        first = self.put(1)
        self.clock.advance(6.5)
        error = self.error_of(self.put(2, seconds=1), UnsentTimeoutError)
        self.assertIn("an earlier write is unanswered", str(error))
        self.response_of(first)
        self.assertEqual([1], self.applied)

    def cancel_put(self, number):
        put = self.put(number)
        put.cancel()
        self.failureResultOf(put, CancelledError)

    def test_cancelled_write_on_an_idle_connection_neither_delays_nor_undoes_a_later_write(self):
        for members in ((1,), (1, 2, 3)):
            self.applied.clear()
            self.stall(9, members)
            self.cancel_put(1)
            self.clock.advance(6.5)
            self.response_of(self.put(2), 0.1)
            self.clock.advance(2)
            self.assertEqual([2], self.applied, members)

    def test_cancelled_write_does_not_undo_a_write_that_succeeded_before_the_suspension(self):
        self.channel = self.open(1, 2)
        for _ in range(2):
            self.response_of(self.call(RANGE_PATH))
        self.network.stall(1)
        self.clock.callLater(9, self.network.unstall, 1)
        stalled = self.put(1)
        self.clock.advance(1)
        stalled.cancel()
        self.failureResultOf(stalled, CancelledError)
        self.response_of(self.put(2), 0.1)
        self.clock.advance(10)
        self.assertEqual([2], self.applied)

    def test_overtaken_write_is_discarded_with_the_last_call_of_its_suspended_connection(self):
        for names in (("read", "write"), ("write", "read")):
            self.applied.clear()
            self.stall(9, members=(1, 2))
            reads = [self.call(RANGE_PATH) for _ in range(2)]
            writes = [self.put(1) for _ in range(2)]
            self.clock.advance(6.5)
            self.response_of(self.put(2), 0.1)
            calls_by_name = {"read": reads, "write": writes}
            for name in names:
                for call in calls_by_name[name]:
                    call.cancel()
                    self.failureResultOf(call, CancelledError)
            self.clock.advance(3)
            self.assertEqual([2], self.applied, names)

    def test_suspended_connection_stays_open_if_no_write_has_overtaken_it(self):
        """The member may accept no other connection."""
        self.stall(9)
        self.network.stop_listening(1)
        self.cancel_put(1)
        self.clock.advance(6.5)
        self.response_of(self.put(2), 2)
        self.assertEqual([1, 2], self.applied)
        self.network.listen(1, self.servers.ports[1])

    def test_cancelled_revocation_on_an_idle_connection_does_not_follow_a_later_write(self):
        """That write could grant the lease again."""
        self.handlers[LEASE_REVOKE_RPC_PATH] = lambda call, _: self.applied.append("revocation")
        self.stall(9)
        revocation = self.channel.call(LEASE_REVOKE_RPC_PATH, LeaseRevokeRequest(ID=1))
        revocation.cancel()
        self.failureResultOf(revocation, CancelledError)
        self.clock.advance(6.5)
        self.response_of(self.put(1), 0.1)
        self.clock.advance(3)
        self.assertEqual([1], self.applied)

    def test_cancelled_write_on_an_idle_connection_does_not_follow_a_revocation(self):
        """That write could be the lease's grant."""
        self.handlers[LEASE_REVOKE_RPC_PATH] = lambda call, _: call.reply(b"")
        self.stall(9)
        self.cancel_put(1)
        self.clock.advance(6.5)
        self.response_of(self.channel.call(LEASE_REVOKE_RPC_PATH, LeaseRevokeRequest(ID=1)), 0.1)
        self.clock.advance(3)
        self.assertEqual([], self.applied)

    def test_write_before_the_last_input_does_not_close_a_suspended_connection(self):
        self.channel = self.open(1, 2)
        for number in range(2):
            self.response_of(self.put(number))
        reads = [self.call(RANGE_PATH) for _ in range(2)]
        for read in reads:
            self.response_of(read)
        old_ends = list(self.network.ends)
        self.stall_open_connections(9)
        reads = [self.call(RANGE_PATH).addTimeout(1, self.clock) for _ in range(2)]
        self.clock.advance(10)
        for read in reads:
            self.failureResultOf(read)
        self.assertEqual([], [end for end in old_ends if end.is_closed])

    def test_revocation_does_not_wait_for_a_stalled_write(self):
        """A client that closes has only a second to release its locks."""
        self.handlers[LEASE_REVOKE_RPC_PATH] = lambda call, _: call.reply(b"")
        self.stall(None)
        self.put(1).addErrback(lambda failure: failure.trap(ClientClosedError))
        self.clock.advance(6.5)
        self.response_of(self.channel.call(LEASE_REVOKE_RPC_PATH, LeaseRevokeRequest(ID=1)), 0.1)

    def test_write_waits_for_a_cancelled_write_on_a_connection_with_other_calls(self):
        self.stall(9)
        self.call(RANGE_PATH)
        self.cancel_put(1)
        self.clock.advance(6.5)
        self.response_of(self.put(2), 2)
        self.assertEqual([1, 2], self.applied)

    def test_cancelled_write_is_forgotten_once_the_server_has_sent_something(self):
        self.channel = self.open(1)
        self.response_of(self.call(RANGE_PATH))
        _, connection = self.channel.balancer.pick_connection(())
        self.cancel_put(1)
        self.response_of(self.call(RANGE_PATH))
        self.assertFalse(connection.has_abandoned_write)

    def test_spare_that_is_lost_during_the_suspension_is_replaced(self):
        self.stall(None)
        self.clock.advance(6.5)
        _, spare = self.channel.balancer.pick_connection(())
        spare.close()
        self.clock.advance(2)
        self.assertEqual(2, self.connection_count())

    def test_write_to_several_endpoints_does_not_wait(self):
        self.stall(9, members=(1, 2))
        first = self.put(1)
        self.clock.advance(6.5)
        self.response_of(self.put(2), 0.1)
        self.response_of(first, 2)


class SweepTests(StallCase):
    def watch(self):
        def on_failure(failure):
            if not failure.check(ClientClosedError):
                self.losses["watches"] += 1
                self.clock.callLater(0.5, self.watch)

        call = self.channel.open(WATCH_PATH, lambda _: None)
        call.send(WatchRequest(), lasts=True)
        call.ended.addErrback(on_failure)

    def start_fault(self, fault, members):
        seconds = 13
        if fault == "one_dead":
            self.network.stall(1)
        elif fault == "pause":
            for member in members:
                self.network.stall(member)
                self.clock.callLater(seconds, self.network.unstall, member)
        else:
            self.stall_open_connections(None if fault == "dead" else seconds)
        if fault == "no_new_connections":
            for member in members:
                self.network.stop_listening(member)

    def run_case(self, fault, members, load):
        """Count the losses, and return the successful puts in the order in which they were applied."""
        self.losses = Counter()
        self.channel = self.open(*members)
        self.response_of(self.call(RANGE_PATH), 0.1)
        for _ in members:
            self.watch()
        lease = Lease(self.channel, self.clock, 1, TTL_SECONDS)
        self.clock.advance(0.9 * TTL_SECONDS / 3)
        for _ in members:
            self.call(RANGE_PATH)
        self.clock.advance(0.07)
        self.start_fault(fault, members)
        succeeded = set()
        for number in range(24):
            if load == "impatient":
                read = self.call(RANGE_PATH).addTimeout(1.5, self.clock)
                read.addErrback(lambda _: self.losses.update(["reads"]))
            if load == "writes" or (load == "impatient" and number % 5 == 4):
                put = self.put(number).addCallback(lambda _, number=number: succeeded.add(number))
                put.addErrback(lambda _: self.losses.update(["writes"]))
            self.clock.advance(0.97)
        self.clock.advance(35)
        self.losses["leases"] = int(lease.is_over)
        lease.stop()  # Its stream may have moved to the spare connection.
        self.clock.advance(UNUSED_CHECK_INTERVAL_SECONDS + 1)
        return [number for number in self.applied if number in succeeded]

    @extended
    def test_stall_loses_no_more_than_in_earlier_releases_and_leaves_order_and_connections_intact(self):
        for fault, endpoint_count, load, losses_max in LOSSES_MAX:
            case = (fault, endpoint_count, load)
            self.setUp()
            order = self.run_case(fault, range(1, endpoint_count + 1), load)
            self.assertLessEqual(self.losses, losses_max, case)
            self.assertLessEqual(self.connection_count(), endpoint_count, case)
            if endpoint_count == 1:
                self.assertEqual(sorted(order), order, case)
        self.setUp()
