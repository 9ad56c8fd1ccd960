"""Runs blocking work without the reactor's thread pool, which belongs to the application and may be full."""

from __future__ import annotations

from collections.abc import Callable
from threading import Thread
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure


def run_in_daemon_thread(reactor: Any, work: Callable[[], Any]) -> Deferred[Any]:
    """Run work that may hang in a thread that no shutdown waits for.  Cancelling discards its result."""
    done: Deferred[Any] = Deferred()

    def run() -> None:
        try:
            reactor.callFromThread(done.callback, work())
        except Exception:
            reactor.callFromThread(done.errback, Failure())

    Thread(target=run, name="twistedetcd detached", daemon=True).start()
    return done
