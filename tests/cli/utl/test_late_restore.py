"""``backup restore`` follows the member's peers to an earlier history only while they are running."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backup.records import HistoryRecord
from twistedetcd.cli.utl.late_restore import BegunHistory, find_begun_history

LAST_UPLOAD_MS = 1_700_000_000_000
MINUTE_MS = 60_000


class BegunHistoryTests(SynchronousTestCase):
    def setUp(self):
        """Members 1 and 2 have uploaded a restored history.  Member 3 has uploaded nothing."""
        timelines = [
            Mock(timeline=Mock(cluster_id="c", member_id=member_id), last_activity_ms=LAST_UPLOAD_MS)
            for member_id in "12"
        ]
        self.parent = Mock(timelines=[Mock(timeline=Mock(id="ab"))], records=[HistoryRecord("parent")])
        self.begun = Mock(timelines=timelines, records=[HistoryRecord("begun", ancestor_ids=("parent",))])
        self.source = Mock(histories=[self.begun, self.parent], is_timeline_named=False)
        members = [Mock(id=member_id) for member_id in (1, 2, 3)]
        self.membership = Mock(cluster_id=0xC, members=members, local_member=members[2])

    def test_late_host_restores_what_its_running_peers_have_restored(self):
        found = find_begun_history(self.source, self.membership, LAST_UPLOAD_MS + MINUTE_MS)
        self.assertEqual(BegunHistory(self.begun, self.parent), found)

    def test_member_without_backups_restores_the_history_of_its_lost_peers(self):
        self.assertIsNone(find_begun_history(self.source, self.membership, LAST_UPLOAD_MS + 3 * MINUTE_MS))

    def test_late_host_of_stopped_peers_is_told_which_timeline_they_have_restored(self):
        find_begun_history(self.source, self.membership, LAST_UPLOAD_MS + 3 * MINUTE_MS)
        [warning] = self.source.warn.call_args.args
        self.assertIn("--timeline=ab", warning)
