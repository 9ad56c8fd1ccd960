"""The signal handlers of a standalone process."""

import signal
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.signals import ignore_signals


class IgnoredSignalTests(SynchronousTestCase):
    def test_unused_signals_are_ignored_unless_they_have_a_handler(self) -> None:
        existing_handlers: Any = {signal.SIGUSR1: lambda *_: None}
        installed: dict[int, Any] = {}
        self.patch(signal, "getsignal", lambda number: existing_handlers.get(number, signal.SIG_DFL))
        self.patch(signal, "signal", installed.__setitem__)
        ignore_signals()
        self.assertEqual({signal.SIG_IGN}, set(installed.values()))
        self.assertIn(signal.SIGUSR2, installed)
        self.assertNotIn(signal.SIGUSR1, installed)
        self.assertEqual(
            set(), {signal.SIGHUP, signal.SIGTERM, signal.SIGINT, signal.SIGQUIT} & set(installed)
        )
