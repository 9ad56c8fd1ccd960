"""Simulated members open as real ones do: at once, unless they must first ask their peers."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.runtime.lifecycle.member_run import MemberRun
from twistedetcd.testing.simulation.cluster import Cluster, founding_configs
from twistedetcd.testing.simulation.world import World

BUG = "injected bug"


class StartPathTests(SynchronousTestCase):
    """Every member that opens at once has a bug, which a member that opens after joining does not have."""

    def setUp(self) -> None:
        self.world = World(1)
        try_open = MemberRun._try_open

        def fail(run: MemberRun, join_info: JoinInfo | None) -> None:
            raise RuntimeError(BUG)

        async def open_after_joining(run: MemberRun, join_info: JoinInfo | None) -> None:
            try_open(run, join_info)

        self.patch(MemberRun, "_try_open", fail)
        self.patch(MemberRun, "_open", open_after_joining)

    def start_cluster(self, members: int) -> Cluster:
        cluster = Cluster(self.world, founding_configs(members), ())
        cluster.start()
        return cluster

    def assert_bug_is_noticed(self, cluster: Cluster) -> None:
        self.assertTrue(cluster.wait_until(lambda: bool(self.world.problems), 20.0))
        self.assertIn(BUG, str(self.world.problems[0]))

    def test_default_member_opens_at_once(self) -> None:
        self.assert_bug_is_noticed(self.start_cluster(1))

    def test_member_of_a_larger_cluster_opens_at_once_only_when_it_restarts(self) -> None:
        cluster = self.start_cluster(3)
        self.assertTrue(cluster.wait_until(cluster.recovered, 20.0))
        self.assertEqual([], self.world.problems)
        cluster.machines[0].kill()
        self.assert_bug_is_noticed(cluster)
