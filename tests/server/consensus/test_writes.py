"""The life of a write: every cell of the table in `writes`, and the rules behind the cells."""

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import TIMEOUT_SECONDS, Client, idle_requests
from tests.state_table import read_state_table
from twistedetcd.apply.request import LEASE_REVOKE, PUT, Request
from twistedetcd.errors import LeaderFailedError, NotPrimaryError, StoppedError, TimeoutError
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest, PutRequest
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.types import ConfChange, Entry, Role
from twistedetcd.server.consensus import writes as module
from twistedetcd.server.consensus.writes import (
    OLD_TERM_GRACE_SECONDS,
    TRANSFER_GRACE_SECONDS,
    Write,
    WriteState,
)
from twistedetcd.server.wait import cancellation_error

LEADER = 1
MOMENT_SECONDS = 0.01


class FakeRaft:
    """Records proposals, or drops them while ``drops`` is set."""

    read_index = None

    def __init__(self):
        self.role = Role.LEADER
        self.term = 3
        self.lead = LEADER
        self.drops = False
        self.proposed = []

    def propose(self, datas):
        if self.drops:
            raise ProposalDroppedError
        self.proposed.append(list(datas))

    def propose_single_member(self, datas):
        return False  # not a single-member cluster

    def propose_conf_change(self, change):
        if self.drops:
            raise ProposalDroppedError
        self.proposed.append(change)


class WritesCase(SynchronousTestCase):
    def setUp(self):
        self.raft, self.now = FakeRaft(), 0.0
        self.is_leader_lost = self.is_overloaded = False
        self.intake, self.writes, _, self.conf_changes = idle_requests(
            self.raft, lambda: self.now, lambda: self.is_leader_lost, lambda: self.is_overloaded
        )
        self.writes.on_term_applied(self.raft.term)

    def put(self, key=b"k"):
        client, request = Client(), PutRequest(key=key)
        self.intake.propose(PUT, request.SerializeToString(), request, client)
        return client

    def revoke(self):
        client, request = Client(), LeaseRevokeRequest(ID=1)
        self.intake.propose(LEASE_REVOKE, request.SerializeToString(), request, client)
        return client

    def flush(self):
        self.writes.flush(is_log_full=False)

    def advance(self, seconds=MOMENT_SECONDS):
        self.now += seconds
        self.writes.sweep(self.now, lambda deadline: TimeoutError())

    def times_proposed(self, text):
        return sum(text in data for batch in self.raft.proposed for data in batch)

    def assert_failed(self, error, client):
        self.assertEqual((error.code, error.message), client.outcome)


TABLE = read_state_table(module, WriteState)
BEFORE_RAFT = WriteState.WAITING, WriteState.QUEUED, WriteState.HELD
ERRORS = {"cancellation": cancellation_error(), "deadline": TimeoutError, "stop": StoppedError}


class TableTests(WritesCase):
    """Each cell brings a write into its state, causes its event, and compares the outcome with the table."""

    def enter(self, state):
        """Return a write in ``state``."""
        self.raft.role = Role.LEADER if state is WriteState.APPENDED else Role.FOLLOWER
        if state is WriteState.WAITING:
            # Writes that outlast every deadline keep the window full, as on a member that applies nothing.
            self.writes.window.small.count(self.writes.window.bytes_max)
        self.client = self.put(b"the write")
        write = self.writes.window.small.next_write() or self.writes.queued[0]
        self.is_overloaded = state is WriteState.HELD
        if state is not WriteState.QUEUED:
            self.flush()
        if state is WriteState.ORPHANED:
            self.new_term()
        self.assertIs(state, write.state)
        return write

    def cancellation(self):
        self.client.done = True
        self.advance()

    def deadline(self):
        self.advance(TIMEOUT_SECONDS - self.now - MOMENT_SECONDS)
        self.assertIsNone(self.client.outcome)
        self.advance(2 * MOMENT_SECONDS)

    def new_term(self):
        self.raft.term += 1
        self.advance()

    def closed_connection(self):
        self.is_leader_lost = True
        self.writes.on_connection_closed(LEADER)
        self.flush()

    def snapshot(self):
        self.writes.on_term_applied(self.raft.term)
        self.advance()

    def stop(self):
        self.writes.stop(StoppedError())

    def recover(self, state):
        """End every fault, and apply whatever raft gets."""
        self.is_leader_lost = self.is_overloaded = False
        if state is WriteState.WAITING:
            self.writes.window.small.release(self.writes.window.bytes_max)
        self.writes.refill_window()
        self.flush()
        applied = [self.writes.take(data) for batch in self.raft.proposed for data in batch]
        return [write for write in applied if write is not None]

    def check_cell(self, state, event, fate):
        write = self.enter(state)
        getattr(self, event.replace(" ", "_"))()
        if fate in ("dropped", "fails"):
            self.assert_failed(ERRORS[event], self.client)
            self.assertEqual([], self.recover(state))
            self.assertEqual(0 if state in BEFORE_RAFT else 1, self.times_proposed(b"the write"))
        else:
            self.assertIs(state if fate == "stays" else WriteState[fate], write.state)
            self.assertIsNone(self.client.outcome)
            self.assertEqual([write], self.recover(state))
            self.assertEqual(1, self.times_proposed(b"the write"))
        self.assertEqual(0, self.writes.pending_count)
        self.assertEqual(0, self.writes.window.proposed_bytes)

    def test_table_has_a_row_for_every_state(self):
        self.assertEqual(set(WriteState), {state for state, _ in TABLE})


def _add_cell_test(state, event, fate):
    name = f"test_{state.name}_write_at_{event}_{fate}".lower().replace(" ", "_")
    setattr(TableTests, name, lambda self: self.check_cell(state, event, fate))


for (_state, _event), _fate in TABLE.items():
    _add_cell_test(_state, _event, _fate)


class RuleTests(WritesCase):
    """The exceptions and timings that the numbered rules add to the table."""

    def test_queued_write_is_dropped_if_it_is_held_after_its_cancellation(self):
        client = self.put()
        client.done = self.is_overloaded = True
        self.flush()
        self.is_overloaded = False
        self.flush()
        self.assertEqual([], self.raft.proposed)

    def test_cancelled_revocation_goes_ahead_although_it_was_held(self):
        self.is_leader_lost = True
        self.revoke().done = True
        self.flush()
        self.advance()
        self.is_leader_lost = False
        self.flush()
        self.assertEqual(1, len(self.raft.proposed))

    def test_forwarded_write_fails_once_although_a_peer_has_returned_the_same_bytes_object(self):
        """A deposed leader passes writes on, and a transport within one process need not copy them."""
        self.raft.role = Role.FOLLOWER
        self.put()
        self.flush()
        [[data]] = self.raft.proposed
        self.advance(TIMEOUT_SECONDS / 2)
        self.is_overloaded = True
        self.intake.queue_forwarded_proposals([Entry(term=0, index=0, data=data)])
        self.advance(TIMEOUT_SECONDS / 2)
        self.advance()
        self.assertEqual(1, self.writes.failed_count)
        self.assertEqual([data], [write.data for write in self.writes.queued])

    def test_forwarded_write_fails_at_its_deadline_although_a_later_one_overtook_it(self):
        self.raft.role, self.is_overloaded = Role.FOLLOWER, True
        client = self.put()
        self.flush()
        self.advance(TIMEOUT_SECONDS - 1)
        self.revoke()
        self.flush()
        self.is_overloaded = False
        self.flush()
        self.assertEqual([1, 1], [len(batch) for batch in self.raft.proposed])
        self.advance(1)
        self.assert_failed(TimeoutError, client)

    def test_orphaned_write_fails_a_grace_period_after_the_new_leaders_first_entry(self):
        for is_transfer, grace_seconds in (False, OLD_TERM_GRACE_SECONDS), (True, TRANSFER_GRACE_SECONDS):
            client = self.put()
            self.flush()
            self.raft.term += 1
            if is_transfer:
                self.writes.on_transfer(self.raft.term)
            self.advance(1.0)
            self.writes.on_term_applied(self.raft.term)
            self.advance()
            self.advance(grace_seconds - MOMENT_SECONDS)
            self.assertIsNone(client.outcome)
            self.advance(2 * MOMENT_SECONDS)
            self.assert_failed(LeaderFailedError, client)

    def test_further_term_begins_the_wait_of_an_orphaned_write_again(self):
        client = self.put()
        self.flush()
        self.raft.term += 1
        self.writes.on_term_applied(self.raft.term)
        self.advance()
        self.raft.term += 1
        self.advance(2 * OLD_TERM_GRACE_SECONDS)
        self.assertIsNone(client.outcome)

    def test_closed_connection_frees_the_window_only_of_the_writes_that_it_carried(self):
        self.raft.role = Role.FOLLOWER
        self.put()
        self.flush()
        self.writes.on_connection_closed(LEADER + 1)
        self.assertNotEqual(0, self.writes.window.proposed_bytes)
        self.writes.on_connection_closed(LEADER)
        self.assertEqual(0, self.writes.window.proposed_bytes)


class QueueTests(WritesCase):
    """Writes are proposed in order of arrival, and at most once."""

    def add(self, *datas, as_leader=False, deadline=5.0):
        client = Client()
        for data in datas:
            self.writes.add_own(Write(data, Request(PUT, None), client, deadline), as_leader)
        return client

    def test_committed_entry_is_matched_to_its_waiter_exactly_once(self):
        """A leader matches it by identity, and a follower by its request id."""
        for role in (Role.LEADER, Role.FOLLOWER):
            self.raft.role = role
            client = self.put()
            self.flush()
            [data] = self.raft.proposed[-1]
            committed = data if role is Role.LEADER else bytes(bytearray(data))
            self.assertIs(client, self.writes.take(committed).waiter)
            self.assertIsNone(self.writes.take(committed))

    def test_leader_proposes_queued_writes_as_one_batch_apart_from_conf_changes(self):
        change = ConfChange(1)
        self.add(b"a", b"b")
        self.conf_changes.add(change)
        self.flush()
        self.flush()
        self.conf_changes.flush()
        self.assertEqual([[b"a", b"b"], change], self.raft.proposed)

    def test_follower_forwards_writes_in_size_limited_batches(self):
        self.patch(module, "FORWARDED_BATCH_BYTES_MAX", 4)
        self.raft.role = Role.FOLLOWER
        self.add(b"aa", b"bb", b"c", b"dddddd", b"e")
        self.flush()
        self.assertEqual([[b"aa", b"bb"], [b"c"], [b"dddddd"], [b"e"]], self.raft.proposed)

    def test_write_that_raft_drops_is_held_for_a_retry(self):
        self.raft.drops = True
        self.add(b"a")
        self.flush()
        self.assertEqual([WriteState.HELD], [write.state for write in self.writes.queued])
        self.raft.drops = False
        self.flush()
        self.assertEqual([[b"a"]], self.raft.proposed)

    def test_leader_only_write_fails_after_losing_leadership(self):
        for role, term in ((Role.FOLLOWER, 3), (Role.LEADER, 5)):
            self.raft.role, self.raft.term = Role.LEADER, 3
            client = self.add(b"revoke %d" % term, as_leader=True)
            self.add(b"put %d" % term)
            self.raft.role, self.raft.term = role, term
            self.flush()
            self.assertEqual([b"put %d" % term], self.raft.proposed[-1])
            self.assert_failed(NotPrimaryError, client)
        self.raft.role = Role.FOLLOWER
        self.assertRaises(NotPrimaryError, self.add, b"revoke", as_leader=True)
        self.assertEqual([], self.writes.queued)

    def test_dropped_leader_only_write_is_retried_in_the_same_term(self):
        client = self.add(b"revoke", as_leader=True)
        self.raft.drops = True
        self.flush()
        self.raft.drops = False
        self.flush()
        self.assertEqual([[b"revoke"]], self.raft.proposed)
        self.assertIsNone(client.outcome)

    def test_expired_write_is_removed_from_the_queue(self):
        wanted, expired = b"wanted", b"late"
        self.add(expired, as_leader=True, deadline=1.0)
        self.add(wanted)
        self.advance(2.0)
        self.assertEqual([wanted], [write.data for write in self.writes.queued])
        self.add(expired)  # stands for a new request at the same memory address
        self.raft.term = 4
        self.flush()
        self.assertEqual([[wanted, expired]], self.raft.proposed)
