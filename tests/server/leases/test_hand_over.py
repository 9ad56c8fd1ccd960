"""The hand-over of lease deadlines between two lessors, whose RPCs the tests deliver."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BadAnswerError, NotPrimaryError, UnsupportedError
from twistedetcd.lease.lessor import Lessor
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.server.leases.hand_over import LEASES_PER_RPC, HandOver
from twistedetcd.server.messaging.peer_rpcs import LEASE_DEADLINES_RPC
from twistedetcd.testing.peertransport import _RPC_REQUEST_BYTES_MAX
from twistedetcd.util.work import run_to_completion

TERM, WAIT_SECONDS, EXTENSION_SECONDS, TTL = 7, 2.0, 1.0, 600


class Member:
    """A lessor and its `HandOver`.  ``requests`` has the body and the Deferred of each unanswered RPC."""

    def __init__(self, clock):
        self.clock = clock
        self.lessor = Lessor(WriteBuffer(MemoryBackend()), 2)
        self.requests = []
        self.connected = {1, 2}
        rpc = SimpleNamespace(handlers={}, call_leader=self.call_leader)
        peers = SimpleNamespace(rpc=rpc, member_id=1, connected=lambda: self.connected)
        self.hand_over = HandOver(clock, self.lessor, peers, WAIT_SECONDS)
        self.receive = rpc.handlers[LEASE_DEADLINES_RPC.name]

    def call_leader(self, kind, body):
        response = Deferred()
        self.requests.append((body, response))
        return response

    def lead(self, term):
        self.hand_over.start_as_leader(term)
        run_to_completion(self.lessor.promote(self.clock.seconds(), EXTENSION_SECONDS))


class HandOverCase(SynchronousTestCase):
    def setUp(self):
        self.logs = self.enterContext(captured_logs())
        self.clock = Clock()

    def step_down(self, ttl=TTL, used_seconds=100, count=1, requested_seconds_ago=0.0):
        """Let a leader grant leases, and step down later."""
        self.old, self.new = Member(self.clock), Member(self.clock)
        self.old.lead(TERM)
        for member in (self.old, self.new):
            for lease_id in range(1, count + 1):
                member.lessor.grant(lease_id, ttl)
        self.old.lessor.count_granted(self.clock.seconds())
        self.clock.advance(used_seconds)
        self.old.hand_over.step_down(self.clock.seconds() - requested_seconds_ago)
        self.old.lessor.demote()

    def succeed(self, term=TERM + 1):
        self.new.lead(term)
        self.old.hand_over.send_if_due(term)

    def deliver(self):
        """Deliver one request, and return its size."""
        body, response = self.old.requests.pop()
        maybeDeferred(self.new.receive, body).chainDeferred(response)
        return len(body)

    def seconds_left(self):
        return self.new.lessor.time_to_live(1, self.clock.seconds())[0]

    def stop(self):
        return Deferred.fromCoroutine(self.old.hand_over.finish())


class DeadlineTests(HandOverCase):
    def test_long_lease_keeps_its_time_but_gets_at_least_a_minute(self):
        for ttl, used_seconds, expected in (
            (600, 100, 500),
            (600, 539, 61),
            (600, 590, 60),
            (600, 700, 60),  # It expired while the leader drained.
            (61, 30, 60),
            (60, 30, 60 + EXTENSION_SECONDS),
            (10, 5, 10 + EXTENSION_SECONDS),
        ):
            self.step_down(ttl, used_seconds)
            self.succeed()
            while self.old.requests:
                self.deliver()
            self.assertEqual(expected, self.seconds_left(), (ttl, used_seconds))

    def test_seconds_count_from_their_arrival(self):
        self.step_down()
        self.succeed()
        self.clock.advance(30)
        self.deliver()
        self.assertEqual(500, self.seconds_left())

    def test_nothing_is_sent_before_an_entry_of_a_later_term_is_applied(self):
        self.step_down()
        self.old.hand_over.send_if_due(TERM)
        self.assertEqual([], self.old.requests)

    def test_nothing_is_sent_long_after_the_request_for_a_transfer(self):
        self.step_down(requested_seconds_ago=WAIT_SECONDS + 0.1)
        self.succeed()
        self.assertEqual([], self.old.requests)

    def test_member_that_leads_again_discards_its_old_deadlines(self):
        self.step_down()
        self.old.lead(TERM + 1)
        self.old.hand_over.send_if_due(TERM + 2)
        self.assertEqual([], self.old.requests)

    def test_leader_of_a_later_term_refuses_and_the_sender_logs_that_once(self):
        self.step_down(count=LEASES_PER_RPC + 1)
        self.succeed(TERM + 2)
        self.deliver()
        self.assertEqual(([], TTL + EXTENSION_SECONDS), (self.old.requests, self.seconds_left()))
        [event] = self.logs
        self.assertRegex(formatEvent(event), "full TTL: another leader")

    def test_member_that_does_not_lead_yet_asks_for_a_repetition(self):
        error = self.assertRaises(NotPrimaryError, Member(self.clock).receive, TERM.to_bytes(8))
        self.assertTrue(LEASE_DEADLINES_RPC.repeat.allows(error))

    def test_truncated_request_is_refused(self):
        self.step_down()
        self.succeed()
        [(body, _)] = self.old.requests
        for size in (0, 7, len(body) - 1):
            self.assertRaises(BadAnswerError, self.new.receive, body[:size])

    def test_largest_request_fits_what_the_conformance_suite_requires_of_a_transport(self):
        self.step_down(count=LEASES_PER_RPC + 1)
        self.succeed()
        self.assertLessEqual(self.deliver(), _RPC_REQUEST_BYTES_MAX)


class StopTests(HandOverCase):
    def test_stop_waits_until_the_successor_has_all_deadlines(self):
        self.step_down(count=LEASES_PER_RPC + 1)
        self.succeed()
        stopped = self.stop()
        for _ in range(2):
            self.clock.advance(0.1)
            self.assertNoResult(stopped)
            self.deliver()
        self.clock.advance(0.1)
        self.successResultOf(stopped)

    def test_stop_gives_up_on_a_silent_successor(self):
        self.step_down()
        stopped = self.stop()
        self.assertNoResult(stopped)
        self.clock.advance(WAIT_SECONDS)
        self.successResultOf(stopped)

    def test_stop_does_not_wait_for_a_successor_that_lacks_the_rpc(self):
        self.step_down()
        self.succeed()
        [(_, response)] = self.old.requests
        response.errback(UnsupportedError("unknown RPC"))
        self.successResultOf(self.stop())

    def test_stop_does_not_wait_without_a_peer(self):
        self.step_down()
        self.old.connected = {1}
        self.successResultOf(self.stop())

    def test_stop_does_not_wait_without_a_long_lease(self):
        self.step_down(ttl=60, used_seconds=1)
        self.successResultOf(self.stop())
