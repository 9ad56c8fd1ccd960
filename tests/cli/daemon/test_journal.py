"""Only lines that go to the journal carry a priority."""

import os
import sys
from pathlib import Path
from unittest import mock

from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.journal import print_fatal_error
from twistedetcd.cli.daemon.logs import BufferedLogOutput, make_log_observer
from twistedetcd.util.logger import Logger


class JournalTests(SynchronousTestCase):
    def setUp(self):
        self.journal, self.other = (self.enterContext(Path(self.mktemp()).open("w", 1)) for _ in range(2))
        status = os.fstat(self.journal.fileno())
        self.enterContext(mock.patch.dict(os.environ, JOURNAL_STREAM=f"{status.st_dev}:{status.st_ino}"))

    def logger(self, stream, log_format="json"):
        return Logger(
            "test", observer=make_log_observer(BufferedLogOutput("stderr", stream), "debug", log_format)
        )

    def starts(self, stream):
        return [line[:4] for line in Path(stream.name).read_text().splitlines()]

    def test_each_level_has_its_syslog_priority(self):
        log = self.logger(self.journal)
        for emit in (log.debug, log.info, log.warn, log.error, log.critical):
            emit("text")
        log.failure("survivable", Failure(ValueError()))
        self.assertEqual(["<7>{", "<6>{", "<4>{", "<3>{", "<2>{", "<3>{"], self.starts(self.journal))

    def test_every_line_of_a_message_has_its_priority_and_cannot_choose_another(self):
        self.logger(self.journal, "console").warn("first\n<0>second")
        self.assertEqual(["<4>2", "<4>\t"], self.starts(self.journal))

    def test_another_destination_has_no_priorities_despite_the_variable(self):
        self.logger(self.other).warn("text")
        self.assertEqual(['{"le'], self.starts(self.other))

    def test_error_before_the_log_is_open_has_a_priority_only_in_the_journal(self):
        for stream, expected in ((self.journal, ["<2>o", "<2>t"]), (self.other, ["one", "two"])):
            with mock.patch.object(sys, "stderr", stream):
                print_fatal_error("one\ntwo")
            self.assertEqual(expected, self.starts(stream))
