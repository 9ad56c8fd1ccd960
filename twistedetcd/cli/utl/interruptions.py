"""Lets a command clean up, or finish its changes, when a signal asks it to stop."""

import signal
from contextlib import ExitStack
from contextvars import ContextVar
from threading import current_thread, main_thread


class Interruptions:
    """
    A context in which the first SIGINT, SIGTERM or SIGHUP raises `KeyboardInterrupt`.

    Further signals are ignored, so that they cannot abort the clean-up: closing a terminal, for example, can
    send SIGHUP twice.  A signal that is already ignored, as under ``nohup``, or that an application handles,
    is left alone.
    """

    def __init__(self) -> None:
        self._is_ignoring = False
        self._restorers = ExitStack()

    def __enter__(self) -> Interruptions:
        if current_thread() is main_thread():  # No other thread may install a handler.
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                handler = signal.getsignal(number)
                if handler in (signal.SIG_DFL, signal.default_int_handler):
                    self._restorers.callback(signal.signal, number, handler)
                    signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *exception: object) -> None:
        self._restorers.close()

    def ignore(self) -> None:
        """Ignore the signals until the context ends."""
        self._is_ignoring = True

    def _on_signal(self, number: int, frame: object) -> None:
        if not self._is_ignoring:
            self.ignore()
            raise KeyboardInterrupt


class RunningCommand(ExitStack):
    """The context of one command, which knows whether an interruption would leave everything as it was."""

    def __init__(self) -> None:
        super().__init__()
        self.has_changed = False

    def __enter__(self) -> RunningCommand:
        self.callback(_running_command.reset, _running_command.set(self))
        return self


_running_command: ContextVar[RunningCommand | None] = ContextVar("running_command", default=None)


def note_change() -> None:
    """Record that the command is about to change something.  It can still be interrupted."""
    if (command := _running_command.get()) is not None:
        command.has_changed = True


def finish_command() -> None:
    """Like `note_change`, but ignore the signals until the command ends.  Does nothing outside a command."""
    if (command := _running_command.get()) is not None:
        command.enter_context(Interruptions()).ignore()
    note_change()
