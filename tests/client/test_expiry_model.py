"""
Keys expire as a plain model predicts, through random calls, conflicts, restarts and transfers of leadership.

The model knows no leases and no transactions: it applies one write at a time, and gives each key the earliest
and the latest time at which the manual lets it expire.  Between those times a key is only observed.
"""

import os
from dataclasses import dataclass, replace
from functools import partial
from math import inf

from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import if_long, sample
from twistedetcd import prefix
from twistedetcd.pb.rpc_pb2 import LeaseLeasesRequest
from twistedetcd.testing.cluster import SimulatedCluster

FIRST_SEED = int(os.environ.get("SEED", "1"))
STEPS = 60
KEYS = [f"key/{letter}" for letter in "abcde"]
FLOOR_SECONDS = 60
"""A clean change of leader leaves a lease at least this long, or its TTL."""
TTLS = (10, 25, 90)
"""The last is above the floor, so it continues through a clean change of leader."""
ELECTION_SECONDS = 1.0
LATE_SECONDS = 0.6
"""The leader looks for expired leases twice a second, and must then commit their revocation."""
CLOCK_ERROR = 0.005
"""The fraction by which the clock of a simulated machine may be fast or slow."""
CALL_SECONDS_MAX = 1.0
"""A call avoids the keys that may expire within this time, because its result would be unpredictable."""


@dataclass(frozen=True)
class Write:
    """A put, or a deletion if the value is ``None``."""

    key: str
    value: str | None
    ttl_seconds: int | None
    keep_ttl: bool = False


@dataclass(frozen=True)
class Entry:
    value: str
    ttl_seconds: int | None = None
    earliest_end: float = inf
    latest_end: float = inf
    was_touched: bool = False
    """Whether the key was touched since the last change of leader."""


def earliest_end(start, seconds):
    return start + seconds * (1 - CLOCK_ERROR)


def latest_end(start, seconds):
    return start + seconds * (1 + CLOCK_ERROR) + LATE_SECONDS


class Model:
    """The expected keys.  An event takes effect at some time between its ``start`` and ``end``."""

    def __init__(self, members):
        self.is_cluster = members > 1
        self.entries = {}

    def write(self, write, start, end):
        old, ttl = self.entries.pop(write.key, None), write.ttl_seconds
        if write.value is None:
            return
        if write.keep_ttl and old is not None and old.ttl_seconds:
            self.entries[write.key] = replace(old, value=write.value)
        elif ttl is None:
            self.entries[write.key] = Entry(write.value)
        else:
            self.entries[write.key] = Entry(write.value, ttl, earliest_end(start, ttl), latest_end(end, ttl))

    def touch(self, key, start, end):
        entry = self.entries.get(key)
        if entry is None or entry.ttl_seconds is None:
            return False
        earliest = earliest_end(start, entry.ttl_seconds)
        # A renewal does not take back the election timeout that a new leader has added.
        latest = max(entry.latest_end, latest_end(end, entry.ttl_seconds))
        self.entries[key] = replace(entry, earliest_end=earliest, latest_end=latest, was_touched=True)
        return True

    def change_leader(self, start, end, is_clean):
        """Apply a transfer of leadership, or a restart of the leader."""
        for key, entry in self.entries.items():
            if entry.ttl_seconds is None:
                continue
            continues = is_clean and (self.is_cluster or not entry.was_touched)
            if continues and entry.ttl_seconds > FLOOR_SECONDS:
                # The time that is left may stand still meanwhile, and then runs on another clock.
                continued = entry.latest_end + (end - start) + 2 * CLOCK_ERROR * entry.ttl_seconds
                latest = max(continued, latest_end(end, FLOOR_SECONDS + ELECTION_SECONDS))
            else:
                latest = latest_end(end, entry.ttl_seconds + ELECTION_SECONDS)
            self.entries[key] = replace(entry, latest_end=latest, was_touched=False)

    def check(self, stored, start, end):
        """Compare with the stored values, and forget the keys that have expired in time."""
        for key in KEYS:
            entry = self.entries.get(key)
            if entry is None:
                assert key not in stored, f"{key} should be absent"
            elif key in stored:
                assert stored[key] == entry.value, f"{key} is {stored[key]}, but should be {entry}"
                assert start <= entry.latest_end, f"{key} is still there at {start:.1f}: {entry}"
            else:
                assert end >= entry.earliest_end, f"{key} is already gone at {end:.1f}: {entry}"
                del self.entries[key]


class Run:
    """One client of a simulated cluster, whose steps are also applied to the model."""

    def __init__(self, members, seed):
        self.cluster = SimulatedCluster(members, seed=seed)
        self.client = self.cluster.client()
        self.random = self.cluster.world.random("application")
        self.model = Model(members)
        self.machines = self.cluster._machines_by_name
        if members > 1:
            for machine in self.machines.values():
                machine.is_embedded = False  # A simulated application may cut its member's hand-over short.

    @property
    def now(self):
        return self.cluster.clock.seconds()

    def predictable_keys(self):
        ends = {key: entry.earliest_end for key, entry in self.model.entries.items()}
        return [key for key in KEYS if ends.get(key, inf) > self.now + CALL_SECONDS_MAX]

    def random_write(self, keys):
        value = str(self.random.randrange(10**6))
        return Write(self.random.choice(keys), value, self.random.choice((None, *TTLS)))

    def put(self, keys):
        write, start = self.random_write(keys), self.now
        self.cluster.result(self.client.put(write.key, write.value, ttl_seconds=write.ttl_seconds))
        self.model.write(write, start, self.now)

    def create(self, keys):
        write, start = self.random_write(keys), self.now
        is_created = self.cluster.result(
            self.client.create(write.key, write.value, ttl_seconds=write.ttl_seconds)
        )
        assert is_created == (write.key not in self.model.entries), f"create returned {is_created}: {write}"
        if is_created:
            self.model.write(write, start, self.now)

    def delete(self, keys):
        key = self.random.choice(keys)
        self.cluster.result(self.client.delete(key))
        self.model.write(Write(key, None, None), self.now, self.now)

    def touch(self, keys):
        expiring = [key for key in keys if key in self.model.entries and self.model.entries[key].ttl_seconds]
        key, start = self.random.choice(keys + expiring * 3), self.now
        is_renewed = self.cluster.result(self.client.touch(key))
        assert is_renewed == self.model.touch(key, start, self.now), f"touch of {key} returned {is_renewed}"

    def transact(self, keys):
        """Make up to three calls at once, which conflict on a counter that gives the order of commits."""

        async def function(writes, txn):
            number = int(await txn.get("counter") or 0) + 1
            txn.put("counter", str(number))
            for write in writes:
                if write.value is None:
                    txn.delete(write.key)
                else:
                    txn.put(write.key, write.value, ttl_seconds=write.ttl_seconds, keep_ttl=write.keep_ttl)
            return number, writes

        functions = [partial(function, self.random_writes(keys)) for _ in range(self.random.randint(1, 3))]
        start = self.now
        calls = gatherResults([self.client.atomically(one) for one in functions], consumeErrors=True)
        for _, writes in sorted(self.cluster.result(calls, CALL_SECONDS_MAX)):
            for write in writes:
                self.model.write(write, start, self.now)

    def random_writes(self, keys):
        """Return the writes of one transaction, which often repeat a key or a TTL."""
        usual_ttl = self.random.choice(TTLS)
        ttls = (None, usual_ttl, usual_ttl, usual_ttl, self.random.choice(TTLS))
        writes = []
        for _ in range(self.random.randint(1, 6)):
            write = self.random_write(keys)
            write = replace(write, ttl_seconds=self.random.choice(ttls), keep_ttl=self.random.random() < 0.5)
            writes.append(replace(write, value=None) if self.random.random() < 0.15 else write)
        return writes

    def wait(self):
        """Wait a little, or until just before a key may expire, or until it must have expired."""
        times = [self.now + self.random.uniform(1, 8)]
        for entry in self.model.entries.values():
            times += [entry.earliest_end - 0.1, entry.latest_end + 0.01]
        soonest = sorted(time for time in times if self.now < time < inf)[:3]
        self.cluster.advance(self.random.choice(soonest) - self.now)

    def restart(self):
        name, is_clean, start = self.random.choice(self.cluster.names), self.random.random() < 0.6, self.now
        machine, was_leader = self.machines[name], name == self.cluster.leader
        if is_clean:
            machine.is_restart_disabled = True
            machine.stop()
            assert self.cluster.clock.run_until(start + 30, lambda: machine.process is None), "no stop"
        else:
            self.cluster.crash(name)
        self.cluster.heal()
        if was_leader:
            self.finish_change_of_leader(start, is_clean)

    def transfer(self):
        leader, start = self.machines[self.cluster.leader], self.now
        followers = [machine for machine in self.machines.values() if machine is not leader]
        if followers:
            clustering = leader.process.assembly.member.clustering
            self.cluster.result(clustering.move_leader(self.random.choice(followers).member_id))
            self.finish_change_of_leader(start, is_clean=True)

    def finish_change_of_leader(self, start, is_clean):
        self.cluster.result(self.client.get("counter"))  # A read waits until the leader has begun its term.
        self.cluster.advance(0.2)  # A second change before the deadlines arrive would lose them.
        self.model.change_leader(start, self.now, is_clean)

    def step(self):
        calls = [self.put, self.create, self.delete, *[self.touch, self.transact] * 3]
        keys = self.predictable_keys()
        steps = [partial(call, keys) for call in calls if keys]
        self.random.choice([*steps, *[self.wait] * 6, self.restart, self.transfer])()
        self.check()

    def check(self):
        start = self.now
        records = self.cluster.result(self.client.range(*prefix("key/"))).kvs
        self.model.check({one.key.decode(): one.value.decode() for one in records}, start, self.now)

    def finish(self):
        """Wait until every lease must have expired, including those that no key has any longer."""
        self.cluster.advance(latest_end(0, max(TTLS) + ELECTION_SECONDS))
        self.check()
        listed = self.cluster.result(
            self.client.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest())
        )
        assert not listed.leases, f"{len(listed.leases)} leases have not expired"
        self.cluster.close()


class ExpiryModelTests(SynchronousTestCase):
    def run_seeds(self, members, count):
        for seed in range(FIRST_SEED, FIRST_SEED + count):
            try:
                run = Run(members, seed)
                for _ in range(STEPS):
                    run.step()
                run.finish()
            except Exception as error:
                raise self.failureException(f"SEED={seed}: {error!r}") from error

    @sample
    def test_keys_of_a_single_member_expire_neither_early_nor_late(self):
        self.run_seeds(members=1, count=1)

    @sample
    def test_keys_of_a_cluster_expire_neither_early_nor_late(self):
        self.run_seeds(members=3, count=1)

    @if_long
    def test_keys_expire_neither_early_nor_late_for_many_seeds(self):
        self.run_seeds(members=1, count=100)
        self.run_seeds(members=3, count=30)
