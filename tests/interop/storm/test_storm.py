"""A short storm for each size and backend, and the proof that a storm notices a lost batch."""

from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.drills.cluster import find_source
from tests.interop.fork_server import ROOT
from tests.interop.storm.cluster import StormCluster, require_tools
from tests.interop.storm.run import run_storm
from tests.tiers import if_long

SECONDS = 60
SEED = 1
DETECTION_SECONDS_MAX = 900
"""The storm ends at its first problem, which usually takes a minute or two."""


@if_long
class StormTests(SynchronousTestCase):
    def find_problems(self, size, backend, seconds=SECONDS, source=ROOT):
        require_tools(backend)
        with closing(StormCluster(Path(self.mktemp()).absolute(), size, backend, source)) as cluster:
            return run_storm(cluster, seconds, SEED).problems

    def test_one_member_on_lmdb_passes(self):
        self.assertEqual([], self.find_problems(1, "lmdb"))

    def test_one_member_on_berkeleydb_passes(self):
        self.assertEqual([], self.find_problems(1, "berkeleydb"))

    def test_three_members_on_lmdb_pass(self):
        self.assertEqual([], self.find_problems(3, "lmdb"))

    def test_three_members_on_berkeleydb_pass(self):
        self.assertEqual([], self.find_problems(3, "berkeleydb"))

    def test_release_whose_defragmentation_can_lose_a_batch_fails(self):
        source = find_source("0.10.0", Path(self.mktemp()))
        problems = self.find_problems(1, "lmdb", DETECTION_SECONDS_MAX, source)
        self.assertRegex("\n".join(problems), "is damaged|sent revision|last write of that key")
