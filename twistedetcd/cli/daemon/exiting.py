"""Stops the reactor of a standalone process, and sets the exit status."""

import atexit
import os
import sys
from contextlib import suppress
from typing import Any

from twisted.internet.error import ReactorNotRunning


def make_reactor_stop_idempotent() -> None:
    """
    Make ``reactor.stop`` idempotent.

    A second signal, or a failure during shutdown, would otherwise end the log with a misleading traceback.
    """
    from twisted.internet import reactor

    stopping: Any = reactor
    stop = stopping.stop

    def stop_if_running() -> None:
        with suppress(ReactorNotRunning):
            stop()

    stopping.stop = stop_if_running


def exit_with_failure() -> None:
    """End the process with status 1, once its services have stopped."""
    atexit.register(_flush_and_exit_with_failure)
    stop_reactor()


def stop_reactor() -> None:
    """Stop the services and then the reactor, even if the reactor is not running yet."""
    from twisted.internet import reactor

    stopping: Any = reactor
    stopping.callWhenRunning(stopping.stop)


def _flush_and_exit_with_failure() -> None:
    # twistd ends with status 0 whenever its reactor stopped by itself.  By now it has removed its pid file.
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1)
