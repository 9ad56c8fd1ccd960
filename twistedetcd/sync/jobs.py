"""How blocking code waits for the reactor's thread."""

import threading
import time
from contextlib import suppress
from functools import partial

from twisted.internet.defer import succeed

from twistedetcd.bridge.session import ClientSession
from twistedetcd.bridge.thread import ReactorJob, ReactorThread, raise_timeout
from twistedetcd.client.client import LEASE_REVOKE_TIMEOUT_SECONDS
from twistedetcd.errors import EtcdError
from twistedetcd.util.green import green_thread_library

_POLL_SECONDS = 0.001


class _Completion:
    """Lets the calling thread or greenlet wait for a notification from a reactor's thread."""

    def __init__(self, thread: ReactorThread) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        self._is_done = False
        # A greenlet's lock cannot be released from another real thread, such as one older than the patch.
        self._must_poll = green_thread_library() is not None and not thread.shares_callers_os_thread

    def notify(self, _: object = None) -> None:
        self._is_done = True
        if not self._must_poll:
            self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        if not self._must_poll:
            return self._lock.acquire(timeout=-1 if timeout is None else max(timeout, 0))
        started_at = time.monotonic()
        while not self._is_done and (timeout is None or time.monotonic() - started_at < timeout):
            self._lock.acquire(timeout=_POLL_SECONDS)
        return self._is_done


def wait_for_reactor_job[T](job: ReactorJob[T], timeout: float | None = None) -> T:
    """Block on a call in the reactor's thread, and cancel it if the wait is interrupted or times out."""
    done = _Completion(job.thread)
    try:
        # The reactor keeps time if the lock follows the wall clock, and the lock if the reactor is blocked.
        job.start(done.notify, timeout)
        if timeout is not None and timeout <= 0:  # jobs start in order, so this one gets its chance first
            wait_for_reactor_job(ReactorJob(job.thread, partial(succeed, None)))
        if not done.wait(timeout):
            raise_timeout(timeout or 0)
    except BaseException:
        job.cancel()
        if (cleanup := job.make_cleanup_job()) is not None:
            with suppress(EtcdError):  # the interruption takes precedence
                wait_for_reactor_job(cleanup, LEASE_REVOKE_TIMEOUT_SECONDS)
        raise
    return job.result()


def join_thread(thread: ReactorThread) -> None:
    """Wait until a thread that was told to stop has ended, unless that could hang."""
    if thread.can_be_waited_for:
        done = _Completion(thread)
        thread.finished.add_done_callback(done.notify)
        done.wait()
        thread.join()


def close_session(session: ClientSession) -> None:
    """Close a client, and stop its thread unless an embedded member shares it."""
    thread, client, owns_reactor_thread = session
    if owns_reactor_thread:
        thread.stop(client.close)
        join_thread(thread)
    elif not thread.can_be_waited_for:
        thread.submit(client.close)
    elif not client.channel.closed:
        wait_for_reactor_job(ReactorJob(thread, client.close))
