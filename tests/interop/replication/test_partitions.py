"""Under partitions and network delays, the majority keeps serving and no acknowledged write is lost."""

import time

import grpc  # type: ignore[import-untyped]

from tests.interop.clusters import FAST_ELECTIONS, RANGE, ClusterCase, Load
from tests.interop.proxy import Direction, Proxy
from tests.interop.servers import wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import RangeRequest

PUTS = 20  # acknowledged before anything else happens
REFUSED_SECONDS_MAX = 15.0
CUT_SECONDS = 2.0  # twice the default of an election timeout
SLOW_SECONDS = 0.5
HEALED_SECONDS_MAX = 20.0


class PartitionCase(ClusterCase):
    """Three members behind a proxy, with writing clients; faults last real time."""

    def start_under_load(self, *flags: str) -> Load:
        """Start the proxy, the cluster and the load."""
        self.proxy = Proxy(
            lambda: {
                name: server.process.pid
                for name, server in self.members.servers.items()
                if server.process is not None
            }
        )
        self.addCleanup(self.proxy.close)
        self.create_cluster(flags=flags, proxied=self.proxy.before)
        self.members.start()
        load = self.write()
        load.wait_for_more(PUTS, *self.members.servers)
        return load

    def leader_and_followers(self) -> tuple[str, list[str]]:
        """Return the leader and the followers."""
        leader = self.members.leader()
        return leader, [name for name in self.members.servers if name != leader]

    def heal(self, load: Load) -> None:
        """Heal the network, and assert that all members serve and are identical."""
        self.proxy.heal()
        load.wait_for_more(PUTS, *self.members.servers, seconds_max=HEALED_SECONDS_MAX)
        self.stop_load_and_verify(load)

    def read_error(self, name: str) -> tuple[str, str]:
        """Return the status and message with which a member fails a linearizable read."""
        with self.assertRaises(grpc.RpcError) as caught:
            self.members[name].call(RANGE, RangeRequest(key=b"a"), REFUSED_SECONDS_MAX)
        return caught.exception.code().name, caught.exception.details()


class PartitionTests(PartitionCase):
    def test_isolated_leader_steps_down_and_the_majority_elects_another(self) -> None:
        """The old leader serves serializable reads, and times out linearizable ones as etcd does."""
        load = self.start_under_load(*FAST_ELECTIONS)
        leader, others = self.leader_and_followers()
        self.proxy.isolate(leader, *others)
        self.members.leader(others)
        load.wait_for_more(PUTS, *others)
        wait_until(lambda: self.members.status(leader).leader == 0, f"{leader} to lead no more")
        response = self.members[leader].call(
            RANGE, RangeRequest(key=b"\0", range_end=b"\0", serializable=True, count_only=True)
        )
        self.assertGreaterEqual(response.count, PUTS)
        self.assertEqual(("UNAVAILABLE", "etcdserver: request timed out"), self.read_error(leader))
        self.heal(load)

    @if_long
    def test_leader_cut_off_in_one_direction_is_replaced(self) -> None:
        """If it cannot send, the others elect another; if it cannot receive, it steps down first."""
        load = self.start_under_load(*FAST_ELECTIONS)
        for can_receive in (True, False):
            leader, others = self.leader_and_followers()
            for source, target in [(leader, other) if can_receive else (other, leader) for other in others]:
                self.proxy.drop_traffic(source, target)
            self.members.leader(others)
            load.wait_for_more(PUTS, *others)
            self.proxy.heal()
            load.wait_for_more(PUTS, *self.members.servers, seconds_max=HEALED_SECONDS_MAX)
        self.stop_load_and_verify(load)

    @if_long
    def test_partitioned_follower_rejoins_without_an_election(self) -> None:
        load = self.start_under_load()
        leader, [one, other] = self.leader_and_followers()
        term = self.members.status(leader).raftTerm
        cuts = (
            [Direction(one, name) for name in (leader, other)],
            [Direction(name, one) for name in (leader, other)],
        )
        for directions in (cuts[0] + cuts[1], *cuts):
            for direction in directions:
                self.proxy.drop_traffic(*direction)
            # Exceed its election timeout, while the others keep accepting puts.
            until = time.monotonic() + CUT_SECONDS
            while time.monotonic() < until:
                load.wait_for_more(1, leader, other)
            self.proxy.heal()
            load.wait_for_more(PUTS, *self.members.servers, seconds_max=HEALED_SECONDS_MAX)
            self.assertEqual(term, self.members.status(leader).raftTerm)
        self.stop_load_and_verify(load)


class SlowNetworkTests(PartitionCase):
    @if_long
    def test_slow_network_causes_no_election_if_the_election_timeout_is_raised(self) -> None:
        load = self.start_under_load("--heartbeat-interval=500", "--election-timeout=5000")
        leader, _ = self.leader_and_followers()
        term = self.members.status(leader).raftTerm
        self.proxy.delay(SLOW_SECONDS)
        load.wait_for_more(2, *self.members.servers)
        self.proxy.delay(0)
        load.wait_for_more(PUTS, *self.members.servers)
        self.assertEqual(term, self.members.status(leader).raftTerm)
        self.stop_load_and_verify(load)

    @if_long
    def test_cluster_with_default_timeouts_recovers_from_a_slow_network(self) -> None:
        load = self.start_under_load()
        self.proxy.delay(SLOW_SECONDS)
        load.wait_for_more(2)
        self.proxy.delay(0)
        load.wait_for_more(PUTS, *self.members.servers)
        self.stop_load_and_verify(load)

    @if_long
    def test_reset_peer_connections_are_reopened_without_an_election(self) -> None:
        # Followers replace a leader that is disconnected for three ticks, which a busy machine may need.
        load = self.start_under_load("--heartbeat-interval=1000", "--election-timeout=5000")
        leader, others = self.leader_and_followers()
        term = self.members.status(leader).raftTerm
        for name in [leader, *others]:
            self.proxy.reset(name)
            load.wait_for_more(PUTS, *self.members.servers)
        self.assertEqual(term, self.members.status(leader).raftTerm)
        self.stop_load_and_verify(load)
