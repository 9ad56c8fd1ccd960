"""A watch of keys that do not change, while the rest of the store does."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import CompactedError
from twistedetcd.testing.cluster import SimulatedCluster


class IdleWatchTests(SynchronousTestCase):
    def next_event_after_compaction_and_reconnection(self, progress_interval):
        cluster = SimulatedCluster(flags=[f"--watch-progress-notify-interval={progress_interval}"])
        self.addCleanup(cluster.close)
        client, result = cluster.client(), cluster.result
        watch = client.watch("idle")
        result(watch.begun)
        for _ in range(5):
            revision = result(client.put("busy", ""))
        cluster.advance(3)
        result(client.compact(revision))
        cluster.crash("m1")
        cluster.heal()
        result(cluster.client().put("idle", "changed"))
        return result(watch.next())

    def test_watch_resumes_from_its_last_progress_notification(self):
        self.assertEqual(b"changed", self.next_event_after_compaction_and_reconnection("1s").kv.value)

    def test_watch_without_a_notification_reports_the_compaction(self):
        self.assertRaises(CompactedError, self.next_event_after_compaction_and_reconnection, "1h")
