"""What a member has recorded about its cluster does not outlive its WAL."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.conventions.history import History
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import discard_history, write_history, write_membership_notes
from twistedetcd.testing.simulated_files import SimulatedFiles


class DiscardTests(SynchronousTestCase):
    def test_discarded_history_and_notes_do_not_return_after_a_power_loss(self):
        files = SimulatedFiles(Random(0))
        directory = DataDirectory("data", "", files)
        for parent, path in (("", "data"), ("data", directory.member)):
            files.make_directory(path)
            files.sync_directory(parent)
        write_history(directory, History(1, "formed-1"))
        write_membership_notes(directory, MembershipNotes(replaced_ids=(2,)))
        self.assertEqual(2, len(files.crashed(0.0).list(directory.member)))
        discard_history(directory)
        self.assertEqual([], files.crashed(0.0).list(directory.member))
