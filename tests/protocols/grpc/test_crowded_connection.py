"""Seeded mixes of callers on one connection, with the limits that the manual states."""

from random import Random

from tests.protocols.grpc.crowd import MESSAGE_BYTES_MAX, MIB, READ, WRITE, CrowdCase
from tests.tiers import extended, if_long

UNFINISHED_BYTES_MAX = 241 * MIB
UNREAD_BYTES_MAX = (384 + 48) * MIB


@extended
class MixTests(CrowdCase):
    def check_mix(self, seed, count, interleaves):
        random, crowd, well_behaved = Random(seed), self.connect(), []
        crowd.interleaves = interleaves
        crowd.bytes_per_step = random.choice([MIB, 8 * MIB])
        stalled_share, large_share = random.choice([0.05, 0.2, 0.5]), random.choice([0.1, 0.4])

        def choose_size():
            if random.random() < large_share:
                return random.choice([MESSAGE_BYTES_MAX, random.randint(4, MESSAGE_BYTES_MAX)])
            return (1 << random.randint(4, 18)) + random.randint(-7, 1)

        for _ in range(count):
            caller = crowd.call(choose_size(), choose_size(), path=random.choice([READ, WRITE]))
            if random.random() > stalled_share:
                well_behaved.append(caller)
            elif random.random() < 0.5:
                caller.sends_at_most = random.randrange(caller.request_bytes)
            else:
                caller.reads = False
            if random.random() < 0.003:
                self.run_for(random.random())
        with self.subTest(seed=seed, interleaves=interleaves):
            self.assert_served(well_behaved)
            self.assertLessEqual(crowd.peak_request_bytes, UNFINISHED_BYTES_MAX)
            self.assertLessEqual(crowd.peak_response_bytes, UNREAD_BYTES_MAX)
        self.crowds.pop().protocol.connectionLost()

    def test_well_behaved_callers_succeed_beside_stalled_ones_in_bounded_memory(self):
        for seed, count in enumerate([1000, 300, 100, 10]):
            for interleaves in (True, False):
                self.check_mix(seed, count, interleaves)

    @if_long
    def test_the_same_holds_for_more_seeds(self):
        for seed in range(10, 40):
            for interleaves in (True, False):
                self.check_mix(seed, 1000, interleaves)
