"""
No lease of a member without peers expires early, across random stops, crashes and renewals.

A holder expects its lease to last for the TTL from its last grant or renewal.  A holder that has renewed over
the network also expects that the member's outages do not count.
"""

from dataclasses import dataclass
from random import Random

from tests.simulation.leases.test_short_runs import SingleMemberScenario
from tests.tiers import extended, if_long
from twistedetcd.conventions.lease_deadlines import SavedDeadlines
from twistedetcd.lease import downtime
from twistedetcd.lease.lessor import Lessor
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.leases import carried

TTLS = (10, 40, 400)
LEASE_IDS = (1, 2, 3)  # few, so that each is often revoked and granted again
STEPS = 100


@dataclass
class Promise:
    deadline: float
    is_remote: bool


class EarlyExpiryError(AssertionError):
    """A lease ends before its holder expects."""


class NoEarlyExpiryTests(SingleMemberScenario):
    def setUp(self):
        super().setUp()
        self.promises = {}

    @property
    def now(self):
        return self.world.clock.seconds()

    def run_seeds(self, seeds):
        steps = (
            self.grant,
            self.renew_remotely,
            self.renew_in_process,
            self.wait,
            self.go_down,
            self.go_down,
        )
        for seed in seeds:
            random = Random(seed)
            for number in range(STEPS):
                random.choice(steps)(random)
                self.check(f"step {number} of seed {seed}, in {seeds}")

    def check(self, place):
        lessor = self.member.leases.lessor
        for lease_id, promise in self.promises.items():
            left = lessor.time_to_live(lease_id, self.member.clock.seconds())[0] if lease_id in lessor else 0
            early_seconds = promise.deadline - self.now - max(left, 0)
            if early_seconds > 1e-6:  # rounding
                raise EarlyExpiryError(f"lease {lease_id} ends {early_seconds:.1f} s early at {place}")

    def grant(self, random):
        lease_id, ttl, sent_at = random.choice(LEASE_IDS), random.choice(TTLS), self.now
        self.request_and_wait(pb.LeaseRevokeRequest(ID=lease_id))
        self.assertEqual(ttl, self.request_and_wait(pb.LeaseGrantRequest(ID=lease_id, TTL=ttl)).TTL)
        self.promises[lease_id] = Promise(sent_at + ttl, is_remote=False)

    def renew_remotely(self, random):
        lease_id, sent_at = random.choice(LEASE_IDS), self.now
        ttl = self.request_and_wait(pb.LeaseKeepAliveRequest(ID=lease_id)).TTL
        if ttl:
            self.promises[lease_id] = Promise(sent_at + ttl, is_remote=True)
        self.run_for(0.2)  # A renewal does not wait for the mark, which an immediate crash could lose.

    def renew_in_process(self, random):
        lease_id = random.choice(LEASE_IDS)
        ttl = self.member.leases.try_fast_path_renewal(lease_id)
        if ttl:
            self.promises[lease_id].deadline = self.now + ttl

    def wait(self, random):
        self.run_for(random.choice((1, 8)))

    def go_down(self, random):
        self.machine.is_restart_disabled = True
        random.choice((self.stop, self.stop, self.machine.kill, self.machine.crash))()
        stopped_at, downtime_seconds = self.now, random.choice((0, 5, 50, 500))
        for promise in self.promises.values():
            if promise.is_remote and promise.deadline > stopped_at:
                promise.deadline += downtime_seconds
        self.run_for(downtime_seconds)
        self.start(is_embedded=random.random() < 0.7)

    @extended
    def test_no_lease_expires_early(self):
        self.run_seeds(range(1))

    @if_long
    def test_no_lease_expires_early_with_many_seeds(self):
        self.run_seeds(range(1, 12))

    def assert_bug_is_found(self, owner, name, replacement):
        self.patch(owner, name, replacement)
        with self.assertRaises(EarlyExpiryError):
            self.run_seeds(range(20))

    @extended
    def test_member_that_forgets_renewals_is_found(self):
        self.assert_bug_is_found(Lessor, "renewed_ids", lambda _: set())

    @extended
    def test_member_that_forgets_remote_leases_in_a_crash_is_found(self):
        def listed_ids(record, started, lease_ids):
            return record.remote_ids if isinstance(record, SavedDeadlines) else frozenset()

        self.assert_bug_is_found(carried, "remote_ids_after_downtime", listed_ids)

    @if_long
    def test_member_that_takes_deadlines_from_before_a_crash_is_found(self):
        def is_any_record(record, started):
            return isinstance(record, SavedDeadlines)

        self.assert_bug_is_found(downtime, "_is_from_previous_run", is_any_record)
