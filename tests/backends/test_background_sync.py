"""The syncs of a store that is being filled."""

from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from tests.threads import refuse_threads
from twistedetcd.backends.background_sync import BackgroundSync


class BackgroundSyncTests(SynchronousTestCase):
    def test_no_sync_or_error_is_lost_after_a_refused_thread(self):
        sync = Mock(side_effect=[None, OSError("a page was lost"), None])
        background = BackgroundSync(sync)
        shortage = refuse_threads(self)
        background.after_write()
        sync.assert_called_once()
        shortage.restore()
        with self.assertRaises(OSError):
            background.after_write()
            background.finish()
