"""The lessor, with time passed in by the tests."""

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError, LeaseExistError, LeaseNotFoundError, LeaseTTLTooLargeError
from twistedetcd.lease import lessor as lessor_module
from twistedetcd.lease.deadlines import DeadlineQueue
from twistedetcd.lease.lessor import (
    EXPIRIES_PER_SECOND_MAX,
    LEASES_TO_STAGGER_EXPIRY_MIN,
    TTL_MAX_SECONDS,
    Lessor,
)
from twistedetcd.lease.ordering import LEASES_PER_SORT_SLICE, sort_by_expiry
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.lease_pb2 import Lease
from twistedetcd.schema import LEASE
from twistedetcd.util.work import run_to_completion

TTL_MIN = 2
EXTENSION_SECONDS = 1.0
RETRY_SECONDS = 7.0
IDS = (-(2**63), -1, 1, 7, 2**63 - 1)


class LessorCase(SynchronousTestCase):
    """A lessor over a write buffer and an in-memory backend."""

    checkpoint_seconds: float | None = None

    def setUp(self) -> None:
        self.backend = MemoryBackend()
        self.start()

    def start(self) -> None:
        self.write_buffer = WriteBuffer(self.backend)
        self.lessor = Lessor(self.write_buffer, TTL_MIN, self.checkpoint_seconds)
        self.lessor.restore()

    def restart(self) -> None:
        """Replace the lessor with one restored from what it has written."""
        batch = self.write_buffer.seal()
        if batch is not None:
            self.backend.write(batch)
        self.write_buffer.close()
        self.start()

    def promote(self, now: float) -> None:
        """Promote the lessor and start the countdown of every lease."""
        run_to_completion(self.lessor.promote(now, EXTENSION_SECONDS))

    def grant(self, lease_id: int, ttl: int, now: float = 0.0) -> None:
        self.lessor.grant(lease_id, ttl)
        self.lessor.count_granted(now)

    def due(self, now: float, limit: int = 500) -> list[int]:
        ended, complete = self.lessor.due(now, limit, RETRY_SECONDS)
        self.assertTrue(complete)
        return ended

    def remaining_seconds(self, lease_id: int, now: float) -> float:
        left, _ = self.lessor.time_to_live(lease_id, now)
        return left


class ShorteningTests(LessorCase):
    """Deadlines that a member takes over from its previous run, or from the previous leader."""

    def test_leader_spares_what_it_has_promised_but_only_until_it_is_demoted(self) -> None:
        inherited, renewed, reported, granted = ids = range(1, 5)
        for lease_id in (inherited, renewed, reported):
            self.grant(lease_id, 60)
        self.promote(0.0)
        self.lessor.renew(renewed, 0.0)
        self.lessor.note_reported(reported)
        self.grant(granted, 60)
        self.lessor.shorten(dict.fromkeys(ids, 5.0), 0.0)
        self.assertEqual([inherited], self.due(5.0))
        self.promote(10.0)
        self.lessor.shorten(dict.fromkeys(ids, 5.0), 10.0)
        self.assertEqual(list(ids), self.due(15.0))

    def test_shortened_lease_leaves_the_queue_when_it_is_revoked(self) -> None:
        self.grant(1, 60)
        self.promote(0.0)
        self.lessor.shorten({1: 5.0}, 0.0)
        self.lessor.revoke(1)
        self.assertEqual([], self.due(100.0))

    def test_final_seconds_omit_short_leases_and_those_that_change_after_the_demotion(self) -> None:
        kept, revoked, granted_again, short = range(1, 5)
        self.promote(0.0)
        self.grant(short, 60)
        self.assertIsNone(self.lessor.final_seconds(60, 10.0))
        for lease_id in (kept, revoked, granted_again):
            self.grant(lease_id, 61)
        seconds = self.lessor.final_seconds(60, 10.0)
        self.lessor.demote()
        self.lessor.revoke(revoked)
        self.lessor.revoke(granted_again)
        self.grant(granted_again, 61)
        self.assertEqual([(kept, 51.0)], list(seconds))

    def test_shortening_never_extends_a_lease_and_a_renewal_undoes_it(self) -> None:
        shortened, too_long, unlisted, renewed, unknown = range(1, 6)
        for lease_id in (shortened, too_long, unlisted, renewed):
            self.lessor.grant(lease_id, 60)
        promotion = self.lessor.promote(100.0, EXTENSION_SECONDS)
        self.lessor.shorten({shortened: 5.0, too_long: 500.0, renewed: 5.0, unknown: 5.0}, 100.0)
        run_to_completion(promotion)
        self.lessor.renew(renewed, 104.0)
        expected = {shortened: 1.0, too_long: 57.0, unlisted: 57.0, renewed: 60.0}
        self.assertEqual(expected, self.lessor.seconds_by_lease(104.0))
        self.assertEqual([[], [shortened]], [self.due(104.9), self.due(105.0)])


class ReplicatedTests(LessorCase):
    """Lease state that is the same on every member."""

    def test_short_ttl_is_raised_to_minimum_and_excessive_ttl_is_rejected(self) -> None:
        for number, (requested, granted) in enumerate([(60, 60), (2, 2), (1, 2), (0, 2), (-5, 2)], 1):
            self.assertEqual(granted, self.lessor.grant(number, requested))
        self.assertEqual(TTL_MAX_SECONDS, self.lessor.grant(9, TTL_MAX_SECONDS))
        self.assertRaises(LeaseTTLTooLargeError, self.lessor.grant, 10, TTL_MAX_SECONDS + 1)
        self.assertNotIn(10, self.lessor)

    def test_lease_id_must_be_nonzero_and_not_in_use(self) -> None:
        self.lessor.grant(5, 60)
        self.assertRaises(LeaseExistError, self.lessor.grant, 5, 60)
        self.assertRaises(LeaseNotFoundError, self.lessor.grant, 0, 60)
        self.assertRaises(LeaseNotFoundError, self.lessor.revoke, 6)
        self.lessor.revoke(5)
        self.assertRaises(LeaseNotFoundError, self.lessor.revoke, 5)
        self.lessor.grant(5, 60)
        self.assertEqual(1, len(self.lessor))

    def test_negative_and_extreme_lease_ids_survive_restart(self) -> None:
        for lease_id in IDS:
            self.lessor.grant(lease_id, 60)
        self.restart()
        self.assertEqual(set(IDS), set(run_to_completion(self.lessor.by_expiry())))
        for lease_id in IDS:
            self.lessor.revoke(lease_id)
        self.restart()
        self.assertEqual(0, len(self.lessor))
        self.assertEqual([], list(self.write_buffer.range(LEASE, b"", None)))

    def test_lease_record_is_stored_in_etcd_format(self) -> None:
        self.lessor.grant(-2, 60)
        self.lessor.checkpoint(-2, 41)
        self.lessor.checkpoint(3, 1)  # unknown lease
        [(key, value)] = self.write_buffer.range(LEASE, b"", None)
        self.assertEqual(b"\xff" * 7 + b"\xfe", key)
        self.assertEqual(Lease(ID=-2, TTL=60, RemainingTTL=41), Lease.FromString(value))

    def test_restart_restores_leases_and_applies_the_minimum_ttl(self) -> None:
        self.lessor.grant(1, 60)
        self.write_buffer.put(LEASE, bytes(7) + b"\x02", Lease(ID=2, TTL=1).SerializeToString())
        self.restart()
        self.promote(0.0)
        self.assertEqual((61.0, 60), self.lessor.time_to_live(1, 0.0))
        self.assertEqual((3.0, 2), self.lessor.time_to_live(2, 0.0))

    def test_corrupt_lease_record_fails_restore(self) -> None:
        for value in (b"\xff", Lease(ID=3, TTL=5).SerializeToString()):
            self.write_buffer.put(LEASE, bytes(7) + b"\x02", value)
            self.assertRaises(BackendError, self.restart)
            self.write_buffer.close()


class KeysTests(LessorCase):
    """Attaching keys to leases."""

    def setUp(self) -> None:
        super().setUp()
        self.lessor.grant(1, 60)
        self.lessor.grant(2, 60)

    def keys(self, lease_id: int) -> list[bytes]:
        return self.lessor.keys(lease_id, 100)

    def test_lease_keys_are_listed_in_byte_order_up_to_the_limit(self) -> None:
        for key in (b"b", b"a", b"\xff", b"ab"):
            self.assertTrue(self.lessor.attach(key, 1))
        self.assertEqual([b"a", b"ab", b"b", b"\xff"], self.keys(1))
        self.assertEqual([b"a", b"ab"], self.lessor.keys(1, 2))
        self.assertEqual([], self.keys(2))
        self.assertRaises(LeaseNotFoundError, self.keys, 3)

    def test_key_belongs_only_to_the_last_lease_attached(self) -> None:
        self.lessor.attach(b"k", 1)
        self.lessor.attach(b"k", 1)
        self.assertEqual(([b"k"], []), (self.keys(1), self.keys(2)))
        self.lessor.attach(b"k", 2)
        self.assertEqual(([], [b"k"]), (self.keys(1), self.keys(2)))
        self.assertEqual({b"k": 2}, self.lessor.lease_of)
        self.assertTrue(self.lessor.attach(b"k", 0))
        self.assertEqual(([], []), (self.keys(1), self.keys(2)))
        self.assertEqual({}, self.lessor.lease_of)

    def test_detach_removes_the_key_and_ignores_unattached_keys(self) -> None:
        self.lessor.attach(b"k", 1)
        self.lessor.detach(b"k")
        self.lessor.detach(b"k")
        self.lessor.detach(b"other")
        self.assertEqual([], self.keys(1))

    def test_attach_to_unknown_lease_fails_and_detaches_the_key(self) -> None:
        self.lessor.attach(b"k", 1)
        self.assertFalse(self.lessor.attach(b"k", 9))
        self.assertEqual({}, self.lessor.lease_of)

    def test_regranted_lease_id_has_no_keys(self) -> None:
        self.lessor.attach(b"k", 1)
        self.lessor.detach(b"k")
        self.lessor.revoke(1)
        self.lessor.grant(1, 60)
        self.assertEqual([], self.keys(1))


class PrimaryTests(LessorCase):
    """Lease expiry on the leader."""

    def test_only_the_primary_lessor_expires_leases(self) -> None:
        self.grant(1, 2)
        self.assertEqual([], self.due(1e9))
        self.promote(0.0)
        self.lessor.demote()
        self.assertEqual([], self.due(1e9))

    def test_lease_expires_exactly_one_ttl_after_its_grant_is_applied(self) -> None:
        self.promote(0.0)
        self.lessor.grant(1, 10)
        self.assertEqual((10.0, 10), self.lessor.time_to_live(1, 5.0))
        self.assertEqual([1], self.lessor.granted)
        self.lessor.count_granted(5.0)
        self.assertEqual([], self.lessor.granted)
        self.assertEqual(9.0, self.remaining_seconds(1, 6.0))
        self.assertEqual([], self.due(14.999))
        self.assertFalse(self.lessor.ended(1, 14.999))
        self.assertTrue(self.lessor.ended(1, 15.0))
        self.assertEqual([1], self.due(15.0))
        self.assertEqual(-1.5, self.remaining_seconds(1, 16.5))

    def test_renewal_restarts_the_ttl_and_returns_zero_for_unknown_lease(self) -> None:
        self.promote(0.0)
        self.grant(1, 10)
        self.assertEqual(10, self.lessor.renew(1, 9.5))
        self.assertEqual(0, self.lessor.renew(2, 9.5))
        self.assertEqual([], self.due(19.4))
        self.assertEqual([1], self.due(19.5))

    def test_renewal_of_a_just_granted_lease_is_kept_when_its_expiry_is_first_scheduled(self) -> None:
        self.promote(0.0)
        self.lessor.grant(1, 10)
        self.assertEqual(10, self.lessor.renew(1, 3.0))
        self.lessor.count_granted(1.0)
        self.assertEqual(10.0, self.remaining_seconds(1, 3.0))
        self.assertEqual([1], self.due(13.0))

    def test_expired_lease_cannot_be_renewed(self) -> None:
        self.promote(0.0)
        self.grant(1, 10)
        self.assertIsNone(self.lessor.renew(1, 10.0))
        self.due(10.0)
        self.assertIsNone(self.lessor.renew(1, 10.5))
        self.lessor.revoke(1)
        self.assertEqual(0, self.lessor.renew(1, 10.5))
        self.assertTrue(self.lessor.ended(1, 10.5))

    def test_unrevoked_expired_lease_is_reported_again_after_retry_interval(self) -> None:
        self.promote(0.0)
        self.grant(1, 10)
        self.assertEqual([1], self.due(10.2))
        self.assertEqual([], self.due(17.1))
        self.assertEqual([1], self.due(17.2))

    def test_expired_leases_are_returned_oldest_first_up_to_the_limit(self) -> None:
        self.promote(0.0)
        for lease_id, ttl in ((1, 30), (2, 10), (3, 20), (4, 40)):
            self.grant(lease_id, ttl)
        self.assertEqual([2, 3], self.due(35.0, 2))
        self.assertEqual([1], self.due(35.0, 2))
        self.assertEqual([4], self.due(40.0, 2))

    def test_expiry_scan_is_bounded_and_resumes_on_the_next_call(self) -> None:
        self.patch(lessor_module, "EXPIRY_SCAN_LEASES_MAX", 10)
        self.promote(0.0)
        for lease_id in range(1, 26):
            self.grant(lease_id, 10)
        for lease_id in range(1, 25):
            self.lessor.renew(lease_id, 5.0)
        scans = [self.lessor.due(10.0, 500, RETRY_SECONDS) for _ in range(3)]
        self.assertEqual([([], False), ([], False), ([25], True)], scans)

    def test_new_leader_gives_each_lease_its_ttl_plus_an_election_timeout(self) -> None:
        self.lessor.grant(1, 10)
        self.lessor.grant(2, 20)
        self.promote(100.0)
        self.assertEqual(11.0, self.remaining_seconds(1, 100.0))
        self.assertEqual([], self.due(110.9))
        self.assertEqual([1], self.due(111.0))
        self.assertEqual([], self.due(117.9))
        self.lessor.revoke(1)
        self.assertEqual([2], self.due(121.0))

    def test_promotion_discards_deadlines_from_earlier_leadership(self) -> None:
        self.promote(0.0)
        self.grant(1, 10)
        self.due(10.0)
        self.lessor.grant(2, 10)
        self.lessor.demote()
        self.promote(50.0)
        self.assertEqual([], self.lessor.granted)
        self.assertEqual([], self.due(60.9))
        self.assertEqual([1, 2], sorted(self.due(61.0)))

    @extended
    def test_leases_stay_usable_while_promotion_is_in_progress(self) -> None:
        count = 2 * LEASES_PER_SORT_SLICE + 10
        for lease_id in range(1, count + 1):
            self.lessor.grant(lease_id, 10)
        work = self.lessor.promote(0.0, EXTENSION_SECONDS)
        next(work)
        self.assertEqual(11.0, self.remaining_seconds(count, 0.0))
        self.assertEqual(10, self.lessor.renew(count, 5.0))
        self.lessor.revoke(count - 1)
        self.lessor.grant(count + 1, 30)
        self.assertGreater(sum(1 for _ in work), 10)
        self.lessor.count_granted(6.0)
        self.assertEqual(10.0, self.remaining_seconds(count, 5.0))
        self.assertEqual(30.0, self.remaining_seconds(count + 1, 6.0))
        for now in range(60):
            for lease_id in self.due(float(now), 10**6):
                self.lessor.revoke(lease_id)
        self.assertEqual(0, len(self.lessor))

    def test_demotion_cancels_a_promotion_in_progress(self) -> None:
        for lease_id in range(1, LEASES_PER_SORT_SLICE + 2):
            self.lessor.grant(lease_id, 10)
        work = self.lessor.promote(0.0, EXTENSION_SECONDS)
        next(work)
        self.lessor.demote()
        run_to_completion(work)
        self.assertEqual([], self.due(1e9))

    def test_new_leader_spreads_the_expiry_of_many_leases(self) -> None:
        for lease_id in range(1, 3 * LEASES_TO_STAGGER_EXPIRY_MIN + 1):
            self.lessor.grant(lease_id, 10)
        self.promote(0.0)
        self.assertEqual([], self.due(10.9))
        for second in range(11, 14):
            self.assertEqual(EXPIRIES_PER_SECOND_MAX, len(self.due(float(second), 10**6)), second)

    def test_expiry_of_few_leases_is_not_spread(self) -> None:
        for lease_id in range(1, LEASES_TO_STAGGER_EXPIRY_MIN):
            self.lessor.grant(lease_id, 10)
        self.promote(0.0)
        self.assertEqual(LEASES_TO_STAGGER_EXPIRY_MIN - 1, len(self.due(11.0, 10**6)))

    def test_primary_lists_leases_in_expiry_order(self) -> None:
        self.promote(0.0)
        for lease_id, ttl in ((1, 30), (2, 10), (3, 20)):
            self.grant(lease_id, ttl)
        self.assertEqual([2, 3, 1], run_to_completion(self.lessor.by_expiry()))
        self.lessor.renew(2, 5.0)
        self.lessor.renew(3, 15.0)
        self.assertEqual([2, 1, 3], run_to_completion(self.lessor.by_expiry()))


class CheckpointTests(LessorCase):
    """Checkpoints record the remaining TTL of long leases."""

    checkpoint_seconds = 10.0

    def checkpoints(self, now: float) -> dict[int, int]:
        """Apply the checkpoints that are due, as if they had been committed."""
        found = self.lessor.checkpoints(now, 1000)
        for lease_id, remaining in found:
            self.lessor.checkpoint(lease_id, remaining)
        return dict(found)

    def test_no_checkpoints_are_made_when_disabled(self) -> None:
        lessor = Lessor(self.write_buffer, TTL_MIN)
        run_to_completion(lessor.promote(0.0, EXTENSION_SECONDS))
        lessor.grant(1, 1000)
        lessor.count_granted(0.0)
        self.assertEqual([], lessor.checkpoints(500.0, 1000))

    def test_long_lease_is_checkpointed_once_per_interval(self) -> None:
        self.promote(0.0)
        self.grant(1, 35)
        self.grant(2, 10)
        checkpointed = {now: found for now in range(60) if (found := self.checkpoints(now + 0.25))}
        self.assertEqual({10: {1: 25}, 20: {1: 15}, 30: {1: 5}}, checkpointed)

    def test_renewal_postpones_checkpoints_and_must_first_clear_an_existing_one(self) -> None:
        self.promote(0.0)
        self.grant(1, 35)
        self.lessor.renew(1, 5.0)
        self.assertEqual({}, self.checkpoints(10.0))
        self.assertEqual({1: 25}, self.checkpoints(15.0))
        self.assertIsNone(self.lessor.renew(1, 16.0))
        self.assertFalse(self.lessor.ended(1, 16.0))
        self.lessor.checkpoint(1, 0)
        self.assertEqual(35, self.lessor.renew(1, 16.0))
        self.assertEqual({}, self.checkpoints(25.0))
        self.assertEqual({1: 25}, self.checkpoints(26.0))

    def test_renewal_waits_for_an_in_flight_checkpoint_to_be_cleared(self) -> None:
        """Otherwise the next leader would expire the lease earlier than its client was promised."""
        self.promote(0.0)
        self.grant(1, 100)
        [(_, remaining)] = self.lessor.checkpoints(10.0, 10)
        self.assertIsNone(self.lessor.renew(1, 11.0))
        self.assertEqual({}, self.checkpoints(20.9))
        self.lessor.checkpoint(1, remaining)
        self.assertIsNone(self.lessor.renew(1, 20.9))
        self.lessor.checkpoint(1, 0)
        self.assertEqual(100, self.lessor.renew(1, 20.9))

    def test_checkpointed_ttl_survives_leader_changes_and_restart(self) -> None:
        self.promote(0.0)
        self.grant(1, 60)
        now = 0.0
        for _ in range(3):
            for _ in range(11):
                now += 1.0
                self.checkpoints(now)
            left = self.remaining_seconds(1, now)
            self.lessor.demote()
            self.assertEqual([], self.lessor.checkpoints(1e9, 1000))
            self.promote(now)
            self.assertLessEqual(self.remaining_seconds(1, now), left + 1 + EXTENSION_SECONDS + 1)
        self.restart()
        self.promote(now)
        left = self.remaining_seconds(1, now)
        self.assertLess(left, 35.0)
        self.lessor.checkpoint(1, 0)
        self.assertEqual(60, self.lessor.renew(1, now))
        self.restart()
        self.promote(now)
        self.assertEqual(61.0, self.remaining_seconds(1, now))

    def test_due_checkpoints_beyond_the_batch_limit_are_returned_by_later_calls(self) -> None:
        self.promote(0.0)
        for lease_id in range(1, 8):
            self.grant(lease_id, 100)
        found = [len(self.lessor.checkpoints(10.0, 3)) for _ in range(4)]
        self.assertEqual([3, 3, 1, 0], found)

    def test_expired_or_revoked_lease_is_not_checkpointed(self) -> None:
        self.promote(0.0)
        self.grant(1, 12)
        self.grant(2, 60)
        self.lessor.revoke(2)
        self.assertEqual({}, self.checkpoints(13.0))


class DeadlinesTests(SynchronousTestCase):
    def test_deadline_queue_returns_due_leases_even_with_negative_or_extreme_ids(self) -> None:
        deadlines = DeadlineQueue()
        for at, lease_id in ((1.5, 3), (1.25, -1), (1.25, 2**63 - 1), (1.25, -(2**63)), (1e12, 1), (0.0, 5)):
            deadlines.add(at, lease_id)
        self.assertEqual([(0.0, 5)], deadlines.due(1.0, 10))
        self.assertEqual({5, -1, 2**63 - 1, -(2**63)}, {lease_id for _, lease_id in deadlines.due(1.25, 10)})
        self.assertEqual(2, len(deadlines.due(2.0, 2)))
        deadlines.remove(0.0, 5)
        self.assertEqual(4, len(deadlines.due(2.0, 10)))
        self.assertEqual(5, len(deadlines))

    def test_sorting_many_leases_by_expiry_pauses_midway_and_gives_the_right_order(self) -> None:
        items = [(float(number * 7919 % 12_007), number) for number in range(3 * LEASES_PER_SORT_SLICE)]
        work = sort_by_expiry(items)
        self.assertIsNone(next(work))
        self.assertEqual(sorted(items), list(run_to_completion(work)))
