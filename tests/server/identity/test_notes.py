"""Membership notes that cannot be saved."""

from types import SimpleNamespace

from twisted.internet.defer import fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.server.identity.notes import NoteKeeper


class FailedSaveTests(SynchronousTestCase):
    def test_each_run_of_failed_saves_is_logged_when_it_begins_and_when_it_ends(self):
        successes = [False, False, False, True, False, False]

        def save(notes):
            return succeed(None) if successes.pop(0) else fail(OSError("no space"))

        keeper = NoteKeeper(MembershipNotes(), save, SimpleNamespace(members=[]), None, 0)
        with captured_logs() as events:
            for seed in "aaaabb":
                keeper.refresh((seed,))
        levels = [event["log_level"].name for event in events]
        self.assertEqual(([], ["warn", "info", "warn"]), (successes, levels))
