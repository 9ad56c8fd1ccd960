"""Writes wait for their turn before raft, in the order of their connection."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Client, MemberHarness
from twistedetcd.api.channel import UNAVAILABLE_METHODS, InProcessChannel
from twistedetcd.apply import request as kinds
from twistedetcd.errors import (
    NoSpaceError,
    RequestTooLargeError,
    StoppedError,
    TimeoutError,
    TooManyRequestsError,
)
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.raft_internal_pb2 import InternalAuthenticateRequest
from twistedetcd.protocols.grpc import Method
from twistedetcd.server.consensus import window

PUT_PATH = "/etcdserverpb.KV/Put"
LARGE = bytes(20_000)
TIMED_OUT = TimeoutError.code, TimeoutError.message


class WindowCase(SynchronousTestCase):
    """The window holds two large writes, and the WAL completes a save only when the test says so."""

    def setUp(self):
        self.running = MemberHarness()
        self.running.start()
        self.running.pump(3)
        self.writes = self.running.member.writes
        self.window = self.writes.window
        self.window.bytes_max = 50_000
        self.running.wal.holding = True
        self.completed = []

    def call(self, connection):
        client = Client(self.completed)
        client.connection = connection
        return client

    def put(self, connection="bulk", value=LARGE, key=b"k"):
        return self.running.put(key, value, self.call(connection))

    def burst(self, count, connection="bulk", value=LARGE):
        return [self.put(connection, value) for _ in range(count)]

    def open_channel(self):
        put = Method(unary=lambda call, raw: self.running.put(b"k", LARGE, call))
        methods = {**UNAVAILABLE_METHODS, PUT_PATH.encode(): put}
        return InProcessChannel(methods, self.running.clock, member=self.running.member)

    def in_process_burst(self):
        """Return a channel whose third call waits. These calls do not take the fast path."""
        channel = self.open_channel()
        for _ in range(3):
            channel.call(PUT_PATH, pb.PutRequest())
        return channel

    def proposed(self):
        return [write.waiter for write in self.writes.past_window()]

    def finish(self):
        self.running.wal.holding = False
        self.running.wal.release_all()
        self.running.end_turn()

    def assert_succeeded(self, writes):
        self.assertEqual([bytes] * len(writes), [type(write.outcome) for write in writes])


class TurnTests(WindowCase):
    def test_writes_beyond_the_window_wait_and_follow_without_a_timer(self):
        writes = self.burst(9)
        self.assertEqual(writes[:2], self.proposed())
        self.assertEqual(9, self.writes.pending_count)
        self.finish()
        self.assertEqual(writes, self.completed)
        self.assert_succeeded(writes)
        self.assertEqual(0, self.window.proposed_bytes)

    def test_write_larger_than_the_window_goes_alone_and_is_not_starved(self):
        first, huge = self.put("a"), self.put("b", bytes(60_000))
        later = self.put("c")
        self.assertEqual([first], self.proposed())
        self.running.end_turn()
        self.running.wal.release()
        self.assertEqual([huge], self.proposed())
        self.finish()
        self.assertEqual([first, huge, later], self.completed)

    def test_small_write_overtakes_only_other_connections(self):
        writes = self.burst(4)
        own, other = self.put(value=b"v"), self.put("other", b"v")
        self.finish()
        self.assertEqual([*writes[:2], other, *writes[2:], own], self.completed)

    def test_small_writes_have_a_window_too_and_do_not_starve_large_ones(self):
        small = [self.put(connection, bytes(9000)) for connection in range(20)]
        large = self.put()
        self.assertEqual([*small[:5], large], self.proposed())
        self.finish()
        self.assert_succeeded(small)

    def test_connections_take_turns(self):
        writes, other = self.burst(8), self.put("other")
        self.finish()
        self.assertEqual([*writes[:3], other, *writes[3:]], self.completed)

    def test_exempt_kinds_overtake_their_own_connection_and_others_do_not(self):
        writes = self.burst(3)
        self.running.propose(kinds.LEASE_GRANT, pb.LeaseGrantRequest(ID=2, TTL=60), self.call("bulk"))
        self.running.propose(kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="r"), self.call("bulk"))
        revoke = self.running.propose(kinds.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1), self.call("bulk"))
        self.assertEqual([*writes[:2], revoke], self.proposed())

    def test_in_process_fast_path_keeps_its_place_among_other_calls(self):
        channel = self.in_process_burst()
        last = channel.put(b"k", b"last", 0)
        self.finish()
        self.assertEqual(self.running.store.revision, self.successResultOf(last))

    def test_small_write_overtakes_the_burst_of_another_in_process_client(self):
        self.in_process_burst()
        small = self.open_channel().put(b"k", b"small", 0)
        self.finish()
        self.assertLess(self.successResultOf(small), self.running.store.revision)

    def test_default_window_suits_both_a_distant_follower_and_slow_links(self):
        two_round_trips_seconds, request_timeout_seconds = 0.1, 7.0
        self.assertGreaterEqual(window.WINDOW_BYTES / two_round_trips_seconds, 125e6)
        self.assertLess(3 * window.WINDOW_BYTES_MIN / 1e6, request_timeout_seconds / 2)


class SizeTests(WindowCase):
    """The window holds between two and twenty large writes."""

    def setUp(self):
        self.patch(window, "WINDOW_BYTES_MIN", 50_000)
        super().setUp()
        self.window.bytes_max = 410_000

    def proposed_counts(self, rounds):
        counts = []
        for _ in range(rounds):
            self.running.end_turn()
            counts.append(len(self.proposed()))
            self.running.wal.release()
        return counts

    def test_window_doubles_with_each_round_trip_up_to_its_maximum(self):
        self.burst(90)
        self.assertEqual([2, 4, 8, 16, 20, 20], self.proposed_counts(6))

    def test_window_is_small_again_after_a_pause(self):
        self.burst(30)
        self.assertEqual([2, 4, 8, 16], self.proposed_counts(4))
        self.running.pump(3)
        self.burst(30)
        self.assertEqual([2], self.proposed_counts(1))


class FailureTests(WindowCase):
    def test_burst_may_take_longer_than_the_request_timeout(self):
        writes = self.burst(12)
        while len(self.completed) < len(writes):
            self.running.pump(3)
            self.running.wal.release()
        self.assert_succeeded(writes)

    def test_without_progress_writes_fail_after_their_timeout_and_no_waiting_one_is_applied(self):
        revision, writes = self.running.store.revision, self.burst(4)
        self.running.pump(6.8)
        self.assertEqual([], self.completed)
        self.running.pump(0.4)
        self.assertEqual([TIMED_OUT] * 4, [write.outcome for write in writes])
        self.assertEqual(0, self.window.proposed_bytes)
        self.finish()
        self.assertEqual(revision + 2, self.running.store.revision)

    def test_expired_proposal_does_not_fail_writes_that_arrived_later(self):
        old = self.burst(2)
        self.running.pump(6)
        recent = self.burst(4)
        self.running.pump(2)
        self.assertEqual(old, self.completed)
        self.finish()
        self.running.pump(1)  # until the member notices that its WAL has recovered
        self.assert_succeeded(recent)

    def test_without_progress_no_write_takes_more_than_two_timeouts(self):
        self.burst(2)
        self.running.pump(0.5)
        writes = self.burst(20)
        self.running.pump(14)
        self.assertEqual({TIMED_OUT}, {write.outcome for write in writes})

    def test_cancelled_write_is_dropped_only_while_it_waits(self):
        proposed, _, waiting, last = [self.put(key=key) for key in (b"a", b"b", b"c", b"d")]
        proposed.done = waiting.done = True
        self.finish()
        self.assertEqual([1, 0], [self.running.store.count(key, None) for key in (b"a", b"c")])
        self.assert_succeeded([last])

    def test_cancelled_in_process_put_is_forgotten_before_its_turn(self):
        channel = self.open_channel()
        self.burst(3)
        put = channel.put(b"k", LARGE, 0)
        put.cancel()
        self.failureResultOf(put, CancelledError)
        self.running.pump(0.2)
        self.assertEqual(1, self.window.waiting_count)
        self.assertEqual({}, channel.calls_in_flight)

    def test_quota_is_checked_when_the_turn_comes(self):
        writes, quota = self.burst(3), self.running.member.quota
        quota.exempt(lambda: -quota.bytes_max)
        quota.refresh_free_bytes()
        self.finish()
        self.assertEqual((NoSpaceError.code, NoSpaceError.message), writes[2].outcome)

    def test_oversized_write_is_refused_without_waiting(self):
        self.burst(3)
        self.assertRaises(RequestTooLargeError, self.put, value=bytes(2_000_000))

    def test_waiting_writes_fail_when_the_member_stops(self):
        writes = self.burst(4)
        self.running.member.stop()
        self.assertEqual([(StoppedError.code, StoppedError.message)] * 4, [write.outcome for write in writes])

    def test_limit_applies_from_the_next_turn_and_only_to_writes_that_would_wait(self):
        self.patch(window, "WAITING_BYTES_MAX", 50_000)
        writes = self.burst(10)
        self.running.end_turn()
        self.assertRaises(TooManyRequestsError, self.put)
        writes.append(self.put("other", b"v"))
        self.finish()
        writes += self.burst(3)
        self.running.end_turn()
        self.assert_succeeded(writes)

    def test_workers_that_began_above_the_limit_may_each_send_their_next_write(self):
        self.patch(window, "WAITING_BYTES_MAX", 50_000)
        channel, sizes, revisions = self.open_channel(), iter([20_000, 17_000, 24_000] * 20), []

        async def work():
            for size in sizes:
                revisions.append(await channel.put(b"k", bytes(size), 0))

        workers = [Deferred.fromCoroutine(work()) for _ in range(20)]
        self.running.end_turn()
        self.finish()
        self.assertEqual([None] * 20, [self.successResultOf(worker) for worker in workers])
        self.assertEqual(60, len(revisions))

    def test_sender_that_outpaces_a_moving_window_is_refused(self):
        self.patch(window, "WAITING_BYTES_MAX", 50_000)
        with self.assertRaises(TooManyRequestsError):
            for _ in range(10):
                self.burst(4)
                self.running.end_turn()
                self.running.wal.release()

    def test_tiny_writes_count_toward_the_limit_with_their_overhead(self):
        self.patch(window, "WAITING_BYTES_MAX", 100_000)
        self.burst(3)
        self.burst(20, value=b"")
        self.running.end_turn()
        self.assertRaises(TooManyRequestsError, self.put, value=b"")


class SpaceTests(WindowCase):
    """The store has space for small writes only, and lets the others wait."""

    def setUp(self):
        super().setUp()
        self.finish()
        self.quota = quota = self.running.member.quota
        quota.exempt(lambda: 10_000 + quota._get_store_bytes() - quota.bytes_max)
        quota.set_waiting(True, False)
        quota.refresh_free_bytes()
        self.blocked = self.put()

    def test_other_writes_of_keys_wait_too_but_a_change_of_roles_does_not(self):
        small = self.put("other", b"v")
        role = self.running.propose(kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="r"))
        self.running.pump(1)
        self.assertEqual([], self.completed)
        self.assert_succeeded([role])
        self.quota.exempt(lambda: 0)
        self.quota.refresh_free_bytes()
        self.running.pump(0.2)
        self.assertEqual([self.blocked, small], self.completed)

    def log_in(self, connection, name_bytes=1):
        request = InternalAuthenticateRequest(name="n" * name_bytes)
        return self.running.propose(kinds.AUTHENTICATE, request, self.call(connection))

    def test_login_overtakes_only_other_connections(self):
        self.log_in("bulk")
        other = self.log_in("other")
        self.assertEqual([other], self.proposed())

    def test_logins_overtake_only_as_far_as_the_window_allows(self):
        logins = [self.log_in(connection, name_bytes=15_000) for connection in range(5)]
        self.assertEqual(logins[:3], self.proposed())

    def test_exempt_requests_do_not_prolong_the_wait(self):
        for _ in range(8):
            self.running.propose(kinds.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1))
            self.running.pump(1)
        self.assertEqual(TIMED_OUT, self.blocked.outcome)
