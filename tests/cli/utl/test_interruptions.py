"""After Ctrl-C, a command says that nothing has changed only if that is true."""

import signal
from pathlib import Path

from tests.cli.utl.test_histories import HistoryCase
from tests.examples import install_plugins
from tests.tiers import extended
from twistedetcd.cli.utl import recover, restore
from twistedetcd.cli.utl.arguments import ParsedCommandLine
from twistedetcd.cli.utl.handlers import maintenance
from twistedetcd.cli.utl.interruptions import note_change
from twistedetcd.cli.utl.recover import read_surviving_member


@extended
class InterruptionTests(HistoryCase):
    def run_command(self, *line):
        """Run a command with the handler that it has outside the reactor."""
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            return super().run_command(*line)
        finally:
            self.assertIs(signal.default_int_handler, signal.signal(signal.SIGINT, previous))

    def interrupt_before(self, owner, name):
        function = getattr(owner, name)

        def interrupted(*arguments, **keywords):
            signal.raise_signal(signal.SIGINT)
            return function(*arguments, **keywords)

        return self.patch(owner, name, interrupted)

    def test_recovery_finishes_once_it_has_removed_the_other_members(self):
        directory = self.restore_member(1)
        self.interrupt_before(recover, "write_history")
        self.assertIn("is now a single-member", self.run_successfully("recover", directory, "--yes"))
        self.assertEqual((), read_surviving_member(directory).other_members)

    def test_restore_that_is_interrupted_before_its_commit_has_changed_nothing(self):
        directory = self.mktemp()
        self.interrupt_before(restore, "write_first_wal")
        line = "snapshot", "restore", self.snapshot_path, f"--data-dir={directory}"
        self.assertEqual("interrupted; nothing has changed", self.run_expecting_error(*line, status=130))
        self.assertFalse(Path(directory).exists())

    def test_command_that_is_interrupted_after_its_commit_reports_success(self):
        install_plugins(self)
        data = f"--data-dir={self.directory}"
        self.interrupt_before(ParsedCommandLine, "print_notice")
        for line in (
            ("snapshot", "restore", self.snapshot_path, f"--data-dir={self.mktemp()}"),
            ("defrag", data),
            ("migrate", data, "--target-version=3.5"),
            ("convert", data, "--wal=sqlite"),
            ("convert", data, "--to=etcd"),
        ):
            self.run_successfully(*line)

    def test_command_that_can_stop_halfway_says_so(self):
        def change_and_stop(data_dir):
            note_change()
            signal.raise_signal(signal.SIGINT)

        self.patch(maintenance, "defragment", change_and_stop)
        error = self.run_expecting_error("defrag", f"--data-dir={self.directory}", status=130)
        self.assertEqual("interrupted; some or all of the changes were made", error)
