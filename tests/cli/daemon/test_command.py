"""Where ``twistedetcd run`` sends signals, and how it ends its command."""

from signal import SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2, SIGWINCH
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.cli.daemon.command import (
    FORWARDED_SIGNALS,
    KILL_DELAY_SECONDS,
    Recipient,
    choose_recipient,
    end_command,
)


class RecipientTests(SynchronousTestCase):
    def test_every_signal_goes_to_the_member_until_the_command_starts(self) -> None:
        for number in FORWARDED_SIGNALS:
            for is_from_kernel in (False, True):
                recipient = choose_recipient(number, is_from_kernel=is_from_kernel, is_command_started=False)
                self.assertIs(Recipient.MEMBER, recipient)

    def test_started_command_gets_every_signal_that_the_terminal_has_not_already_sent_it(self) -> None:
        recipient_by_kernel_signal = {
            SIGTERM: Recipient.COMMAND,
            SIGHUP: Recipient.COMMAND,  # A closed terminal signals only its session's leader.
            SIGUSR1: Recipient.COMMAND,
            SIGUSR2: Recipient.COMMAND,
            SIGINT: Recipient.NEITHER,
            SIGQUIT: Recipient.NEITHER,
            SIGWINCH: Recipient.NEITHER,
            SIGTTIN: Recipient.MEMBER,
            SIGTTOU: Recipient.MEMBER,
        }
        self.assertEqual(set(FORWARDED_SIGNALS), set(recipient_by_kernel_signal))
        for number, expected in recipient_by_kernel_signal.items():
            self.assertIs(expected, choose_recipient(number, is_from_kernel=True, is_command_started=True))
            from_process = choose_recipient(number, is_from_kernel=False, is_command_started=True)
            self.assertIs(Recipient.COMMAND, from_process)


class FakeCommand:
    """A server and a worker, which end when the test removes them from ``running``."""

    def __init__(self) -> None:
        self.running = ["server", "worker"]
        self.received: list[tuple[str, int]] = []

    def send_signal(self, number: int, *, to_workers: bool = False) -> bool:
        names = [name for name in self.running if to_workers or name == "server"]
        self.received += [(name, number) for name in names if number]
        return bool(names)


class EndCommandTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.command: Any = FakeCommand()
        self.ended = Deferred.fromCoroutine(end_command(self.command, self.clock))

    def test_workers_get_sigterm_only_after_the_command_has_ended(self) -> None:
        self.clock.advance(1)
        self.assertEqual([("server", SIGTERM)], self.command.received)
        self.command.running.remove("server")
        self.clock.advance(1)
        self.assertEqual([("server", SIGTERM), ("worker", SIGTERM)], self.command.received)
        self.assertNoResult(self.ended)
        self.command.running.remove("worker")
        self.clock.advance(1)
        self.successResultOf(self.ended)

    def test_processes_that_ignore_sigterm_are_killed_after_the_delay_with_a_warning(self) -> None:
        self.clock.advance(KILL_DELAY_SECONDS - 1)
        self.assertNoResult(self.ended)
        with captured_logs() as events:
            self.clock.advance(1)
        self.successResultOf(self.ended)
        expected = [("server", SIGTERM), ("server", SIGKILL), ("worker", SIGKILL)]
        self.assertEqual(expected, self.command.received)
        self.assertEqual(["warn"], [event["log_level"].name for event in events])
