"""Which earlier timeline tells a member without a key that its cluster used to encrypt."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backup.earlier_key import EarlierTimeline, choose_earlier_key


def ours(time_ms, key_id=""):
    return EarlierTimeline(is_ours=True, last_activity_ms=time_ms, key_id=key_id)


def foreign(time_ms, key_id=""):
    return EarlierTimeline(is_ours=False, last_activity_ms=time_ms, key_id=key_id)


class EarlierKeyTests(SynchronousTestCase):
    def test_latest_timeline_decides_and_other_clusters_count_only_if_none_is_ours(self):
        for case, timelines, key_id in (
            ("new target", [], ""),
            ("encryption was turned on", [ours(1), ours(2, "a")], "a"),
            ("encryption was turned off", [ours(1, "a"), ours(2)], ""),
            ("the key was rotated", [ours(1, "b"), ours(2, "a")], "a"),
            ("only a neighbor encrypts", [ours(1), foreign(2, "a")], ""),
            ("only we encrypt", [ours(1, "a"), foreign(2)], "a"),
            ("restored onto new hosts", [foreign(1, "a")], "a"),
        ):
            self.assertEqual(key_id, choose_earlier_key(timelines), case)
