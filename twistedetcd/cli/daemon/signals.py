"""Makes a standalone process respond to signals as etcd does."""

import faulthandler
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.twisted_private import exit_signal

_IGNORED_SIGNALS = ("SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU", "SIGIO", "SIGPWR")
"""Signals that terminate a process by default, but that Go programs ignore."""
_log = Logger()


def dump_threads_on_sigquit() -> None:
    """Make SIGQUIT dump all thread stacks, even if the reactor hangs, and exit with status 2 as Go does."""
    signal.signal(signal.SIGQUIT, lambda *_: os._exit(2))
    faulthandler.register(signal.SIGQUIT, file=2, all_threads=True, chain=True)


def ignore_signals() -> None:
    """Ignore the signals that Go programs ignore, unless they have a handler, like twistd's for SIGUSR1."""
    for name in _IGNORED_SIGNALS:
        number = getattr(signal, name, None)  # not every system has all
        if number is not None and signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.SIG_IGN)


@contextmanager
def dying_from_sigint() -> Iterator[None]:
    """Let SIGINT end the process during the block, so that an interrupted start prints no traceback."""
    if os.getpid() != 1:  # PID 1 would never receive the signal; it keeps the handler from `launcher`
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    try:
        yield
    finally:
        # The reactor replaces only this handler, and a script's background jobs start with SIG_IGN.
        signal.signal(signal.SIGINT, signal.default_int_handler)


def log_shutdown_signal() -> None:
    """Log the name of the signal that triggered shutdown, if there was one."""
    from twisted.internet import reactor

    number = exit_signal(reactor)
    if number is not None:
        name = str(signal.strsignal(number)).lower()
        log_event(_log.info, "received signal; shutting down", signal=name)
