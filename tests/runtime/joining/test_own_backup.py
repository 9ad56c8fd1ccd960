"""An empty seed searches its backup target only while it waits."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import StoppedError
from twistedetcd.runtime.joining.restore_environment import RestoreEnvironment
from twistedetcd.runtime.joining.restoring.own_backup import OwnBackupSearch


class StopTests(SynchronousTestCase):
    def test_stopped_search_leaves_no_timer_and_lists_no_more(self):
        clock, target, run_in_thread = Clock(), Mock(), Mock(return_value=Deferred())
        backups = RestoreEnvironment(target=target, run_in_thread=run_in_thread, load_snapshot=Mock())
        search = OwnBackupSearch(Mock(), clock, backups)
        search.poll()
        search.stop()
        self.assertEqual([], clock.getDelayedCalls())
        [work] = run_in_thread.call_args.args
        self.assertRaises(StoppedError, work)
        target.names.assert_not_called()
