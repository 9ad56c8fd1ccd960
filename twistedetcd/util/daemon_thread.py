"""Runs blocking work without the reactor's thread pool, which belongs to the application and may be full."""

from collections.abc import Callable
from threading import Thread
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.util.thread_refusal import start_thread
from twistedetcd.util.thread_retry import start_or_retry
from twistedetcd.util.timer import Timer


def run_in_daemon_thread(reactor: Any, work: Callable[[], Any]) -> Deferred[Any]:
    """
    Run work that may hang in a thread that no shutdown waits for.  Cancelling discards its result.

    If the system refuses the thread, the work waits.  Callers would mistake an error for one of the work,
    and skip a check of the backup target or reject a peer.
    """
    done: Deferred[Any] = Deferred()

    def run() -> None:
        try:
            reactor.callFromThread(done.callback, work())
        except Exception:
            reactor.callFromThread(done.errback, Failure())

    def stop_retrying(failure: Failure) -> Failure:
        retry_timer.stop()
        return failure

    retry_timer = Timer(reactor)
    start_or_retry(
        retry_timer, lambda: start_thread(Thread(target=run, name="twistedetcd detached", daemon=True))
    )
    return done.addErrback(stop_retrying)
