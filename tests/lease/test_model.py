"""The lessor, compared with a dictionary model under random sequences of operations."""

from hypothesis import HealthCheck
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import settings
from tests.tiers import LONG, extended
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import LeaseExistError, LeaseNotFoundError
from twistedetcd.lease.lessor import Lessor
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.util.work import run_to_completion

TTL_MIN, EXTENSION_SECONDS, RETRY_SECONDS, CHECKPOINT = 2, 1.0, 3.0, 4.0
ids = st.sampled_from([-1, 1, 2, 3])
ttls = st.sampled_from([0, 2, 5, 30])
keys = st.sampled_from([b"a", b"b", b"c"])
seconds = st.sampled_from([0.0, 0.25, 1.0, 6.0, 31.0])


class LessorMachine(RuleBasedStateMachine):
    """Every operation that a member performs on its lessor, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.backend = MemoryBackend()
        self.now = 0.0
        self.ttl: dict[int, int] = {}
        self.remaining: dict[int, int] = {}
        self.lease_of: dict[bytes, int] = {}
        self.expiry: dict[int, float] | None = None  # while it is primary
        self.retry_at: dict[int, float] = {}  # when each expired lease is reported again
        self.in_flight_checkpoints: list[tuple[int, int]] = []
        self.start()

    def start(self) -> None:
        self.write_buffer = WriteBuffer(self.backend)
        self.lessor = Lessor(self.write_buffer, TTL_MIN, CHECKPOINT)
        self.lessor.restore()
        for key, lease_id in self.lease_of.items():
            assert self.lessor.attach(key, lease_id)

    @rule()
    def restart(self) -> None:
        batch = self.write_buffer.seal()
        if batch is not None:
            self.backend.write(batch)
        self.write_buffer.close()
        self.expiry = None
        self.in_flight_checkpoints.clear()
        self.start()

    @rule(after=seconds)
    def wait(self, after: float) -> None:
        self.now += after

    @rule(lease_id=ids, ttl=ttls)
    def grant(self, lease_id: int, ttl: int) -> None:
        if lease_id in self.ttl:
            with SynchronousTestCase().assertRaises(LeaseExistError):
                self.lessor.grant(lease_id, ttl)
            return
        granted = self.ttl[lease_id] = max(ttl, TTL_MIN)
        assert self.lessor.grant(lease_id, ttl) == granted
        self.lessor.count_granted(self.now)
        if self.expiry is not None:
            self.expiry[lease_id] = self.now + granted

    @rule(lease_id=ids)
    def revoke(self, lease_id: int) -> None:
        if lease_id not in self.ttl:
            with SynchronousTestCase().assertRaises(LeaseNotFoundError):
                self.lessor.revoke(lease_id)
            return
        self.apply()  # checkpoints in flight are applied first
        for key in self.lessor.keys(lease_id, 100):
            self.lessor.detach(key)
            del self.lease_of[key]
        self.lessor.revoke(lease_id)
        for mapping in (self.ttl, self.remaining, self.retry_at, self.expiry or {}):
            mapping.pop(lease_id, None)

    @rule(key=keys, lease_id=st.one_of(st.just(0), ids))
    def put(self, key: bytes, lease_id: int) -> None:
        exists = lease_id in self.ttl
        assert self.lessor.attach(key, lease_id) is (exists or not lease_id)
        if exists:
            self.lease_of[key] = lease_id
        else:
            self.lease_of.pop(key, None)

    @rule(key=keys)
    def delete(self, key: bytes) -> None:
        self.lessor.detach(key)
        self.lease_of.pop(key, None)

    # The leader.

    @rule()
    def promote(self) -> None:
        run_to_completion(self.lessor.promote(self.now, EXTENSION_SECONDS))
        self.retry_at.clear()
        self.expiry = {
            lease_id: self.now + EXTENSION_SECONDS + (self.remaining.get(lease_id) or ttl)
            for lease_id, ttl in self.ttl.items()
        }

    @rule()
    def demote(self) -> None:
        self.lessor.demote()
        self.expiry = None

    @precondition(lambda self: self.expiry is not None)
    @rule(lease_id=ids)
    def renew(self, lease_id: int) -> None:
        assert self.expiry is not None
        ttl = self.lessor.renew(lease_id, self.now)
        if lease_id not in self.ttl:
            assert ttl == 0
        elif self.expiry[lease_id] <= self.now:
            assert ttl is None
            assert self.lessor.ended(lease_id, self.now)
        elif self.remaining.get(lease_id) or any(
            lease_id == checkpointed_id for checkpointed_id, _ in self.in_flight_checkpoints
        ):
            assert ttl is None
            self.apply()
            self.lessor.checkpoint(lease_id, 0)
            self.remaining.pop(lease_id, None)
            assert self.lessor.renew(lease_id, self.now) == self.ttl[lease_id]
            self.expiry[lease_id] = self.now + self.ttl[lease_id]
        else:
            assert ttl == self.ttl[lease_id]
            self.expiry[lease_id] = self.now + ttl

    @rule()
    def poll_expired(self) -> None:
        due, complete = self.lessor.due(self.now, 100, RETRY_SECONDS)
        assert complete
        ended = {lease_id for lease_id, at in (self.expiry or {}).items() if at <= self.now}
        assert set(due) == {lease_id for lease_id in ended if self.retry_at.get(lease_id, 0.0) <= self.now}
        assert len(due) == len(set(due))
        assert self.lessor.due(self.now, 100, RETRY_SECONDS) == ([], True)
        self.retry_at.update(dict.fromkeys(due, self.now + RETRY_SECONDS))

    @rule()
    def propose_checkpoints(self) -> None:
        for lease_id, left in self.lessor.checkpoints(self.now, 100):
            assert self.expiry is not None
            assert 0 <= left - (self.expiry[lease_id] - self.now) < 1
            self.in_flight_checkpoints.append((lease_id, left))

    @rule()
    def apply(self) -> None:
        for lease_id, left in self.in_flight_checkpoints:
            self.lessor.checkpoint(lease_id, left)
            if lease_id in self.ttl:
                self.remaining[lease_id] = left
        self.in_flight_checkpoints.clear()

    # Invariants.

    @invariant()
    def matches_model(self) -> None:
        assert dict(self.lessor.lease_of) == self.lease_of
        assert len(self.lessor) == len(self.ttl)
        for lease_id in self.ttl:
            expected_keys = sorted(
                key for key, attached_id in self.lease_of.items() if attached_id == lease_id
            )
            assert self.lessor.keys(lease_id, 100) == expected_keys
        if self.expiry is not None:
            for lease_id, at in self.expiry.items():
                assert self.lessor.time_to_live(lease_id, self.now) == (at - self.now, self.ttl[lease_id])
            assert run_to_completion(self.lessor.by_expiry()) == sorted(
                self.ttl, key=lambda each: (self.expiry[each], each)
            )


@extended
class ModelTests(SynchronousTestCase):
    def test_lessor_matches_the_model_under_random_operations(self) -> None:
        run_state_machine_as_test(
            LessorMachine,
            settings=settings(
                max_examples=100 if LONG else 30,
                stateful_step_count=40,
                derandomize=True,
                database=None,
                suppress_health_check=list(HealthCheck),
            ),
        )
