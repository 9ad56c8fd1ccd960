"""Calls in a child process."""

import os
import signal
import sys
from functools import partial
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.runtime.lifecycle import child_process
from twistedetcd.runtime.lifecycle.child_process import call_in_child_process


class ChildProcessTests(SynchronousTestCase):
    def test_work_runs_in_a_child(self):
        self.assertEqual(os.getpid(), call_in_child_process(os.getppid))

    def test_os_error_keeps_its_type_and_file_name(self):
        error = self.assertRaises(FileNotFoundError, call_in_child_process, partial(os.stat, "missing"))
        self.assertEqual("missing", error.filename)

    def test_work_of_a_killed_child_is_not_repeated_in_the_parent(self):
        work = partial(signal.raise_signal, signal.SIGKILL)
        self.assertIn("killed by signal 9", str(self.assertRaises(OSError, call_in_child_process, work)))

    def test_work_runs_in_the_parent_after_an_upgrade_of_the_files(self):
        self.patch(child_process, "__version__", "0.0.0")
        self.assertEqual(os.getpid(), call_in_child_process(os.getpid))

    def test_work_runs_in_the_parent_without_an_interpreter(self):
        for executable in (None, "uwsgi", os.path.abspath("removed/python")):
            self.patch(sys, "executable", executable)
            self.assertEqual(os.getpid(), call_in_child_process(os.getpid))

    def test_application_that_embeds_the_interpreter_is_not_started_again(self):
        application = Path(self.mktemp()).absolute().with_name("uwsgi")
        application.write_text('#!/bin/sh\ntouch "$0.started"\n')
        application.chmod(0o755)
        self.patch(sys, "executable", str(application))
        self.assertEqual(os.getpid(), call_in_child_process(os.getpid))
        self.assertFalse(application.with_suffix(".started").exists())
